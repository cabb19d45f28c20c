//! `dujiang apply`: creates or updates resources of any kind from a file.

use std::path::{Path, PathBuf};

use dujiang_api::Kind as _;
use dujiang_api::resource::diff;
use dujiang_api::resource::diff::Diff;
use dujiang_api::settings::SettingsSpec;
use dujiang_client::{Client, Error, Precondition};
use dujiang_commands::context::Context;
use dujiang_commands::output;
use dujiang_commands::provision::awaits_approval;
use dujiang_commands::resources::{ResourceFormat, discover, find_kind, name, path, scope, text};
use dujiang_install::manifest::ResourceFile;
use dujiang_install::validate_batch;
use dujiang_types::{Code, Failure, Scope, ScopeLevel};
use serde_json::{Value, json};

/// Create or update resources from a file
#[derive(Debug, clap::Args)]
#[command(after_help = "\
FILE is YAML or JSON: documents with apiVersion, kind, metadata and spec (separated by ---, or as a
list). A platform manifest is such a file that starts with the Settings.
The documents are validated together, then written in order. Each replaces the resource's whole
spec. If metadata.revision is set, it must be current. A document without metadata.scope gets the
selected scope, except in a platform manifest.

Examples:
  dujiang get unit unit-1 -o yaml > unit.yaml
  dujiang apply -f unit.yaml
  dujiang apply -f examples/two-regions.yaml --dry-run")]
pub struct Args {
    /// Input file, or - for standard input
    #[arg(short, long, value_name = "FILE")]
    filename: PathBuf,
    /// Run admission on the server without storing anything
    #[arg(long)]
    dry_run: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: ResourceFormat,
}

/// Which documents [`apply`] stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Creates the missing resources, and replaces the existing ones.
    Replace,
    /// Creates the missing resources. An existing resource is neither changed nor reported.
    CreateMissing,
    /// Reports what [`Mode::Replace`] would do, and stores nothing.
    DryRun,
}

/// The effect of `dujiang apply` on one resource: its name, its previous document if it existed, and its new document.
pub(super) struct Change {
    /// The resource's name for messages, in the form `PLURAL/[SCOPE/]NAME`, such as `units/unit-1`.
    pub(super) key: String,
    pub(super) old: Option<Value>,
    pub(super) new: Value,
}

impl Change {
    /// The fields that change, or that will once the change is approved.
    pub(super) fn diff(&self) -> Diff {
        if awaits_approval(&self.new) {
            let changes = self.new["status"]["approval"]["changes"].clone();
            return serde_json::from_value(changes).unwrap_or_default();
        }

        diff::between(self.old.as_ref().unwrap_or(&Value::Null), &self.new, &[])
    }

    fn verb(&self) -> &'static str {
        if awaits_approval(&self.new) {
            "awaits approval"
        } else if self.old.is_none() {
            "created"
        } else if self.diff().is_empty() {
            "unchanged"
        } else {
            "configured"
        }
    }
}

/// Creates or updates the resources in the input file, and prints what happened to each.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let documents = read_in_scope(&args.filename, context)?;
    let mut written = Vec::new();
    let (mode, suffix) = if args.dry_run {
        (Mode::DryRun, " (dry run)")
    } else {
        (Mode::Replace, "")
    };
    context.block_on(apply(&context.client()?, documents, mode, |change| {
        if args.output == ResourceFormat::Table {
            // A closed pipe must not stop the remaining writes.
            let _ = output::line(format_args!("{} {}{suffix}", change.key, change.verb()));
            if awaits_approval(&change.new) && !args.dry_run {
                let _ = output::line(format_args!(
                    "another user must approve it: dujiang approve {}",
                    name(&change.new)
                ));
            }
        }
        written.push(change.new);
    }))?;

    args.output.print(&written, || Ok(()))
}

