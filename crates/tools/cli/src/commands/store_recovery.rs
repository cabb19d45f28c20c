//! `dujiang store restore`, `recover` and `resume`, which run on a control host because the control plane is down.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::status::Status;
use dujiang_client::Client;
use dujiang_commands::context::Context;
use dujiang_commands::format;
use dujiang_commands::operations::{self, FollowOptions};
use dujiang_commands::output::{self, Format};
use dujiang_commands::progress::{Progress, confirm};
use dujiang_install::store::{self, ControlHost, RestoreOptions, recovery};
use dujiang_local::DataDir;
use dujiang_local::data_dir::{is_local_platform, key_dir};
use dujiang_pki::{KeyStore, SealingKey};
use dujiang_service::retry::Retry;
use dujiang_store::backup::{BACKUP_BYTES_MAX, Header};
use dujiang_store_backup::StoreBackup;
use dujiang_types::validation::join;
use dujiang_types::{Failure, HostId, UnitId};

const CONTROL_TIMEOUT: Duration = Duration::from_secs(60);
const UNITS_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Replace the control store with a backup, on any control host
///
/// Every member of the store must be stopped. When they start, they discard their data and copy the restored store.
/// Databases are not changed: each unit waits for all of its replicas, and elects the one that has every acknowledged
/// commit. Resource changes since the backup are lost: apply newer units again, and pass deleted ones to --exclude-unit.
///
/// Accounts keep their latest state on this host. An etcd member may have missed a change, so all accounts are then
/// locked until they are enabled and reset.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang store restore province.store
  dujiang store restore province.store --recovery-key recovery-key --host guiyang-1a")]
pub(super) struct RestoreArgs {
    /// The backup file of the control store
    file: PathBuf,
    /// A unit that was deleted after the backup; can be repeated
    #[arg(long, value_name = "UNIT")]
    exclude_unit: Vec<UnitId>,
    /// A member that does not answer because it has no power; can be repeated
    #[arg(long, value_name = "IP")]
    powered_off: Vec<IpAddr>,
    /// Do not lock the accounts, because this host was a healthy member at the last change of an account
    #[arg(long, conflicts_with = "host")]
    keep_accounts: bool,
    /// The key that opens the backup [default: this host's key]
    #[arg(long, value_name = "FILE")]
    recovery_key: Option<PathBuf>,
    /// After the loss of all control hosts, install this host from the backup in an empty data directory
    #[arg(long, requires = "recovery_key")]
    host: Option<HostId>,
    /// Accept a backup whose keys a removed control host had
    #[arg(long)]
    allow_exposed_keys: bool,
    /// Skip the confirmation
    #[arg(long)]
    yes: bool,
}

/// Recover the platform on a surviving control host, after the store has lost its quorum
///
/// One operator requests it and another approves it, each with their own certificate. The approval makes this host's etcd
/// member a new store, promotes the surviving replicas, and lets them commit without a standby where none is left.
/// Commits that only the unreachable hosts hold are lost. Make sure first that those hosts are DOWN, and not only cut off.
/// When they return, they are fenced and join again by themselves.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  dujiang store recover --reason earthquake --request --identity li.pem
  dujiang store recover --approve recover-store-0192f3a1 --confirm-fenced --identity wang.pem")]
pub(super) struct RecoverArgs {
    /// The reason, which is recorded in the operation
    #[arg(long, value_name = "TEXT", required_unless_present = "approve")]
    reason: Option<String>,
    /// Submit the request; another operator must approve it within 24 hours
    #[arg(long, required_unless_present = "approve")]
    request: bool,
    /// Approve and execute another operator's request
    #[arg(long, value_name = "REQUEST", conflicts_with_all = ["reason", "request"])]
    approve: Option<String>,
    /// Confirm that the unreachable hosts are powered off, or disconnected from all clients; required with --approve
    #[arg(long, requires = "approve")]
    confirm_fenced: bool,
}

/// Start a fenced store although a control host is missing, on any other control host
///
/// After an outage, etcd waits for all control hosts, because the platform may have been recovered on one of them. Use
/// this command only if you know that no such recovery happened. Otherwise two platforms serve the same data.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang store resume")]
pub(super) struct ResumeArgs {
    /// Skip the confirmation
    #[arg(long)]
    yes: bool,
}

