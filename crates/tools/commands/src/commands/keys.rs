//! `dujiang keys`: lists and rotates the root keys, and revokes host keys.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::operation::{OperationSpec, OperationState};
use dujiang_client::Client;
use dujiang_local::operator_file;
use dujiang_pki::{Bundle, SealingKey};
use dujiang_types::keys::{KeyList, KeyName, KeyState, KeyView, RevokeHostKey, RotateKeys};
use dujiang_types::validation::join;
use dujiang_types::{Failure, HostId};
use jiff::Timestamp;

use crate::context::Context;
use crate::format::{age, parse_duration};
use crate::operations::{self, FollowOptions, StartOptions};
use crate::operator_certificate;
use crate::output::{self, Format};
use crate::table::{Cell, Table, Tone};

/// List and rotate the root keys, and revoke host keys
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  dujiang keys list\n  dujiang keys rotate --all")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show the version and age of each root key; JSON includes all certificates and public keys
    #[command(after_help = "Example:\n  dujiang keys list")]
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    Rotate(Rotate),
    /// Revoke a host's key, so that it obtains no more certificates or keys until it joins again
    #[command(after_help = "Example:\n  dujiang keys revoke chengdu-1b")]
    Revoke {
        /// The host
        host: HostId,
        #[command(flatten)]
        options: StartOptions,
    },
}

/// Replace root keys without interrupting traffic
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Rotating platform-ca ends all join tokens and operator certificates. This command renews the one in
--identity, and therefore waits for any approval. Others run `dujiang operator renew` during the overlap.

Examples:
  dujiang keys rotate token-signing
  dujiang keys rotate platform-ca --overlap 7d --no-wait
  dujiang keys rotate --all --without chengdu-1b --recovery-key-out recovery-key-2")]
struct Rotate {
    /// The root keys to rotate; see `dujiang keys list`
    #[arg(value_name = "NAME", required_unless_present = "all", value_parser = parse_name)]
    names: Vec<KeyName>,
    /// Rotate every key; the recovery key only with --recovery-key-out
    #[arg(long, conflicts_with = "names")]
    all: bool,
    /// Do not wait for these hosts, which must be off; they catch up when they return
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    without: Vec<HostId>,
    /// How long the old versions stay trusted after the platform has stopped using them
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    overlap: Duration,
    /// Write a new recovery key to this file, which must not exist
    #[arg(long, value_name = "FILE")]
    recovery_key_out: Option<PathBuf>,
    #[command(flatten)]
    options: StartOptions,
}

fn parse_name(text: &str) -> serde_json::Result<KeyName> {
    serde_json::from_value(text.into())
}

/// Lists or rotates the platform's root keys, or revokes a host's key.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = context.client()?.unscoped();
    match &args.command {
        Command::List { output } => list(&context.call(client.get("/v1/keys"))?, *output),
        Command::Rotate(args) => rotate(args, &client, context),
        Command::Revoke { host, options } => {
            let spec = OperationSpec::new(&RevokeHostKey { host: host.clone() });
            operations::start_with(&client, &spec, options, context)
        }
    }
}

fn list(keys: &KeyList, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return output::json(keys);
    }

    let mut table = Table::new(&["NAME", "VERSION", "AGE", "STORAGE", "STATUS"]);
    for key in &keys.items {
        let Some(active) = key
            .versions
            .iter()
            .find(|version| version.state == KeyState::Active)
        else {
            continue;
        };
        let storage = match key.name {
            KeyName::Recovery => "operator",
            _ if active.in_hsm => "HSM",
            _ => "file",
        };

        table.row([
            key.name.to_string().into(),
            active.number.to_string().into(),
            age(Timestamp::now(), active.created_at).into(),
            storage.into(),
            status(key),
        ]);
    }
    table.print()?;

    if !keys.holders.is_empty() {
        output::line(format_args!(
            "new versions are sealed to {}",
            join(&keys.holders)
        ))?;
    }
    match &keys.rotation {
        Some(name) => output::line(format_args!(
            "follow the rotation with `dujiang operation watch {name}`"
        )),
        None => Ok(()),
    }
}

