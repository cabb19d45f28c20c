//! `dujiang certificate`: stores an application's own TLS certificate.

use std::path::PathBuf;

use dujiang_api::traffic::tls_certificate::TlsCertificateSpec;
use dujiang_service::text_file;
use dujiang_types::{Failure, Secret};

use crate::context::Context;
use crate::edit::{self, edit};
use crate::output::Format;

/// Serve an application with its own TLS certificate
#[derive(Debug, clap::Args)]
#[command(after_help = "\
`dujiang get tlscertificates` shows when each certificate expires.

Example:
  dujiang certificate set hello --chain chain.pem --key key.pem")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true)]
    output: Format,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Store or replace an application's certificate
    #[command(
        after_help = "Example:\n  dujiang certificate set hello --chain chain.pem --key key.pem"
    )]
    Set {
        /// The application
        application: String,
        /// PEM file with the certificate, followed by its intermediate certificates
        #[arg(long, value_name = "FILE")]
        chain: PathBuf,
        /// PEM file with the private key, without a passphrase
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
    },
}

/// Stores the certificate and the private key from two files as an application's `TlsCertificate`.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let Command::Set {
        application,
        chain,
        key,
    } = &args.command;
    let spec = TlsCertificateSpec {
        certificate: text_file::read(chain).map_err(Failure::file("read", chain))?,
        private_key: Secret(text_file::read(key).map_err(Failure::file("read", key))?),
    };

    let response = context.block_on(edit(&context.client()?, application, |_| Ok(spec.clone())))?;
    edit::print::<TlsCertificateSpec>(response, args.output)
}
