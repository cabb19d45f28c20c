//! `dujiang telemetry`: entry point of the telemetry collector.

use std::net::SocketAddr;

use dujiang_commands::context::{Context, shutdown_signal};
use dujiang_service::logging;
use dujiang_telemetry::{LONG_TERM_INTERVAL, Options};
use dujiang_types::{DcId, Failure};

/// Run a host's telemetry process (started by its agent)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Ships the host's logs. On one host per data center it is also the collector: it scrapes all
processes every 10 s, replicates the metrics, and serves the Prometheus HTTP API over mutual TLS.

Example:
  dujiang telemetry --dc chengdu-1 --listen 127.0.11.1:7300 --identity telemetry.pem")]
pub struct Args {
    /// The data center of this host
    #[arg(long)]
    dc: DcId,
    /// Listen address; Prometheus and Alertmanager use the next four ports
    #[arg(long, value_name = "ADDR")]
    listen: SocketAddr,
}

/// Runs a host's telemetry process until a shutdown signal.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    logging::to_stderr();
    logging::abort_on_panic();

    let identity_file = context.identity().map_or_default(ToOwned::to_owned);
    let options = Options {
        dc: args.dc.clone(),
        data: context.data().to_owned(),
        identity: context.required_identity()?,
        identity_file,
        listen: args.listen,
        long_term_interval: LONG_TERM_INTERVAL,
    };

    context.block_on(async {
        let shutdown = shutdown_signal()?;
        let result = dujiang_telemetry::run(options, shutdown).await;
        result.map_err(|error| Failure::because("the telemetry collector failed", &error))
    })
}