fn status(key: &KeyView) -> Cell {
    let is_rotating = key
        .versions
        .iter()
        .any(|version| matches!(version.state, KeyState::Pending | KeyState::Previous));
    match key.rotation_due {
        Some(reason) => Cell::new(format!("rotation due ({reason})"), Tone::Bad),
        None if is_rotating => Cell::new("rotating", Tone::Warning),
        None => Cell::new("ok", Tone::Good),
    }
}

fn rotate(args: &Rotate, client: &Client, context: &Context) -> Result<(), Failure> {
    let options = &args.options;
    let recovery_file = args.recovery_key_out.as_deref();
    let mut keys: BTreeSet<KeyName> = args.names.iter().copied().collect();
    if args.all {
        keys.extend(KeyName::ALL);
        if recovery_file.is_none() {
            keys.remove(&KeyName::Recovery);
            eprintln!("the recovery key stays; replace it with --recovery-key-out FILE");
        }
    }
    if keys.contains(&KeyName::Recovery) != recovery_file.is_some() {
        return Err(Failure::usage(
            "the key recovery and --recovery-key-out FILE must be given together",
        ));
    }

    // A control host renews its local operator's certificate itself.
    let identity = context.identity().filter(|file| {
        keys.contains(&KeyName::PlatformCa) && *file != operator_file(context.data())
    });
    let recovery_key = recovery_file.map(new_recovery_key).transpose()?;
    let spec = OperationSpec::new(&RotateKeys {
        keys,
        without: args.without.iter().cloned().collect(),
        overlap_s: args.overlap.as_secs().try_into().unwrap_or(u32::MAX),
        recovery_key: recovery_key.as_ref().map(SealingKey::recipient),
    });

    // Write the file before the rotation starts, so that no backup is sealed to a key that was never saved. The dry run
    // keeps a rejected rotation from leaving a useless key file.
    if !options.dry_run
        && let Some((key, file)) = recovery_key.zip(recovery_file)
    {
        context.block_on(async {
            let request = client.submission(&spec).query("dry_run", "true");
            request.send().await?;
            key.write(file).map_err(Failure::file("write", file))
        })?;
    }

    match identity {
        Some(file) if !options.dry_run && !options.no_wait => context.block_on(Box::pin(
            rotate_own_ca(client, &spec, file, &options.follow),
        )),
        _ => operations::start_with(client, &spec, options, context),
    }
}

/// Generates a recovery key, without writing it. Fails if `file`, where the key will be saved, already exists.
fn new_recovery_key(file: &Path) -> Result<SealingKey, Failure> {
    if file.exists() {
        return Err(Failure::usage(format!("{} already exists", file.display()))
            .hint("choose another file, and keep earlier recovery keys as long as their backups"));
    }

    Ok(SealingKey::generate())
}

/// Starts and follows a rotation of the platform CA, and meanwhile renews the requester's certificate in the file
/// `identity`. Without the renewal, the rotation would lock its requester out.
async fn rotate_own_ca(
    client: &Client,
    spec: &OperationSpec,
    identity: &Path,
    options: &FollowOptions,
) -> Result<(), Failure> {
    Bundle::read(identity)
        .and_then(|bundle| bundle.write(identity))
        .map_err(|error| {
            Failure::because("your certificate could not be renewed", &error)
                .hint("copy it to a writable directory")
        })?;

    let operation = client.submit_spec(spec).await?;
    if operation.status.state == OperationState::Awaiting {
        eprintln!(
            "waiting until another operator runs: dujiang approve {}",
            operation.name()
        );
    }

    tokio::select! {
        result = operations::follow(client, operation, options) => result?,
        never = operator_certificate::keep_current(client, identity) => match never {},
    }

    // The bundle may still trust the retired CA.
    operator_certificate::renew(client, identity)
        .await
        .map(drop)
}
