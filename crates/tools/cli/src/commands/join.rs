//! `dujiang join`: adds this machine to a platform.

use std::path::PathBuf;

use dujiang_install::{Failure, host};
use serde_json::json;

use crate::context::Context;
use crate::installation::InstallOptions;
use crate::output::{self, Format};
use crate::progress::Progress;
use crate::token;

/// Add this machine to a platform as a host
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The token names the host and authenticates the control plane. It is passed as a file, so that it does not
appear in the process list. An interrupted join can be repeated.

Example:
  dujiang join chengdu-1b.token --control https://10.1.0.11:7000")]
pub struct Args {
    /// File with a token from `dujiang token create`
    token: PathBuf,
    /// On a control host, the PEM file with the console's certificate, chain and key
    #[arg(long, value_name = "FILE")]
    console_certificate: Option<PathBuf>,
    #[command(flatten)]
    options: InstallOptions,
}

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let token = token::read(&args.token)?;
    let control = context.required_controls()?;
    let progress = Progress::new();
    let absolute =
        |file: &PathBuf| std::fs::canonicalize(file).map_err(Failure::file("read", file));
    let certificate = args
        .console_certificate
        .as_ref()
        .map(absolute)
        .transpose()?;

    let service = args.options.service();
    let host = context.block_on(host::join(
        &token,
        &control,
        certificate,
        context.data(),
        service,
        &progress,
    ))?;
    progress.clear();

    match args.options.output {
        Format::Json => {
            output::json(&json!({"platform": host.platform, "host": host.name, "spec": host.spec}))
        }
        Format::Table => output::line(format_args!(
            "{} joined {} in {}",
            host.name, host.platform, host.spec.dc
        )),
    }
}
