//! Restores the control store from a backup, while the control plane is stopped.
//!
//! A member that still runs would keep serving the old store, and an interrupted restore must not leave a partial
//! store. The steps are:
//!
//! 1. Check that the backup belongs to this platform, and that every member of the store is stopped.
//! 2. Convert the backup's records to a new store generation. If the old store is readable, carry its audit log, its
//!    accounts and its secrets over. Lock the accounts unless the old store is known to have every change.
//! 3. Write the new store beside the old store.
//! 4. Switch to the new store with one rename. The old store is untouched until then, so an interrupted restore has
//!    either its whole effect or none.
//!
//! For example, an operator stops all members at 09:00, and restores the backup of 08:00 on the control host of
//! chengdu-1. Resource changes after 08:00 are lost, but the database of unit-1 is unchanged. When the members in
//! chengdu-2 and guiyang-1 start, they copy the restored store.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use bytes::Bytes;
use dujiang_api::Kind as _;
use dujiang_api::host::{HostSpec, control_urls};
use dujiang_api::operation::{OperationSpec, RestoreStore};
use dujiang_api::status::Restored;
use dujiang_control_core::audit::carry_audit_log;
use dujiang_failover::restore::RestorePlan;
use dujiang_local::data_dir::{DataDir, REDB_FILE, is_installed_host, is_local_platform};
use dujiang_local::os_user::current_user;
use dujiang_pki::KeyStore;
use dujiang_service::{control_servers, files};
use dujiang_store::backup::Snapshot;
use dujiang_store::{Backup, RedbStore, Store as _};
use dujiang_types::{Failure, HostId, Revision, Secret, UnitId};
use jiff::Timestamp;
use serde_json::Value;

use super::access::{by_key, carry_access};
use super::control_host::{ControlHost, is_listening};
use super::records::{self, Replacement};
use super::secrets::carry_secrets;
use crate::host::HostConfig;
use crate::processes;

/// Facts that the operator supplies for a restore of the control store, because the backup cannot contain them.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// The units that were deleted after the backup was taken, and that the restored control store must leave out.
    pub excluded_units: BTreeSet<UnitId>,
    /// The addresses of the etcd members that the operator declares to be powered off. The restore counts them as
    /// stopped although they do not answer.
    pub powered_off: BTreeSet<IpAddr>,
    /// Whether the operator declares that this host's etcd member has received every change of access.
    pub has_every_change: bool,
}

/// Installs the backup's control host `name` in the empty directory `path`, with the backup's root `keys`. This
/// prepares a [`restore`] after the loss of all control hosts.
pub fn reinstall(
    path: &Path,
    name: &HostId,
    backup: &Backup,
    keys: &Secret,
) -> Result<(), Failure> {
    let hosts = records::hosts(&backup.entries)?;
    let spec = hosts.get(name).filter(|host| host.control);
    let spec =
        spec.ok_or_else(|| Failure::usage(format!("{name} is not a control host in the backup")))?;
    if is_installed_host(path) || is_local_platform(path) {
        return Err(
            Failure::usage(format!("{} is already installed", path.display())).hint("omit --host"),
        );
    }

    let data = DataDir::create(path)?;
    let keys = KeyStore::import(data.path(), keys)
        .map_err(|error| Failure::because("cannot install the root keys", &error))?;
    let servers = control_urls(hosts.values(), &spec.dc);
    control_servers::save(data.path(), &servers).map_err(Failure::file("write to", path))?;

    let config = HostConfig {
        platform: keys.current().platform.clone(),
        name: name.clone(),
        spec: spec.clone(),
    };
    config.save(&data)
}

/// Replaces the control store in `data` with the content of `backup`, and returns a summary of the new store. `data`
/// must hold the platform's root keys. Fails if the backup is of another platform, or unless every member of the store
/// is known to be stopped.
pub async fn restore(
    data: &DataDir,
    backup: &Backup,
    options: &RestoreOptions,
) -> Result<Replacement, Failure> {
    let keys = KeyStore::open(data.path())
        .map_err(|error| Failure::because("cannot load the root keys", &error))?;
    let platform = keys.current().platform.clone();
    let source = &backup.header.platform;
    if source != platform.as_str() {
        return Err(Failure::usage(format!(
            "the backup is of platform {source}, not {platform}"
        )));
    }

    if !is_installed_host(data.path()) {
        let replaced = read_redb(&data.join(REDB_FILE)).await;
        // The embedded store is the only copy, so no change can have passed it by.
        let (entries, replacement) = convert(backup, replaced, true, options)?;
        Box::pin(replace_redb(data, replacement.generation, entries)).await?;
        return Ok(replacement);
    }

    let host = ControlHost::open(data)?;
    let HostConfig { name, spec, .. } = &host.config;
    let hosts = records::hosts(&backup.entries)?;
    if hosts
        .get(name)
        .is_none_or(|stored| !stored.control || stored.address != spec.address)
    {
        return Err(
            Failure::rejected(format!("{name} is not a control host in the backup"))
                .hint("restore it on an older control host, or use a later backup"),
        );
    }

    let mut members = host.record()?.control_hosts;
    members.extend(
        hosts
            .values()
            .filter(|other| other.is_store_member())
            .map(|other| other.address),
    );
    check_stopped(&members, options).await?;

    let replaced = if host.member.has_data() {
        host.read().await.ok()
    } else {
        None
    };
    let (mut entries, replacement) = convert(backup, replaced, options.has_every_change, options)?;
    unpin_host_key(&mut entries, name)
        .map_err(|error| Failure::because("cannot read the host's record", &error))?;
    let staged = host.stage(replacement.generation, &entries).await?;
    host.commit(&staged, replacement.generation)?;
    Ok(replacement)
}