/// Creates or replaces the resource of each document in `file`, in order, and passes each resulting change to `report`.
/// Several documents are first validated together. A failure stops the remaining writes, but does not undo the earlier
/// ones.
pub(super) async fn apply(
    client: &Client,
    mut file: ResourceFile,
    mode: Mode,
    mut report: impl FnMut(Change),
) -> Result<(), Failure> {
    let dry_run = mode == Mode::DryRun;
    let mut documents = std::mem::take(&mut file.documents);
    let discovery = discover(client).await?;
    let kinds = documents
        .iter()
        .map(|document| find_kind(&discovery, &text(&document["kind"])));
    let kinds = kinds.collect::<Result<Vec<_>, _>>()?;
    if let Some(kind) = kinds.iter().find(|kind| !kind.writable) {
        return Err(Failure::usage(format!(
            "{} are read-only and cannot be applied",
            kind.plural
        )));
    }

    for (document, kind) in documents.iter_mut().zip(&kinds) {
        default_scope(document, client.scope(), kind.level)?;
    }

    let validated = if documents.len() > 1 {
        validate_batch(&client.unscoped(), &documents, Some(&file)).await?
    } else {
        vec![None]
    };
    let mut has_unstored_changes = false;
    let mut has_pending_approvals = false;

    for ((document, kind), validated) in documents.iter().zip(kinds).zip(validated) {
        let resources = client.with_scope(&scope(document)).dynamic(&kind.plural);
        let name = name(document);
        let key = format!("{}/{}", kind.plural, path(document));
        let old = resources.get_opt(name).await?;
        if mode == Mode::CreateMissing && old.is_some() {
            continue;
        }

        let revision = document["metadata"]["revision"]
            .as_u64()
            .filter(|&revision| revision > 0);
        let response = resources
            .dry_run(dry_run)
            .put(name, document, revision.map(Precondition::Revision))
            .await;

        let new = match (response, validated) {
            // In a dry run, the server does not see the earlier documents on which this one may depend.
            (Err(Error::Problem(problem)), Some(new))
                if has_unstored_changes && problem.code == Code::RequestInvalid =>
            {
                eprintln!(
                    "note: {key} was validated only locally; without the earlier documents: {}",
                    problem.detail
                );
                json!(new)
            }
            (Err(error), _) if has_pending_approvals => {
                let hint = format!(
                    "{key} may depend on a change that awaits approval; apply the file again afterwards"
                );
                return Err(Failure::from(error).hint(hint));
            }
            (response, _) => response?,
        };

        let change = Change { key, old, new };
        has_unstored_changes |= dry_run && change.verb() != "unchanged";
        has_pending_approvals |= awaits_approval(&change.new);
        report(change);
    }

    Ok(())
}

/// Validates `metadata.scope`, or sets it to the part of `selected` that owns resources at `level`.
fn default_scope(document: &mut Value, selected: &Scope, level: ScopeLevel) -> Result<(), Failure> {
    let Some(metadata) = document["metadata"].as_object_mut() else {
        return Ok(());
    };

    let scope = match metadata.remove("scope") {
        Some(declared) => serde_json::from_value(declared)
            .map_err(|error| Failure::usage(format!("metadata.scope: {error}")))?,
        None => selected.truncate(level),
    };
    if !scope.is_platform() {
        metadata.insert("scope".to_owned(), scope.as_str().into());
    }

    Ok(())
}

/// Like [`read`], but fails if a document contradicts `--scope`.
pub(super) fn read_in_scope(path: &Path, context: &Context) -> Result<ResourceFile, Failure> {
    let file = read(path)?;
    for document in &file.documents {
        context.check_scope(&scope(document))?;
    }

    Ok(file)
}

/// Reads the documents of a file, or of standard input for `-`.
pub(super) fn read(path: &Path) -> Result<ResourceFile, Failure> {
    let mut file = ResourceFile::read(path)?;

    // A manifest means the same in every context, so even an empty scope is made explicit.
    if file
        .documents
        .first()
        .is_some_and(|first| first["kind"] == SettingsSpec::KIND)
    {
        for document in &mut file.documents {
            if document["metadata"].get("scope").is_none() {
                document["metadata"]["scope"] = Scope::PLATFORM.as_str().into();
            }
        }
    }

    Ok(file)
}
