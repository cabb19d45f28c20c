//! `dujiang db import`: from a running server or a dump, and the rollback and finalization of an online import.

use std::env;
use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::path::PathBuf;

use dujiang_api::operation::OperationSpec;
use dujiang_api::unit::import::{ExternalDatabase, ExternalDatabaseTls};
use dujiang_commands::context::Context;
use dujiang_commands::operations::{self, StartOptions};
use dujiang_database::import::{
    FinalizeImport, ImportDatabase, ImportSourceRequest, RollBackImport,
};
use dujiang_service::text_file;
use dujiang_types::{Failure, Secret, UnitId};
use percent_encoding::percent_decode_str;
use reqwest::Url;

use super::dump;

const DEFAULT_PORT: u16 = 5432;

/// Fill a unit from a running PostgreSQL server, or from a dump
///
/// An online import copies and compares while the source serves, then seals the source and opens the unit. The source follows
/// the unit until the import is finalized. The password comes from the variable PGPASSWORD, or from a prompt.
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "Examples:
  dujiang db import shop --from 'postgresql://postgres@db.example.com/shop?sslrootcert=ca.pem'
  dujiang db import finalize shop
  dujiang db import shop --file shop.dump"
)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// The unit
    #[arg(required = true)]
    unit: Option<UnitId>,
    /// URL of the source database, without a password, and with either sslrootcert=FILE or sslmode=disable
    #[arg(long, value_name = "URL", required_unless_present = "file")]
    from: Option<String>,
    /// Dump file to import; any format but plain needs `pg_restore` on this machine
    #[arg(long, value_name = "PATH", conflicts_with = "from")]
    file: Option<PathBuf>,
    /// Drop what the unit's database contains
    #[arg(long)]
    replace: bool,
    /// The application works as the owner of its tables, or changes its role with SET ROLE; row security then does not restrict its own role
    #[arg(long)]
    as_owner: bool,
    /// Load the dump in the unit's locale, although the dump states another locale or none; text may then sort and match differently
    #[arg(long, conflicts_with = "from")]
    accept_locale: bool,
    #[command(flatten)]
    options: StartOptions,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Close the unit, and reopen the source without losing a commit
    #[command(after_help = "Example:\n  dujiang db import rollback shop")]
    Rollback {
        /// The unit
        unit: UnitId,
        #[command(flatten)]
        options: StartOptions,
    },
    /// End an online import, and allow schema changes again; after a rollback, restore the unit's earlier data
    #[command(after_help = "Example:\n  dujiang db import finalize shop")]
    Finalize {
        /// The unit
        unit: UnitId,
        /// Do not clean up the source, because it no longer exists
        #[arg(long)]
        without_source: bool,
        #[command(flatten)]
        options: StartOptions,
    },
}

pub(super) fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    match (&args.command, &args.unit, &args.file) {
        (Some(Command::Rollback { unit, options }), ..) => {
            let params = RollBackImport {
                database: unit.clone(),
            };
            operations::start(&OperationSpec::new(&params), options, context)
        }
        (
            Some(Command::Finalize {
                unit,
                without_source,
                options,
            }),
            ..,
        ) => {
            let params = FinalizeImport {
                database: unit.clone(),
                without_source: *without_source,
            };
            operations::start(&OperationSpec::new(&params), options, context)
        }
        (None, Some(unit), Some(file)) => dump::import(
            unit,
            file,
            args.replace,
            args.as_owner,
            args.accept_locale,
            &args.options,
            context,
        ),
        (None, Some(unit), None) => import_online(unit, args, context),
        (None, None, _) => Err(Failure::usage("name the unit")),
    }
}

fn import_online(unit: &UnitId, args: &Args, context: &Context) -> Result<(), Failure> {
    let request = ImportSourceRequest {
        database: parse_source(args.from.as_deref().unwrap_or_default())?,
        password: read_password()?,
    };
    let client = context.client()?;
    let path = format!("/v1/units/{unit}/import-source");

    let params = ImportDatabase {
        database: unit.clone(),
        server: context.call(client.post(&path, &request))?,
        replace: args.replace,
        as_owner: args.as_owner,
    };
    operations::start(&OperationSpec::new(&params), &args.options, context)
}