pub(super) fn restore(
    args: &RestoreArgs,
    format: Format,
    context: &Context,
) -> Result<(), Failure> {
    let path = key_dir(context.data());
    let backup = read_backup(args, &path)?;
    if let Ok(keys) = KeyStore::open(&path) {
        check_origin(&backup, &keys, args.allow_exposed_keys)?;
    }

    let Header {
        platform,
        taken_at,
        revision,
        ..
    } = &backup.records.header;
    if !args.yes {
        confirm(&format!(
            "Restore the control store of {platform} to {taken_at:.0} (revision {revision})? \
             Later resource changes are lost, and accounts may be locked; databases are not changed."
        ))?;
    }

    if let Some(name) = &args.host {
        store::reinstall(&path, name, &backup.records, &backup.keys)?;
    }

    let data = DataDir::open(&path)?;
    let options = RestoreOptions {
        excluded_units: args.exclude_unit.iter().cloned().collect(),
        powered_off: args.powered_off.iter().copied().collect(),
        has_every_change: args.keep_accounts,
    };
    let result = context.block_on(Box::pin(store::restore(&data, &backup.records, &options)))?;
    if format == Format::Json {
        return output::json(&result);
    }

    output::line(format_args!(
        "restored {} records; the old store is kept beside the new one",
        result.entries
    ))?;
    if !result.locked_accounts.is_empty() {
        output::line(format_args!(
            "these accounts are locked, because their access may have ended since {taken_at:.0}: {}",
            join(&result.locked_accounts)
        ))?;
        output::line(
            "after the start, issue certificates with `dujiang operator create`, and run `dujiang user enable` and \
             `dujiang user reset` for each person who is still there",
        )?;
    }
    if !result.omitted_grants.is_empty() {
        output::line(format_args!(
            "these were deleted or changed since {taken_at:.0}, and are left out; apply those that are still wanted: {}",
            join(&result.omitted_grants)
        ))?;
    }
    if !result.unchecked_secrets.is_empty() {
        output::line(format_args!(
            "these have their values of {taken_at:.0}, because no later value could be read; set again each value that was replaced since: {}",
            join(&result.unchecked_secrets)
        ))?;
    }
    output::line(if result.keeps_audit_log {
        "the audit log has the entries that this host had received; other entries, later operations and evidence are listed only if they were archived"
    } else {
        "the old store has no usable audit log: later entries, operations and evidence are listed only if they were archived"
    })?;
    output::line(if is_local_platform(context.data()) {
        "next: dujiang up"
    } else {
        "next, on this host and then on the other members: systemctl enable --now dujiang"
    })
}

fn read_backup(args: &RestoreArgs, data: &Path) -> Result<StoreBackup, Failure> {
    let file = &args.file;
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

    let hint = "pass --recovery-key FILE, or use another backup";
    let bytes = std::fs::read(file).map_err(Failure::file("read", file))?;
    let opened = if let Some(key) = &args.recovery_key {
        StoreBackup::open(
            &bytes,
            &SealingKey::read(key)
                .map_err(|error| Failure::because("invalid recovery key", &error))?,
        )
    } else {
        let keys = KeyStore::open(data)
            .map_err(|error| Failure::because("this is not a control host", &error).hint(hint))?;
        StoreBackup::open(&bytes, &keys.host_key().sealing_key())
    };

    opened.map_err(|error| {
        Failure::usage(format!("cannot restore {}: {error}", file.display())).hint(hint)
    })
}

fn check_origin(
    backup: &StoreBackup,
    keys: &KeyStore,
    allows_exposed: bool,
) -> Result<(), Failure> {
    let keys = keys.current();
    let version = backup.proof_of_origin(&keys).ok_or_else(|| {
        Failure::usage("the backup does not have this platform's keys")
            .hint("it is forged, or of another platform; use another backup")
    })?;

    if version.exposed && !allows_exposed {
        return Err(Failure::usage(
            "a removed control host had this backup's keys, and could have forged it",
        )
        .hint(
            "if the file was stored before that host left your custody, pass --allow-exposed-keys",
        ));
    }
    Ok(())
}

