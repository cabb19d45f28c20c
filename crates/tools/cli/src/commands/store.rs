//! `dujiang store`: backup, restore, quorum recovery and compaction of the control store.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::operation::RecoverStore;
use dujiang_api::status::Status;
use dujiang_api::{DcId, UnitId};
use dujiang_client::Method;
use dujiang_install::store::{self, Replacement, recovery};
use dujiang_install::{DataDir, Failure, VERSION};
use dujiang_service::files;
use dujiang_store::Backup;
use dujiang_store::backup::{BACKUP_BYTES_MAX, Header};
use jiff::Timestamp;
use serde_json::json;

use crate::context::Context;
use crate::format;
use crate::output::{self, Format};
use crate::progress::{Progress, confirm};

/// Defragmenting a full etcd member takes about 20 s on a busy host.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(180);

/// Back up, restore, recover or compact the control store
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  dujiang store backup /srv/backup/two-regions.store\n  dujiang store compact"
)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Write a consistent, checksummed snapshot of the control store
    ///
    /// The file is written atomically with mode 0600. It does not contain the units' databases.
    #[command(after_help = "Example:\n  dujiang store backup /srv/backup/two-regions.store")]
    Backup {
        /// Output file
        file: PathBuf,
    },
    /// Replace a stopped platform's control store with a backup
    ///
    /// Databases are not changed. Each unit then waits for all of its replicas and elects the one that has every
    /// acknowledged commit. Resource changes since the backup are lost: apply newer units again, and pass deleted ones
    /// to --exclude-unit. The old store is preserved next to the new one.
    #[command(
        after_help = "Example:\n  dujiang down\n  dujiang store restore two-regions.store\n  dujiang up"
    )]
    Restore {
        /// The backup
        file: PathBuf,
        /// A unit that was deleted after the backup; can be repeated
        #[arg(long, value_name = "UNIT")]
        exclude_unit: Vec<UnitId>,
        /// Skip the confirmation
        #[arg(long)]
        yes: bool,
    },
    Recover(RecoverArgs),
    /// Compact the store's history, defragment etcd and clear its NOSPACE alarm
    ///
    /// Compaction normally runs automatically; use this after a store size alarm.
    #[command(after_help = "Example:\n  dujiang store compact")]
    Compact,
}

/// Rebuild the control store from its last etcd member after a permanent loss of quorum
///
/// Records that only the lost members had are lost, so one operator requests the recovery and another approves it, each
/// with their own certificate (`dujiang operator create`). Each unit then waits for all of its replicas or for a forced
/// promotion. NEVER start a lost member with its old data. The store has one member until the next backup and restore.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  dujiang store recover --from guiyang-1 --reason earthquake --request
  dujiang down
  dujiang store recover --approve recover-store-0192f3a1 --identity li.pem
  dujiang up")]
struct RecoverArgs {
    /// The data center of the surviving member
    #[arg(long, value_name = "DC")]
    from: Option<DcId>,
    /// The reason, which is recorded in the operation
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Submit the request; another operator must approve it within 24 hours
    #[arg(long, required_unless_present = "approve")]
    request: bool,
    /// Approve and execute another operator's request
    #[arg(long, value_name = "REQUEST", conflicts_with_all = ["from", "reason", "request"])]
    approve: Option<String>,
}

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    match &args.command {
        Command::Backup { file } => back_up(file, args.output, context),
        Command::Restore {
            file,
            exclude_unit,
            yes,
        } => {
            let backup = read_backup(file)?;
            let data = DataDir::open(context.data())?;
            let Header {
                platform,
                taken_at,
                revision,
                ..
            } = &backup.header;

            if !yes {
                confirm(&format!(
                    "Restore the control store of {platform} to {taken_at:.0} (revision {revision})? \
                     Later resource changes are lost; databases are not changed."
                ))?;
            }

            let restore = store::restore(&data, &backup, exclude_unit.iter().cloned().collect());
            replace(restore, args.output, context)
        }
        Command::Recover(recover_args) => recover(recover_args, args.output, context),
        Command::Compact => {
            // A full store may have no leader, so try each server.
            let mut result = Ok(());
            for client in context.client()?.unscoped().per_endpoint() {
                let request = client
                    .request(Method::POST, "/v1/store/compact")
                    .timeout(COMPACTION_TIMEOUT);
                result = context.call(request.send()).map(drop);
                if result.is_ok() {
                    break;
                }
            }

            result?;
            match args.output {
                Format::Json => output::json(&json!({"compacted": true})),
                Format::Table => output::line("the control store was compacted"),
            }
        }
    }
}

