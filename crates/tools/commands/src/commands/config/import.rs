//! `dujiang config import`: stores the documents of a Nacos export in one environment.

use std::collections::BTreeMap;
use std::path::PathBuf;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::config::ConfigSpec;
use dujiang_api::config::documents::SHARED_CONFIG;
use dujiang_client::Client;
use dujiang_standards::{NacosExport, extract_secrets};
use dujiang_types::{AppId, Failure, Scope};
use jiff::Timestamp;
use serde::Serialize;
use serde_json::json;

use super::upload::Upload;
use crate::edit;
use crate::output::{self, Format};
use crate::table::Table;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The ZIP archive that Nacos has exported, a directory of GROUP/DATA_ID files, or a *.sql file with rows of config_info
    #[allow(clippy::doc_markdown, reason = "the comment is the help text")]
    export: PathBuf,
    /// The id of the namespace, if the SQL file has several
    #[arg(long, value_name = "ID")]
    namespace: Option<String>,
    #[command(flatten)]
    choices: Choices,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Choices {
    /// Applications that do not exist yet, comma-separated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) applications: Vec<AppId>,
    /// Data ids that every application may read, with their secrets, comma-separated
    #[arg(long, value_name = "DATA_ID", value_delimiter = ',')]
    pub(crate) shared: Vec<String>,
    /// Further properties whose values are secret, comma-separated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) secret: Vec<String>,
    /// Only show what would be stored; -o json includes the texts
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// What the import does with one document.
#[derive(Serialize)]
struct PlannedDocument<'a> {
    key: &'a str,
    owner: &'a str,
    /// Whether the text is `new`, `changed` or `same`. Stored secrets cannot be compared, and are always written.
    change: &'static str,
    text: String,
    secrets: Vec<String>,
    /// The other configurations with this key. The import leaves their copies in place.
    also_in: Vec<&'a str>,
}

pub(super) async fn run(args: &Args, client: &Client, format: Format) -> Result<(), Failure> {
    let export = NacosExport::read(&args.export, args.namespace.as_deref()).map_err(|error| {
        Failure::usage(format!("cannot read {}: {error}", args.export.display()))
    })?;
    store(&export, &args.choices, client, format).await
}

/// Stores each document for its owner, or for all applications.
pub(crate) async fn store(
    export: &NacosExport,
    args: &Choices,
    client: &Client,
    format: Format,
) -> Result<(), Failure> {
    // Without a scope, lists cover all environments, but writes go to the built-in environment.
    let scope = if client.scope().is_built_in() {
        Scope::built_in()
    } else {
        client.scope().clone()
    };
    let mut configs = client.resources::<ConfigSpec>().list(None).await?;
    configs.retain(|config| *config.scope() == scope);

    let mut candidates: Vec<String> = args.applications.iter().map(ToString::to_string).collect();
    for application in client.resources::<ApplicationSpec>().list(None).await? {
        // `kafka.yaml` configures the clients of a service named kafka, not the service.
        if *application.scope() == scope
            && application.spec.service_generation.is_none()
            && application.spec.workload().has_bindings()
        {
            candidates.push(application.metadata.name);
        }
    }

    let mut plan = Vec::new();
    let mut ownerless = Vec::new();
    let mut uploads = BTreeMap::<&str, Upload>::new();
    for (key, text) in &export.documents {
        let is_shared = args
            .shared
            .iter()
            .any(|data_id| key.ends_with(&format!("/{data_id}")));
        let owner = match export.owner(key, &candidates) {
            Some(owner) if !is_shared => owner,
            _ => SHARED_CONFIG,
        };

        let document = extract_secrets(key, text, &args.secret, Timestamp::now());
        if owner == SHARED_CONFIG && !is_shared && !document.secrets.is_empty() {
            ownerless.push(key.split_once('/').unwrap_or_default().1);
        }

        let mut copies: BTreeMap<&str, &String> = configs
            .iter()
            .filter_map(|config| Some((config.name(), config.spec.documents().get(key)?)))
            .collect();
        let change = match copies.remove(owner) {
            None => "new",
            Some(stored) if document.has_same_text(stored) => "same",
            Some(_) => "changed",
        };

        plan.push(PlannedDocument {
            key,
            owner,
            change,
            text: document.text.clone(),
            secrets: document.secrets.keys().cloned().collect(),
            also_in: copies.into_keys().collect(),
        });
        uploads.entry(owner).or_default().add(key.clone(), document);
    }
    if format == Format::Table {
        print_plan(&plan)?;
    }

    if !ownerless.is_empty() {
        return Err(refuse_ownerless(&ownerless.join(",")));
    }

    // All documents are checked before the first is stored.
    for (owner, upload) in &uploads {
        if !args.dry_run {
            edit::ensure_application(client, owner).await?;
        }
        upload.check(client, owner).await?;
    }

    let mut responses = Vec::new();
    if !args.dry_run {
        for (owner, upload) in &uploads {
            let stored = upload.store(client, owner).await?;
            match format {
                Format::Json => responses.push(stored),
                Format::Table => stored.print()?,
            }
        }
    }

    match format {
        Format::Json => output::json(&json!({"documents": plan, "responses": responses})),
        Format::Table if args.dry_run => output::line("dry run: nothing was stored"),
        Format::Table => Ok(()),
    }
}

/// Sharing such documents would give their secrets to every application, and leaving them out would break their readers.
fn refuse_ownerless(data_ids: &str) -> Failure {
    Failure::rejected(format!(
        "no application owns these documents with secrets, so nothing was stored: {data_ids}"
    ))
    .hint(format!(
        "name their applications with --applications; or take them out of the export, and store each with \
         `dujiang config document set APPLICATION FILE`; or let every application read them with --shared {data_ids}"
    ))
}

fn print_plan(plan: &[PlannedDocument<'_>]) -> Result<(), Failure> {
    let mut table = Table::new(&["DOCUMENT", "OWNER", "TEXT", "SECRETS"]);
    for document in plan {
        let secrets = document.secrets.len().to_string();
        table.row(
            [document.key, document.owner, document.change, &secrets]
                .map(|text| text.to_owned().into()),
        );
    }
    table.print()?;

    for PlannedDocument { key, also_in, .. } in plan {
        for other in also_in {
            output::line(format_args!(
                "note: {other} keeps its copy of {key}; see `dujiang config document remove`"
            ))?;
        }
    }
    Ok(())
}
