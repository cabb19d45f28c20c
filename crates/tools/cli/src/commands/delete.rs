//! `dujiang delete`: deletes resources of any kind by name or label selector.

use dujiang_install::Failure;

use crate::context::Context;
use crate::deletion::{DeleteOptions, delete};
use crate::progress::confirm;
use crate::resources::{ResourceFormat, Selection, path, reference};
use crate::{format, output};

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
    /// Skip the confirmation of a deletion by selector, or of a resource that holds data
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    options: DeleteOptions,
}

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = args.selection.client(context)?;
    context.block_on(async {
        let kind = args.selection.kind(&client).await?;
        if let Some(name) = &args.selection.name {
            if kind.holds_data && !args.yes && !args.options.dry_run {
                confirm(&format!("Delete {}/{name} with its data?", kind.plural))?;
            }
            return delete(&args.options, &client, &kind.plural, name, args.revision).await;
        }

        let items = args.selection.fetch(&client, &kind).await?;
        if items.is_empty() {
            eprintln!("no {} found", kind.plural);
        } else if !args.yes && !args.options.dry_run {
            confirm(&format!(
                "Delete the {} {}?",
                kind.plural,
                format::join(items.iter().map(path))
            ))?;
        }

        for item in &items {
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
            )
            .await?;
        }

        Ok(())
    })
}