/// Opens the data directory of the control host on this machine, and authenticates the operator by the operator's
/// certificate. Returns the host and the operator's name, for the commands that must work while the control plane is
/// down.
async fn open(context: &Context) -> Result<(ControlHost, String), Failure> {
    let data = DataDir::open(&key_dir(context.data()))?;
    let host = ControlHost::open(&data)?;
    let operator = Box::pin(store::authenticate(&context.operator()?, &data)).await?;

    Ok((host, operator))
}

pub(super) fn resume(args: &ResumeArgs, format: Format, context: &Context) -> Result<(), Failure> {
    if !args.yes {
        confirm(
            "Are you sure that nobody has recovered or restored the store on a missing control host?",
        )?;
    }

    context.block_on(Box::pin(async {
        let (host, operator) = open(context).await?;
        host.resume(&operator).await
    }))?;

    match format {
        Format::Json => output::json(&serde_json::json!({"resumed": true})),
        Format::Table => output::line("the control store has a quorum again"),
    }
}

pub(super) fn recover(
    args: &RecoverArgs,
    format: Format,
    context: &Context,
) -> Result<(), Failure> {
    if args.approve.is_some() && !args.confirm_fenced {
        return Err(Failure::rejected(
            "if the unreachable hosts are only cut off, they still serve, and each unit would get a second primary",
        )
        .hint("have them powered off or disconnected from all clients, then pass --confirm-fenced"));
    }

    context.block_on(Box::pin(async {
        let (host, operator) = open(context).await?;
        let own = host.config.spec.control_address().to_string();
        let client = Client::new(&[own], &context.operator()?)?;

        if let Some(id) = &args.approve {
            return Box::pin(approve(&host, &client, id, &operator, format)).await;
        }

        let progress = Progress::new();
        progress.update("checking that the quorum is lost");
        let last_status: Option<Status> = client.get("/v1/status?last=true").await.ok();
        let reason = args.reason.as_deref().unwrap_or_default();
        let request = Box::pin(recovery::request(
            &host,
            reason,
            &operator,
            last_status.as_ref(),
        ))
        .await?;

        progress.clear();
        print_request(&host, &request, format)
    }))
}

fn print_request(
    host: &ControlHost,
    request: &recovery::Request,
    format: Format,
) -> Result<(), Failure> {
    if format == Format::Json {
        return output::json(request);
    }

    if !request.lost.is_empty() {
        output::line(format_args!(
            "commits that only these hosts hold will be lost: {}",
            join(&request.lost)
        ))?;
    }

    let dc = &host.config.spec.dc;
    if request.lag.is_empty() {
        output::line("the last replication lag is unknown")?;
    }
    for (unit, replicas) in &request.lag {
        let since = request.at_risk_since.get(unit).copied();
        let unit = request
            .paths
            .get(unit)
            .map_or(unit.as_str(), String::as_str);
        let lag = replicas
            .get(dc)
            .map_or_else(|| "unknown".to_owned(), |lag| format::lag(*lag));
        output::line(format_args!(
            "last known replication lag of {unit} in {dc}: {lag}"
        ))?;
        output::line(format_args!(
            "if its primary is lost, {unit} may lose {}",
            dujiang_commands::verdicts::loss_since(since)
        ))?;
    }

    output::line(format_args!(
        "once the unreachable hosts are powered off or disconnected from all clients, another operator must approve it on this host: \
         dujiang store recover --confirm-fenced --approve {}",
        request.id
    ))
}

async fn approve(
    host: &ControlHost,
    client: &Client,
    id: &str,
    operator: &str,
    format: Format,
) -> Result<(), Failure> {
    let progress = Progress::new();
    progress.update("replacing the control store");
    let (replacement, name) = Box::pin(recovery::approve(host, id, operator)).await?;

    progress.update("starting the control plane");
    host.wait_until_voting(replacement.generation).await?;

    let retry = Retry::every(POLL_INTERVAL).within(CONTROL_TIMEOUT);
    let operation = retry.run(|| client.operation(&name), |_| true).await;
    let operation = operation.map_err(|error| {
        Failure::from(error).hint(format!(
            "the store is recovered; continue with `dujiang operation watch {name}`"
        ))
    })?;

    progress.clear();
    let options = FollowOptions {
        timeout: UNITS_TIMEOUT,
        output: format,
    };
    operations::follow(client, operation, &options).await
}