fn back_up(file: &Path, format: Format, context: &Context) -> Result<(), Failure> {
    let platform = DataDir::open(context.data())?.manifest()?.platform;
    let content = context.call(context.local_client()?.get("/v1/store/backup"))?;
    let backup = Backup::new(content, platform.as_str(), VERSION, Timestamp::now());
    let bytes = backup
        .encode()
        .map_err(|error| Failure::because("cannot encode the backup", &error))?;
    Backup::decode(&bytes)
        .map_err(|error| Failure::because("the backup failed verification", &error))?;

    let file = std::path::absolute(file).map_err(Failure::file("resolve", file))?;
    files::write_durably(&file, &bytes, files::MODE_SECRET)
        .map_err(Failure::file("write", &file))?;

    let Header {
        revision, entries, ..
    } = backup.header;
    let file = file.to_string_lossy();
    match format {
        Format::Json => output::json(
            &json!({"file": file, "platform": platform, "revision": revision, "entries": entries, "bytes": bytes.len()}),
        ),
        Format::Table => output::line(format_args!(
            "wrote {entries} records at revision {revision} to {file}"
        )),
    }
}

fn read_backup(file: &Path) -> Result<Backup, Failure> {
    if std::fs::metadata(file)
        .map_err(Failure::file("read", file))?
        .len()
        > BACKUP_BYTES_MAX
    {
        return Err(Failure::usage(format!(
            "{} exceeds the limit of {BACKUP_BYTES_MAX} bytes",
            file.display()
        )));
    }
    Backup::decode(&std::fs::read(file).map_err(Failure::file("read", file))?).map_err(|error| {
        Failure::usage(format!("cannot restore {}: {error}", file.display()))
            .hint("use another backup")
    })
}

fn replace(
    workflow: impl Future<Output = Result<Replacement, Failure>>,
    format: Format,
    context: &Context,
) -> Result<(), Failure> {
    let progress = Progress::new();
    progress.update("replacing the control store");

    let result = context.block_on(workflow)?;
    progress.clear();
    if format == Format::Json {
        return output::json(&result);
    }

    output::line(format_args!(
        "restored {} records; revisions continue from {}",
        result.entries, result.revision
    ))?;
    for path in &result.replaced {
        output::line(format_args!(
            "the old store was moved to {}",
            path.display()
        ))?;
    }

    output::line("run `dujiang up`; each unit serves once all of its replicas have reported")
}

fn recover(args: &RecoverArgs, format: Format, context: &Context) -> Result<(), Failure> {
    let data = DataDir::open(context.data())?;
    let now = Timestamp::now();
    let operator = context.block_on(store::authenticate(&context.operator()?, &data))?;
    if let Some(id) = &args.approve {
        return replace(
            recovery::approve(&data, id, &operator, now),
            format,
            context,
        );
    }

    let (Some(from), Some(reason)) = (&args.from, args.reason.clone()) else {
        return Err(Failure::usage(
            "--request requires --from DC and --reason TEXT",
        ));
    };

    let status = |path| {
        context
            .call(context.local_client().ok()?.get::<Status>(path))
            .ok()
    };
    if let Some(Status { leader, .. }) =
        status("/v1/status").filter(|status| !status.leader.is_empty())
    {
        return Err(Failure::rejected(format!(
            "the control plane is healthy and needs no recovery; its leader is {leader}"
        )));
    }

    let params = RecoverStore {
        from: from.clone(),
        reason,
    };
    let last_status = status("/v1/status?last=true");
    let request = recovery::request(&data, &params, &operator, last_status.as_ref(), now)?;
    if format == Format::Json {
        return output::json(&request);
    }

    for (unit, lag) in request
        .lag
        .iter()
        .filter_map(|(unit, replicas)| Some((unit, *replicas.get(from)?)))
    {
        output::line(format_args!(
            "last known replication lag of {unit} in {from}: {}",
            format::lag(lag)
        ))?;
    }

    output::line(format_args!(
        "another operator must approve it: dujiang store recover --approve {}",
        request.id
    ))
}