/// Converts a backup into the entries of the new store, and returns them with a summary. `replaced` is the old store,
/// if it is still readable; its audit log, its accounts and its secrets are then carried over if it continues the backup.
fn convert(
    backup: &Backup,
    replaced: Option<Snapshot>,
    has_every_change: bool,
    options: &RestoreOptions,
) -> Result<(Vec<(String, Bytes)>, Replacement), Failure> {
    let mut restored = backup.entries.clone();
    let replaced = replaced.map_or_default(|old| old.entries);
    let keeps_audit_log = carry_audit_log(&mut restored, &replaced);

    let plan = plan(backup, options);
    let latest = by_key(if keeps_audit_log {
        replaced
    } else {
        Vec::new()
    });
    let mut restored = by_key(restored);
    let withheld = carry_access(
        &mut restored,
        &latest,
        keeps_audit_log && has_every_change,
        plan.restored.at,
    );
    let secrets = carry_secrets(&mut restored, &latest);
    let restored: Vec<_> = restored.into_values().collect();

    let (entries, replacement) = records::convert(&restored, &plan)?;
    Ok((
        entries,
        Replacement {
            keeps_audit_log,
            locked_accounts: withheld.accounts,
            omitted_grants: [withheld.grants, secrets.omitted].concat(),
            unchecked_secrets: secrets.unchecked,
            ..replacement
        },
    ))
}

/// Reads all records of the embedded redb store in `file`. Returns `None` if the file is missing, damaged or in use.
async fn read_redb(file: &Path) -> Option<Snapshot> {
    if !file.exists() {
        return None;
    }

    let store = RedbStore::open(file).await.ok()?;
    Snapshot::of(&store.list("").await.ok()?).ok()
}

/// Fails unless every etcd member is known to be stopped: its peer port refuses connections, or the operator has
/// declared it powered off.
///
/// A stopped member is safe, because it asks this host before it starts. A member that runs behind a network partition
/// would keep serving the old store.
async fn check_stopped(
    members: &BTreeSet<IpAddr>,
    options: &RestoreOptions,
) -> Result<(), Failure> {
    for address in members {
        match is_listening(SocketAddr::new(*address, HostSpec::PORT_ETCD_PEER)).await {
            Some(true) => {
                return Err(Failure::rejected(format!("the platform is running: {address} serves the store"))
                    .hint("run `systemctl stop dujiang` on every control host and witness, or `dujiang down`"));
            }
            None if !options.powered_off.contains(address) => {
                return Err(Failure::rejected(format!(
                    "{address} does not answer, and may be serving the store"
                ))
                .hint(format!(
                    "if you are sure that it has no power, pass --powered-off {address}"
                )));
            }
            Some(false) | None => {}
        }
    }

    Ok(())
}

/// Removes the pinned host key from the record of the host `name` in the new store, because the host may have been
/// installed again since the backup. The host's next report pins its current key.
fn unpin_host_key(entries: &mut [(String, Bytes)], name: &HostId) -> serde_json::Result<()> {
    let own = HostSpec::key(name.as_str());
    for (_, value) in entries.iter_mut().filter(|(key, _)| *key == own) {
        // Untyped, so that the fields of a later version are kept.
        let mut record: Value = serde_json::from_slice(value)?;
        if let Some(Value::Object(status)) = record.get_mut("status") {
            status.remove("host_key");
        }
        *value = serde_json::to_vec(&record)?.into();
    }

    Ok(())
}

