//! `dujiang operator`: obtains an operator certificate from a control host's keys, or through the API.

use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::operation::CertifyOperator;
use dujiang_api::protocol::Certificate;
use dujiang_client::Client;
use dujiang_local::data_dir::key_dir;
use dujiang_pki::{Bundle, Error, KeyStore, SigningRequest, SpiffeId};
use dujiang_types::Failure;
use serde_json::json;

use crate::context::Context;
use crate::output::{self, Format};
use crate::{operations, operator_certificate};

const APPROVAL_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Issue and renew operator certificates
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang operator create zhang --out zhang.pem")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Create(Create),
    /// Exchange the certificate in --identity for one from the current CA, during the overlap of a rotation
    #[command(
        after_help = "The name and the expiry stay.\n\nExample:\n  dujiang operator renew --identity zhang.pem"
    )]
    Renew {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

/// Issue an operator certificate
#[derive(Debug, clap::Args)]
#[command(after_help = "\
On a control host, its keys sign for any name. With --control or a login, an administrator requests a
certificate in their own name, and the command waits until another operator approves it.
Use the file with --identity FILE or DUJIANG_IDENTITY.

The certificate has the roles administrator, operator and approver while the account NAME has them, and
ends when that account is disabled, reset or deleted. A name without an account gets all three roles,
but only with --days 1.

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
    /// Validity in days; more than one needs an account with this name
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=i64::from(CertifyOperator::DAYS_MAX)))]
    days: u16,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Issues a new operator certificate, or renews the certificate in `--identity`.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    match &args.command {
        Command::Create(args) => create(args, context),
        Command::Renew { output } => renew(*output, context),
    }
}

fn renew(format: Format, context: &Context) -> Result<(), Failure> {
    let file = context
        .identity()
        .ok_or_else(|| Failure::usage("--identity FILE is required"))?;
    let is_renewed =
        context.block_on(operator_certificate::renew(&context.local_client()?, file))?;

    match format {
        Format::Json => output::json(&json!({"file": file, "renewed": is_renewed})),
        Format::Table if is_renewed => output::line(format_args!("{} renewed", file.display())),
        Format::Table => output::line(format_args!(
            "{} is already from the current CA",
            file.display()
        )),
    }
}

fn create(args: &Create, context: &Context) -> Result<(), Failure> {
    if args.out.exists() {
        return Err(
            Failure::usage(format!("{} already exists", args.out.display()))
                .hint("choose another file with --out"),
        );
    }

    let bundle = if context.is_remote()? {
        context.block_on(request(args, &context.client()?.unscoped()))?
    } else {
        issue(args, context).map_err(|error| {
            Failure::because("cannot issue the certificate", &error)
                .hint("run this on a control host, as the user who runs the platform, or after `dujiang login`")
        })?
    };
    if args.days > 1 && !context.is_remote()? {
        eprintln!(
            "note: a certificate for more than one day works only if the account {} already exists",
            args.name
        );
    }

    let name = bundle
        .write(&args.out)
        .and_then(|()| bundle.name())
        .map_err(Failure::file("write", &args.out))?;

    match args.output {
        Format::Json => output::json(&json!({"identity": name.to_string(), "file": args.out})),
        Format::Table => output::line(format_args!(
            "{name} for {} d: {}",
            args.days,
            args.out.display()
        )),
    }
}

/// Issues an operator certificate directly from this control host's CA key. This works without a control plane, so that
/// operators can get the certificates needed to recover the control plane.
fn issue(args: &Create, context: &Context) -> Result<Bundle, Error> {
    let ca = KeyStore::open(&key_dir(context.data()))?.platform_ca();
    let name = SpiffeId::operator(ca.platform(), &args.name)?;

    ca.issue_for(&name, &[], CertifyOperator::lifetime(args.days))
}

/// Requests an operator certificate through the API, and waits until the request is approved, rejected or expired.
/// Until then, the private key exists only in this process.
async fn request(args: &Create, client: &Client) -> Result<Bundle, Failure> {
    let failed = |error: Error| Failure::because("cannot create the certificate", &error);
    let key = SigningRequest::new().map_err(failed)?;
    let params = CertifyOperator {
        operator: args.name.clone(),
        days: args.days,
        request: key.pem().to_owned(),
    };

    let mut operation = client.submit(&params).await?;
    eprintln!(
        "waiting until another operator runs: dujiang approve {}",
        operation.name()
    );

    while !operation.status.state.is_finished() {
        tokio::time::sleep(APPROVAL_POLL_INTERVAL).await;
        let response = client.operation(operation.name()).await;
        match response.map_err(Failure::from) {
            Err(failure) if failure.is_unreachable() => {}
            response => operation = response?,
        }
    }
    operations::outcome(&operation)?;

    let issued: Certificate =
        serde_json::from_value(operation.status.result.unwrap_or_default())
            .map_err(|error| Failure::because("cannot decode the operation's result", &error))?;
    Bundle::from_response(&key, issued.certificate, issued.ca_certificate).map_err(failed)
}
