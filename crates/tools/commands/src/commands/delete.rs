//! `dujiang delete`: deletes resources of any kind by name or label selector.

use dujiang_api::deletion::Dependents;
use dujiang_api::resource::discovery::KindInfo;
use dujiang_client::Client;
use dujiang_types::Failure;

use crate::context::Context;
use crate::deletion::{DeleteOptions, delete, skip_final_backup};
use crate::progress::confirm;
use crate::resources::{ResourceFormat, Selection, path, reference};
use crate::{format, output};

/// Delete resources that are not in use, with their parts
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("target").args(["name", "selector"]).required(true), after_help = "\
Once the platform has an approver, a deletion requires approval by another user. For a tenant's
resources the zone decides, and `dujiang undelete` restores them during its retention period.

The units, settings and APIs of an application are deleted with it, as are the releases of a
pipeline. They are listed before the confirmation.

Examples:
  dujiang delete application web
  dujiang delete volume data
  dujiang delete applications -l tier=test --dry-run")]
pub struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Delete only if the resource still has this revision
    #[arg(long, value_name = "N", conflicts_with = "selector")]
    revision: Option<u64>,
    /// Skip the confirmation of a deletion by selector, or of a resource that holds data
    #[arg(long)]
    yes: bool,
    /// Give up the final backup of a resource that is already deleted, so that it can be purged without that backup
    #[arg(long, conflicts_with_all = ["selector", "revision", "dry_run"])]
    skip_final_backup: bool,
    #[command(flatten)]
    options: DeleteOptions,
}

/// Deletes a resource by name, or all resources that match a label selector. Asks for confirmation of a deletion by
/// selector, or of a resource that holds data.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = args.selection.client(context)?;
    context.block_on(async {
        let kind = args.selection.kind(&client).await?;
        if let Some(name) = &args.selection.name {
            if args.skip_final_backup {
                if !args.yes {
                    confirm(&format!(
                        "Give up the final backup of {}/{name}?",
                        kind.plural
                    ))?;
                }
                return skip_final_backup(&args.options, &client, &kind.plural, name).await;
            }

            let cascade = preview(&client, &kind, name).await?;
            if kind.holds_data && !args.yes && !args.options.dry_run {
                confirm(&format!("Delete {}/{name} with its data?", kind.plural))?;
            }
            return delete(
                &args.options,
                &client,
                &kind.plural,
                name,
                args.revision,
                cascade,
            )
            .await;
        }

        let items = args.selection.fetch(&client, &kind).await?;
        let mut cascades = Vec::new();
        for item in &items {
            cascades.push(preview(&client, &kind, &reference(item)).await?);
        }

        if items.is_empty() {
            eprintln!("no {} found", kind.plural);
        } else if !args.yes && !args.options.dry_run {
            confirm(&format!(
                "Delete the {} {}?",
                kind.plural,
                format::join(items.iter().map(path))
            ))?;
        }

        for (item, cascade) in items.iter().zip(cascades) {
            if args.options.output == ResourceFormat::Yaml {
                output::line("---")?;
            }

            // The revision ensures that the resource still has the selected labels.
            delete(
                &args.options,
                &client,
                &kind.plural,
                &reference(item),
                item["metadata"]["revision"].as_u64(),
                cascade,
            )
            .await?;
        }

        Ok(())
    })
}

/// Shows on standard error which other resources would be deleted together with a resource, and returns true if there
/// are any. Fails if the resource is in use. For a kind that holds no data, returns false without checking.
async fn preview(client: &Client, kind: &KindInfo, reference: &str) -> Result<bool, Failure> {
    if !kind.holds_data {
        return Ok(false);
    }

    let (client, name) = client.resolve(reference)?;
    let key = format!("{}/{name}", kind.plural);
    let dependents: Dependents = client.get(&format!("/v1/{key}/dependents")).await?;
    if !dependents.blockers.is_empty() {
        let message = format!("{key} is in use by {}", dependents.blockers.join(", "));
        return Err(Failure::rejected(message).hint("change or delete those first"));
    }
    if dependents.parts.is_empty() {
        return Ok(false);
    }

    eprintln!(
        "Deleting {key} also deletes these parts, which stay restorable for {} hours:",
        dependents.retention_hours
    );
    for part in &dependents.parts {
        let note = if dependents.without_backup.contains(part) {
            " (kept until it has a backup repository for its final backup)"
        } else {
            ""
        };
        eprintln!("  {part}{note}");
    }

    Ok(true)
}
