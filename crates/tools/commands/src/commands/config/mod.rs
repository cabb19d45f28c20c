//! `dujiang config`: changes an application's configuration, and rolls it back.

mod document;
pub(super) mod import;
mod upload;

use std::collections::BTreeSet;

use dujiang_api::config::{ConfigSpec, ConfigVersion};
use dujiang_types::Failure;

use crate::context::Context;
use crate::edit::{self, edit, existing};
use crate::format;
use crate::output::{self, Format};
use crate::table::Table;

/// Change an application's configuration while it runs
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Instances find the values in the JSON file that CONFIG_FILE names.

Examples:
  dujiang config set hello greeting=你好
  dujiang config history hello")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true)]
    output: Format,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Set or remove values
    #[command(after_help = "Example:\n  dujiang config set hello limit=500 --unset greeting")]
    Set {
        /// The application
        application: String,
        /// Values to set
        #[arg(value_name = "KEY=VALUE", value_parser = format::parse_pair, required_unless_present = "unset")]
        values: Vec<(String, String)>,
        /// A key to remove
        #[arg(long, value_name = "KEY")]
        unset: Vec<String>,
    },
    /// Manage the documents that Nacos clients read, such as orders.yaml
    #[command(
        subcommand,
        after_help = "Example:\n  dujiang config document set orders orders.yaml"
    )]
    Document(document::Command),
    /// Import the documents of a Nacos namespace; their passwords and keys become secrets
    #[command(after_help = "\
A data id such as orders-prod.yaml belongs to the application orders. Other documents are shared within the environment.

Examples:
  dujiang config import export.zip --applications orders,stock --dry-run
  dujiang config import nacos.sql --namespace prod")]
    Import(import::Args),
    /// List the last ten versions
    #[command(after_help = "Example:\n  dujiang config history hello")]
    History {
        /// The application
        application: String,
    },
    /// Store an earlier version's values and documents as a new version
    #[command(after_help = "Example:\n  dujiang config rollback hello 1")]
    Rollback {
        /// The application
        application: String,
        /// The version to return to
        #[arg(value_name = "VERSION")]
        number: u64,
    },
}

/// Changes an application's configuration values, lists their history, or returns to an earlier version.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    if let Command::Set { application, .. } = &args.command {
        context.block_on(edit::ensure_application(&context.client()?, application))?;
    }

    let client = context.client()?;
    let response = match &args.command {
        Command::Document(command) => {
            return context.block_on(Box::pin(document::run(command, &client, args.output)));
        }
        Command::Import(import) => {
            return context.block_on(Box::pin(import::run(import, &client, args.output)));
        }
        Command::Set {
            application,
            values,
            unset,
        } => context.block_on(edit::<ConfigSpec>(&client, application, |old| {
            let mut spec = old.map_or_default(|old| old.spec);
            spec.values.retain(|key, _| !unset.contains(key));
            spec.values.extend(values.iter().cloned());
            Ok(spec)
        })),
        Command::Rollback {
            application,
            number,
        } => context.block_on(edit::<ConfigSpec>(&client, application, |old| {
            let version = existing(old, application)?
                .status
                .history
                .into_iter()
                .find(|entry| entry.version == *number);
            let missing = || {
                Failure::failed(format!("version {number} is not kept"))
                    .hint(format!("see `dujiang config history {application}`"))
            };

            let version = version.ok_or_else(missing)?;
            Ok(ConfigSpec {
                values: version.values,
                documents: Some(version.documents),
            })
        })),
        Command::History { application } => {
            let history = context
                .call(client.resources::<ConfigSpec>().get(application))?
                .status
                .history;
            if args.output == Format::Json {
                return output::json(&history);
            }

            let mut table = Table::new(&["VERSION", "TIME", "BY", "VALUES", "CHANGED DOCUMENTS"]);
            for (index, version) in history.iter().enumerate() {
                let values = format::join(
                    version
                        .values
                        .iter()
                        .map(|(key, value)| format!("{key}={value}")),
                );
                table.row(
                    [
                        version.version.to_string(),
                        format!("{:.0}", version.at),
                        version.by.clone(),
                        values,
                        changed_documents(version, history.get(index + 1)),
                    ]
                    .map(Into::into),
                );
            }

            return table.print();
        }
    };

    edit::print::<ConfigSpec>(response?, args.output)
}

/// The keys of the documents that `version` has added, changed or removed.
fn changed_documents(version: &ConfigVersion, previous: Option<&ConfigVersion>) -> String {
    let after = &version.documents;
    let before = match previous {
        Some(previous) => &previous.documents,
        None if version.version == 1 => return format::join(after.keys()),
        None => return "unknown".to_owned(),
    };

    let keys: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    format::join(
        keys.into_iter()
            .filter(|key| before.get(*key) != after.get(*key)),
    )
}
