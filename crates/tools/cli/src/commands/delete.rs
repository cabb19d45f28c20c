//! `dujiang delete`: deletes resources of any kind by name or label selector.

use dujiang_client::{Client, Method, Precondition, StatusCode};
use dujiang_devcluster::Failure;
use serde_json::{Value, json};

use crate::context::Context;
use crate::output::{self, Format};
use crate::progress::confirm;
use crate::resources::{ResourceFormat, Selection, name};
use crate::{format, operations};

/// Delete resources that nothing depends on
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("target").args(["name", "selector"]).required(true), after_help = "\
Once the platform has an approver, a deletion requires approval by another user. For a tenant's
resources the zone decides, and `dujiang undelete` restores them during its retention period.

Examples:
  dujiang delete operation move-unit-1-0190f3
  dujiang delete applications -l tier=test --dry-run")]
pub struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Delete only if the resource still has this revision
    #[arg(long, value_name = "N", conflicts_with = "selector")]
    revision: Option<u64>,
    /// Only check whether the deletion would be accepted
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation of a deletion by selector, or of a resource that holds data
    #[arg(long)]
    yes: bool,
    /// Output format, for each resource
    #[arg(short, long, value_enum, default_value_t)]
    output: ResourceFormat,
}

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = context.client()?;
    context.block_on(async {
        let kind = args.selection.kind(&client).await?;
        if let Some(name) = &args.selection.name {
            if kind.holds_data && !args.yes && !args.dry_run {
                confirm(&format!("Delete {}/{name} with its data?", kind.plural))?;
            }
            return delete(args, &client, &kind.plural, name, args.revision).await;
        }
        let items = args.selection.fetch(&client, &kind).await?;
        if items.is_empty() {
            eprintln!("no {} found", kind.plural);
        } else if !args.yes && !args.dry_run {
            confirm(&format!("Delete the {} {}?", kind.plural, format::join(items.iter().map(name))))?;
        }
        for item in &items {
            if args.output == ResourceFormat::Yaml {
                output::line("---")?;
            }
            // The revision ensures that the resource still has the selected labels.
            delete(args, &client, &kind.plural, name(item), item["metadata"]["revision"].as_u64()).await?;
        }
        Ok(())
    })
}

async fn delete(
    args: &Args,
    client: &Client,
    plural: &str,
    name: &str,
    revision: Option<u64>,
) -> Result<(), Failure> {
    let (query, suffix) = if args.dry_run { ("?dry_run=true", " (dry run)") } else { ("", "") };
    let request = client.request(Method::DELETE, &format!("/v1/{plural}/{name}{query}"));
    let response = request.precondition(revision.map(Precondition::Revision)).send().await?;
    let outcome = match response.status() {
        StatusCode::ACCEPTED if args.dry_run => "requires approval",
        StatusCode::ACCEPTED => {
            let pending =
                response.json().await.map_err(|e| Failure::because("cannot decode the response", &e))?;
            return args.output.print(&pending, || operations::print(&pending, Format::Table));
        }
        StatusCode::OK => "is marked for deletion",
        _ => "deleted",
    };
    let result: Value =
        json!({"kind": plural, "name": name, "deleted": outcome == "deleted" && !args.dry_run});
    args.output.print(&result, || output::line(format_args!("{plural}/{name} {outcome}{suffix}")))
}
