//! `dujiang datacenter drain|undrain`: removes a data center from DNS responses, or adds it back.

use std::time::Duration;

use dujiang_api::operation::{Drain, DrainResult, Undrain};
use dujiang_client::Client;
use dujiang_service::retry::Retry;
use dujiang_types::{DcId, Failure, Revision};

use crate::context::Context;
use crate::operations::run_inline;
use crate::output::{self, Format};
use crate::progress::Progress;

/// How long `dujiang datacenter drain` or `undrain` waits for all gateways to load the new routing table, before it
/// fails.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Drain client traffic from a data center, or let the traffic return
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  dujiang datacenter drain chengdu-1\n  dujiang datacenter undrain chengdu-1"
)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Remove a data center from DNS responses; connected clients are still served
    ///
    /// Returns when all gateways have the change and the DNS TTL has expired. Units stay in place; use
    /// `dujiang move`.
    #[command(after_help = "Example:\n  dujiang datacenter drain chengdu-1")]
    Drain(DrainArgs),
    /// Add a data center to DNS responses again
    #[command(after_help = "Example:\n  dujiang datacenter undrain chengdu-1")]
    Undrain(DrainArgs),
}

#[derive(Debug, clap::Args)]
struct DrainArgs {
    /// The data center
    dc: DcId,
    /// Do not wait for gateways and resolvers
    #[arg(long)]
    no_wait: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Removes a data center from DNS responses or adds it back. Unless `--no-wait` is given, waits for the gateways, and
/// after a drain also for the DNS TTL.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let (Command::Drain(drain) | Command::Undrain(drain)) = &args.command;
    let client = context.client()?.unscoped();
    let progress = Progress::new();
    let drains = context.block_on(async {
        let (operation, drains): (_, DrainResult) = match args.command {
            Command::Drain(_) => {
                run_inline(
                    &client,
                    &Drain {
                        dc: drain.dc.clone(),
                    },
                )
                .await?
            }
            Command::Undrain(_) => {
                run_inline(
                    &client,
                    &Undrain {
                        dc: drain.dc.clone(),
                    },
                )
                .await?
            }
        };

        // The TTL is zero if no application uses DNS.
        if !drain.no_wait && drains.ttl_s > 0 {
            wait_for_gateways(
                &client,
                drains.changed.then_some(operation.metadata.revision),
                &progress,
            )
            .await?;
            if matches!(args.command, Command::Drain(_)) {
                progress.update(format_args!(
                    "waiting {} s for the DNS TTL to expire",
                    drains.ttl_s
                ));
                tokio::time::sleep(Duration::from_secs(u64::from(drains.ttl_s))).await;
            }
        }

        Ok(drains)
    })?;

    progress.clear();
    match drain.output {
        Format::Json => output::json(&drains),
        Format::Table if drains.drained.is_empty() => output::line("no data center is drained"),
        Format::Table => {
            let names: Vec<&str> = drains.drained.iter().map(DcId::as_str).collect();
            output::line(format_args!("drained: {}", names.join(", ")))
        }
    }
}

/// Waits until every reporting gateway has loaded the routing table of `revision` or a later one, so that a drain or
/// undrain is in effect. `None` stands for the current routing table. Fails after a timeout, although the change stays
/// stored.
async fn wait_for_gateways(
    client: &Client,
    mut revision: Option<Revision>,
    progress: &Progress,
) -> Result<(), Failure> {
    let mut retry = Retry::every(POLL_INTERVAL).within(PROPAGATION_TIMEOUT);
    loop {
        let status = client.platform_status().await?;
        let required = *revision.get_or_insert(status.routing);
        let outdated = status
            .gateways
            .iter()
            .filter(|(_, gateway)| gateway.reporting);
        let outdated = outdated.filter(|(_, gateway)| {
            gateway
                .report
                .as_ref()
                .is_none_or(|report| report.table < required)
        });

        let outdated: Vec<&str> = outdated.map(|(dc, _)| dc.as_str()).collect();
        if outdated.is_empty() {
            return Ok(());
        }

        progress.update(format_args!(
            "waiting for the gateways of {}",
            outdated.join(", ")
        ));
        if !retry.pause().await {
            return Err(Failure::failed(format!(
                "the gateways of {} have not loaded the change",
                outdated.join(", ")
            ))
            .hint("the change is stored and will still take effect; check `dujiang status`"));
        }
    }
}
