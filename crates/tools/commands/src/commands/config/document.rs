//! `dujiang config document`: sets, shows, lists and removes the documents that Nacos clients read.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use dujiang_api::config::documents;
use dujiang_api::config::documents::{DEFAULT_GROUP, SHARED_CONFIG, references};
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_client::Client;
use dujiang_service::text_file;
use dujiang_standards::extract_secrets;
use dujiang_types::{AppId, Failure};
use jiff::Timestamp;
use serde_json::json;

use super::upload::Upload;
use crate::edit::{self, edit, existing};
use crate::format::join;
use crate::output::{self, Format};
use crate::table::Table;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Store a file as a document; its passwords and keys become secrets
    #[command(
        after_help = "Examples:\n  dujiang config document set orders orders.yaml\n  dujiang config document set shared-config common.yaml --group SHOP"
    )]
    Set(SetArgs),
    /// Print a document, with references in place of its secrets
    #[command(after_help = "Example:\n  dujiang config document get orders orders.yaml")]
    Get(Target),
    /// List documents, and the secrets that they lack
    #[command(after_help = "Example:\n  dujiang config document list orders")]
    List {
        /// Show only this application's documents and the shared documents
        application: Option<AppId>,
    },
    /// Remove a document; its secrets are kept for a rollback
    #[command(after_help = "Example:\n  dujiang config document remove orders orders.yaml")]
    Remove(Target),
}

#[derive(Debug, clap::Args)]
pub(super) struct SetArgs {
    /// The application, or shared-config for all applications of the environment
    application: AppId,
    /// The file with the document's text
    file: PathBuf,
    /// The document's data id [default: the file's name]
    #[arg(long)]
    data_id: Option<String>,
    /// The document's group
    #[arg(long, default_value = DEFAULT_GROUP)]
    group: String,
    /// Further properties whose values are secret, comma-separated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    secret: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub(super) struct Target {
    /// The application, or shared-config
    application: String,
    /// The document's data id
    data_id: String,
    /// The document's group
    #[arg(long, default_value = DEFAULT_GROUP)]
    group: String,
}

impl Target {
    /// Removes the document from `spec`, and returns its text.
    fn take(&self, spec: &mut ConfigSpec) -> Result<String, Failure> {
        let key = documents::key(&self.group, &self.data_id);
        spec.documents
            .get_or_insert_default()
            .remove(&key)
            .ok_or_else(|| {
                Failure::failed(format!("{} has no document {key}", self.application))
                    .hint("see `dujiang config document list`")
            })
    }
}

pub(super) async fn run(command: &Command, client: &Client, format: Format) -> Result<(), Failure> {
    match command {
        Command::Set(args) => set(args, client, format).await,
        Command::List { application } => list(application.as_ref(), client, format).await,
        Command::Get(target) => {
            let mut config = client
                .resources::<ConfigSpec>()
                .get(&target.application)
                .await?;
            let text = target.take(&mut config.spec)?;

            match format {
                Format::Json => output::json(
                    &json!({"group": target.group, "data_id": target.data_id, "text": text}),
                ),
                Format::Table if io::stdout().is_terminal() => output::text(&text),
                Format::Table => output::bytes(text.as_bytes()),
            }
        }
        Command::Remove(target) => {
            let response = edit::<ConfigSpec>(client, &target.application, |old| {
                let mut spec = existing(old, &target.application)?.spec;
                target.take(&mut spec)?;
                Ok(spec)
            });
            edit::print::<ConfigSpec>(response.await?, format)
        }
    }
}

async fn set(args: &SetArgs, client: &Client, format: Format) -> Result<(), Failure> {
    let text = text_file::read(&args.file).map_err(Failure::file("read", &args.file))?;
    // The search for secrets is slow on a large text, which could not be stored anyway.
    if text.len() > 2 * documents::BYTES_MAX {
        let message = format!("{} exceeds 128 KiB", args.file.display());
        return Err(Failure::rejected(message).hint("split it among the applications that read it"));
    }
    let file_name = args.file.file_name().unwrap_or_default().to_string_lossy();
    let key = documents::key(&args.group, args.data_id.as_deref().unwrap_or(&file_name));

    let mut upload = Upload::default();
    upload.add(
        key.clone(),
        extract_secrets(&key, &text, &args.secret, Timestamp::now()),
    );

    let owner = args.application.as_str();
    edit::ensure_application(client, owner).await?;
    if upload.has_secrets() {
        upload.check(client, owner).await?;
    }

    let stored = upload.store(client, owner).await?;
    match format {
        Format::Json => output::json(&stored),
        Format::Table => stored.print(),
    }
}

async fn list(application: Option<&AppId>, client: &Client, format: Format) -> Result<(), Failure> {
    let mut configs = Vec::new();
    if let Some(application) = application {
        for name in BTreeSet::from([application.as_str(), SHARED_CONFIG]) {
            configs.extend(client.resources::<ConfigSpec>().get_opt(name).await?);
        }
    } else {
        configs = client.resources::<ConfigSpec>().list(None).await?;
    }
    let secrets = client.resources::<SecretSpec>().list(None).await?;

    let mut table = Table::new(&["OWNER", "GROUP", "DATA ID", "BYTES", "MISSING SECRETS"]);
    let mut rows = Vec::new();
    for config in &configs {
        let secret = secrets.iter().find(|secret| secret.id() == config.id());
        let is_missing =
            |name: &&str| secret.is_none_or(|secret| !secret.spec.secrets.contains_key(*name));

        for (key, text) in config.spec.documents() {
            let (group, data_id) = key.split_once('/').unwrap_or_default();
            let missing: BTreeSet<&str> = references(text)
                .map(|(_, name)| name)
                .filter(is_missing)
                .collect();

            table.row(
                [
                    config.path(),
                    group.to_owned(),
                    data_id.to_owned(),
                    text.len().to_string(),
                    join(&missing),
                ]
                .map(Into::into),
            );
            rows.push(json!({"owner": config.path(), "group": group, "data_id": data_id, "bytes": text.len(), "missing_secrets": missing}));
        }
    }

    match format {
        Format::Json => output::json(&rows),
        Format::Table => table.print(),
    }
}