fn read_password() -> Result<Secret, Failure> {
    if let Ok(password) = env::var("PGPASSWORD") {
        return Ok(Secret(password));
    }
    if !io::stdin().is_terminal() {
        return Err(Failure::usage("the source's password is missing").hint("set PGPASSWORD"));
    }

    rpassword::prompt_password("Password of the source: ")
        .map(Secret)
        .map_err(|error| Failure::because("cannot read the password", &error))
}

/// Parses the PostgreSQL connection URI of `--from`, and resolves its host. Error messages never quote the URI, because
/// it may contain a password.
fn parse_source(text: &str) -> Result<ExternalDatabase, Failure> {
    let malformed = || Failure::usage("--from must look like postgresql://USER@HOST:PORT/DATABASE");
    let url = Url::parse(text).map_err(|_| malformed())?;
    let host = url.host_str().ok_or_else(malformed)?;
    let name = url.path().trim_start_matches('/');
    if !matches!(url.scheme(), "postgres" | "postgresql")
        || url.username().is_empty()
        || name.is_empty()
    {
        return Err(malformed());
    }
    if url.password().is_some() {
        return Err(Failure::usage("--from must not contain the password, because other users can read a command's arguments").hint("set PGPASSWORD"));
    }

    let mut mode = None;
    let mut ca_file = None;
    for (option, value) in url.query_pairs() {
        match &*option {
            "sslmode" => mode = Some(value.into_owned()),
            "sslrootcert" => ca_file = Some(PathBuf::from(value.into_owned())),
            _ => {
                return Err(Failure::usage(
                    "--from accepts only the options sslmode and sslrootcert",
                ));
            }
        }
    }

    let tls = match (mode.as_deref(), ca_file) {
        (Some("disable"), None) => None,
        (None | Some("verify-full"), Some(file)) => Some(ExternalDatabaseTls {
            hostname: host.trim_matches(['[', ']']).to_owned(),
            ca_certificate: text_file::read(&file).map_err(Failure::file("read", &file))?,
        }),
        _ => {
            return Err(Failure::usage(
                "--from must end with ?sslrootcert=FILE to verify the server, or with ?sslmode=disable",
            ));
        }
    };

    let addresses = url
        .socket_addrs(|| Some(DEFAULT_PORT))
        .map_err(|error| Failure::because(format!("cannot resolve {host}"), &error))?;
    let decode = |part: &str| percent_decode_str(part).decode_utf8_lossy().into_owned();
    Ok(ExternalDatabase {
        address: addresses
            .into_iter()
            .min_by_key(SocketAddr::is_ipv6)
            .ok_or_else(malformed)?,
        name: decode(name),
        user: decode(url.username()),
        tls,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_connection_uri() {
        let source = parse_source("postgres://a%40b@192.0.2.7/my%20shop?sslmode=disable").unwrap();
        assert_eq!(source.to_string(), "a@b@192.0.2.7:5432/my shop");
    }

    #[test]
    fn rejects_passwords_and_other_options_without_repeating_them() {
        for text in [
            "postgres://a:hunter2@192.0.2.7/shop?sslmode=disable",
            "postgres://a@192.0.2.7/shop?sslmode=disable&password=hunter2",
            "postgres://a@192.0.2.7/shop?sslmode=disable&passfile=/etc/passwd",
            "postgres://a@192.0.2.7/shop?sslmode=prefer",
            "postgres://a@192.0.2.7/shop",
            "host=192.0.2.7 password=hunter2",
        ] {
            assert!(
                !parse_source(text)
                    .unwrap_err()
                    .message()
                    .contains("hunter2")
            );
        }
    }
}