async fn replace_redb(
    data: &DataDir,
    generation: Revision,
    entries: Vec<(String, Bytes)>,
) -> Result<(), Failure> {
    let lock = data.lock()?.ok();
    if lock.is_none() || !processes::list(data.path(), None).is_empty() {
        return Err(
            Failure::rejected("the platform is running").hint("stop it with `dujiang down` first")
        );
    }

    let file = data.join(REDB_FILE);
    let dir = files::parent(&file);
    let staged = file.with_extension("next");
    files::restrict_dir(dir)
        .and_then(|()| files::remove_file(&staged))
        .map_err(Failure::file("create", &staged))?;
    RedbStore::create_with(&staged, generation, entries)
        .await
        .map_err(Failure::file("create", &staged))?;

    let replaced = file.with_extension(format!("replaced-{}", Timestamp::now().as_microsecond()));
    files::if_exists(fs::hard_link(&file, replaced))
        .and_then(|_| fs::rename(&staged, &file))
        .and_then(|()| files::sync_dir(dir))
        .map_err(Failure::file("replace", &file))
}

fn plan(backup: &Backup, options: &RestoreOptions) -> RestorePlan {
    let at = Timestamp::now();
    let taken_at = backup.header.taken_at;
    let revision = backup.header.revision;

    let spec = OperationSpec::new(&RestoreStore { taken_at, revision }).by(&current_user());
    let name = format!("restore-store-{}", at.as_millisecond());
    let summary = format!("restore of revision {revision}");

    RestorePlan {
        restored: Restored {
            at,
            taken_at,
            revision,
            requested_by: current_user(),
            approved_by: None,
            lag: BTreeMap::new(),
        },
        operation: dujiang_workflow::request(&name, spec, &summary, None, at),
        excluded_units: options.excluded_units.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use dujiang_pki::IssuancePolicy;
    use dujiang_store::backup::BackupEntry;
    use serde_json::json;

    use super::*;

    const PLATFORM: &str = "test";

    fn backup(control_hosts: &[(&str, &str)]) -> Backup {
        let entry = |(name, address): &(&str, &str)| BackupEntry {
            key: HostSpec::key(name),
            revision: Revision(1),
            value: json!({
                "apiVersion": dujiang_api::resource::API_VERSION,
                "kind": HostSpec::KIND,
                "metadata": {"name": name},
                "spec": {"dc": name, "address": address, "control": true},
                "status": {"phase": "active"},
            })
            .to_string(),
        };

        let snapshot = Snapshot {
            revision: Revision(9),
            entries: control_hosts.iter().map(entry).collect(),
        };
        Backup::new(snapshot, PLATFORM, "1", Timestamp::now())
    }

    fn keys() -> Secret {
        let keys = KeyStore::in_memory(&PLATFORM.parse().unwrap(), IssuancePolicy::default());
        keys.unwrap().current().export()
    }

    #[tokio::test]
    async fn restores_on_empty_disk_once_all_members_are_stopped() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("platform");
        let backup = backup(&[("a", "127.0.251.1"), ("b", "127.0.251.2")]);
        let options = RestoreOptions::default();
        reinstall(&path, &"a".parse().unwrap(), &backup, &keys()).unwrap();
        let data = DataDir::open(&path).unwrap();

        let running = TcpListener::bind(("127.0.251.2", HostSpec::PORT_ETCD_PEER)).unwrap();
        let refusal = restore(&data, &backup, &options).await.unwrap_err();
        assert!(
            refusal.message().contains("127.0.251.2 serves"),
            "{refusal}"
        );
        assert!(!ControlHost::open(&data).unwrap().member.has_data());
        drop(running);

        let replacement = restore(&data, &backup, &options).await.unwrap();
        let host = ControlHost::open(&data).unwrap();
        assert_eq!(host.record().unwrap().generation, replacement.generation);

        let content = host.read().await.unwrap();
        assert_eq!(content.entries.len(), replacement.entries);
        assert!(content.revision > replacement.generation);
    }

    /// A store with `audited` entries in its audit log, and with these further records.
    fn store(audited: u64, others: &[(&str, Value)]) -> Snapshot {
        let head = |seq: u64| json!({"seq": seq, "digest": "0".repeat(64)});
        let log = (1..=audited).map(|seq| (dujiang_control_core::audit::key(seq), head(seq)));
        let others = others
            .iter()
            .map(|(key, value)| ((*key).to_owned(), value.clone()));
        let records = log
            .chain([("audit-head".to_owned(), head(audited))])
            .chain(others);

        let entry = |(key, value): (String, Value)| BackupEntry {
            key,
            revision: Revision(1),
            value: value.to_string(),
        };
        Snapshot {
            revision: Revision(9),
            entries: records.map(entry).collect(),
        }
    }

    fn user(role: &str, password: &str, disabled: bool) -> Value {
        json!({"display": "", "roles": [role], "disabled": disabled, "password": password, "must_change": false,
            "generation": "00000000-0000-0000-0000-000000000000", "created_at": "2026-01-01T00:00:00Z"})
    }

    fn settings(policies: &str) -> (&'static str, Value) {
        ("settings/test", json!({"spec": {"policies": policies}}))
    }

    fn subscription(key: &'static str, digest: &str, rate: u32) -> (&'static str, Value) {
        (
            key,
            json!({"spec": {"key_sha256": digest, "requests_per_second": rate}}),
        )
    }

    /// Since the backup, li was disabled, wang got another role and password, and sun and a tenant's member were deleted.
    /// The record of qin was damaged. One subscription got another key, and a flow rule was deleted.
    fn later_store(policies: &str) -> Snapshot {
        store(
            2,
            &[
                settings(policies),
                ("users/li", user("operator", "old", true)),
                ("users/wang", user("auditor", "new", false)),
                ("users/qin", json!("damaged")),
                ("deleted-users/sun", json!({"at": "2026-02-01T00:00:00Z"})),
                ("revoked-hosts/stolen", json!({})),
                ("database-certificates/7", json!({"users": ["li"]})),
                subscription("subscriptions/faster", "a", 20),
                subscription("subscriptions/rekeyed", "b", 10),
            ],
        )
    }

    /// Returns the restored records, and the locked accounts.
    fn restore_accounts(
        replaced: Option<Snapshot>,
        has_every_change: bool,
    ) -> (BTreeMap<String, Value>, Vec<String>) {
        let keys = [
            "users/li",
            "users/wang",
            "users/qin",
            "users/sun",
            "users/zhao@emei",
        ];
        let mut records = keys
            .map(|key| (key, user("operator", "old", false)))
            .to_vec();
        records.extend([
            settings(""),
            ("factors/wang", json!({})),
            ("flowrules/closed", json!({"spec": {"ports": [443]}})),
            subscription("subscriptions/faster", "a", 10),
            subscription("subscriptions/rekeyed", "a", 10),
        ]);
        let backup = Backup::new(store(1, &records), PLATFORM, "1", Timestamp::now());

        let options = RestoreOptions::default();
        let (entries, result) = convert(&backup, replaced, has_every_change, &options).unwrap();
        let decode = |(key, value): (String, Bytes)| (key, serde_json::from_slice(&value).unwrap());
        (
            entries.into_iter().map(decode).collect(),
            result.locked_accounts,
        )
    }

    #[test]
    fn accounts_and_revocations_keep_their_latest_state() {
        let (records, locked) = restore_accounts(Some(later_store("")), true);
        assert_eq!(locked, ["qin"]);
        assert_eq!(records["users/li"], user("operator", "old", true));
        assert_eq!(records["users/wang"], user("auditor", "new", false));

        for gone in [
            "users/sun",
            "users/zhao@emei",
            "factors/wang",
            "flowrules/closed",
            "subscriptions/rekeyed",
        ] {
            assert!(!records.contains_key(gone), "{gone}");
        }
        for kept in [
            "deleted-users/sun",
            "revoked-hosts/stolen",
            "database-certificates/7",
            "subscriptions/faster",
        ] {
            assert!(records.contains_key(kept), "{kept}");
        }
    }

    #[test]
    fn locks_all_accounts_if_a_change_of_access_may_be_missing() {
        let all = ["li", "qin", "sun", "wang", "zhao@emei"];
        for (replaced, has_every_change, expected) in [
            (None, true, &all[..]),
            (Some(store(0, &[])), true, &all[..]),
            (Some(later_store("")), false, &["qin", "wang"]),
            (Some(later_store("forbid")), true, &["qin", "wang"]),
        ] {
            let (records, locked) = restore_accounts(replaced, has_every_change);
            assert_eq!(locked, expected);
            assert!(records["user-deletion-scan"]["unknown_until"].is_string());

            for (key, user) in records.iter().filter(|(key, _)| key.starts_with("users/")) {
                let is_locked = user["disabled"] == true && user["password"] == "";
                assert!(is_locked && user["revoked_at"].is_string(), "{key}");
            }
        }
    }

    #[tokio::test]
    async fn keeps_old_redb_file_whether_or_not_it_fails() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("platform");
        let data = DataDir::create(&path).unwrap();
        KeyStore::import(&path, &keys()).unwrap();
        let options = RestoreOptions::default();

        let file = data.join(REDB_FILE);
        let obstacle = file.with_extension("next");
        fs::create_dir_all(&obstacle).unwrap();
        fs::write(&file, "old").unwrap();
        restore(&data, &backup(&[]), &options).await.unwrap_err();
        assert_eq!(fs::read(&file).unwrap(), b"old");

        fs::remove_dir(&obstacle).unwrap();
        fs::write(&obstacle, "left by an interrupted restore").unwrap();
        restore(&data, &backup(&[]), &options).await.unwrap();

        let mut kept = dujiang_local::data_dir::children(files::parent(&file));
        assert!(kept.any(|other| other != file && fs::read(&other).unwrap() == b"old"));
        assert_ne!(fs::read(&file).unwrap(), b"old");
    }
}
