//! `dujiang operator create`: issues an operator certificate from the local CA.

use std::path::PathBuf;
use std::time::Duration;

use dujiang_install::Failure;
use dujiang_pki::{CaDirectory, Error, SpiffeId};
use serde_json::json;

use crate::context::Context;
use crate::output::{self, Format};

/// Operator certificates are neither renewed nor revoked, so their lifetime is limited.
const DAYS_MAX: u16 = 90;
const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// Issue operator certificates
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang operator create zhang --out zhang.pem")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Create(Create),
}

/// Issue an operator certificate; requires access to the platform CA's key
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The API does not issue these certificates, because a second identity would defeat four-eyes approval.
Use the file with --identity FILE or DUJIANG_IDENTITY.

Examples:
  dujiang operator create zhang --out zhang.pem
  dujiang operator create li --days 30 --out li.pem
  dujiang approve force-unit-1-0190f3b2a1c47d21 --identity zhang.pem")]
struct Create {
    /// The name recorded in the audit log, e.g. zhang-san
    name: String,
    /// Output file; must not exist
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Validity in days
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=i64::from(DAYS_MAX)))]
    days: u16,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let Command::Create(args) = &args.command;
    if args.out.exists() {
        return Err(
            Failure::usage(format!("{} already exists", args.out.display()))
                .hint("choose another file with --out"),
        );
    }

    let name = create(args, context).map_err(|error| {
        Failure::because("cannot issue the certificate", &error)
            .hint("run this on the host with the data directory, as the user who runs the platform")
    })?;
    match args.output {
        Format::Json => output::json(&json!({"identity": name.to_string(), "file": args.out})),
        Format::Table => output::line(format_args!(
            "{name} for {} d: {}",
            args.days,
            args.out.display()
        )),
    }
}

fn create(args: &Create, context: &Context) -> Result<SpiffeId, Error> {
    let ca = CaDirectory::of(context.data()).platform()?;
    let name = SpiffeId::operator(ca.platform(), &args.name)?;
    let lifetime = Duration::from_secs(u64::from(args.days) * SECONDS_PER_DAY);
    ca.issue_for(&name, &[], lifetime)?.write(&args.out)?;
    Ok(name)
}
