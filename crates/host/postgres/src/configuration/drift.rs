//! Protected PostgreSQL parameters, and the log of detected overrides.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::protocol::report::Drift;
use dujiang_api::unit::UnverifiedInterval;
use dujiang_types::{DcId, Epoch, UnitId};
use jiff::Timestamp;

use super::commit_module::PIN_SYNC_SET;

/// The name of the PostgreSQL parameter that sets which standbys must confirm a commit, that is the sync set.
pub(crate) const SYNC_NAMES: &str = "synchronous_standby_names";
/// The name under which changes to the objects in schema `dujiang` are reported.
pub(crate) const FENCE: &str = "fence";

/// Protected parameters that are constant while PostgreSQL runs. They are passed on the postmaster's command line,
/// which outranks every configuration file and `ALTER SYSTEM` (PostgreSQL manual, "Setting Parameters").
pub(crate) const PINNED: &[&str] = &[
    "data_sync_retry",
    "default_transaction_read_only",
    "fsync",
    "full_page_writes",
    "hba_file",
    "hot_standby",
    "ignore_checksum_failure",
    "max_prepared_transactions",
    "max_slot_wal_keep_size",
    "restart_after_crash",
    "restore_command",
    "session_replication_role",
    "ssl",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_key_file",
    "ssl_min_protocol_version",
    "synchronous_commit",
    "track_commit_timestamp",
    "wal_keep_size",
    "wal_level",
    "wal_receiver_status_interval",
    "wal_receiver_timeout",
    "wal_sender_timeout",
    "wal_sync_method",
    "zero_damaged_pages",
];

/// Protected names that cannot be pinned: the agent changes them by reload, only some PostgreSQL versions have them,
/// or they are directives that read other files.
const UNPINNED: &[&str] = &[
    SYNC_NAMES,
    PIN_SYNC_SET,
    "primary_conninfo",
    "primary_slot_name",
    "recovery_target_timeline",
    "promote_trigger_file",
    "include",
    "include_dir",
    "include_if_exists",
];

/// The protected parameter that a configuration line or a `name=value` pair sets, if any.
pub(crate) fn protected(line: &str) -> Option<&'static str> {
    let name = line
        .trim_start()
        .split(|character: char| {
            !character.is_ascii_alphanumeric() && character != '_' && character != '.'
        })
        .next()?;
    PINNED
        .iter()
        .chain(UNPINNED)
        .copied()
        .find(|parameter| parameter.eq_ignore_ascii_case(name))
}

/// The protected parameters whose lines differ between two versions of a file.
pub(crate) fn changed(expected: &str, actual: &str) -> BTreeSet<&'static str> {
    let expected: BTreeSet<_> = expected.lines().collect();
    let actual: BTreeSet<_> = actual.lines().collect();
    expected
        .symmetric_difference(&actual)
        .filter_map(|line| protected(line))
        .collect()
}

/// The overrides detected on one replica since the agent started.
#[derive(Debug)]
pub(crate) struct DriftLog {
    unit: UnitId,
    dc: DcId,
    pub(crate) entries: BTreeMap<String, Drift>,
    /// The epoch under which this replica currently admits clients as the primary; `None` if it admits none.
    pub(crate) serving: Option<Epoch>,
    /// When the last complete check of the replica's configuration began; `None` before the first check. If an override
    /// is found later, commits count as unverified from this time on.
    pub(crate) checked_at: Option<Timestamp>,
    /// True if PostgreSQL must reload its files to complete a repair.
    pub(crate) needs_reload: bool,
    /// Whether the last observation found a transaction of the read-only role. The configuration check then runs early,
    /// because it may have to terminate that transaction.
    pub(crate) has_readers: bool,
    pub(crate) unverified: Option<UnverifiedInterval>,
    /// The number of detected overrides that could affect commits. A confirmation of the sync set compares this
    /// counter, so that it cannot clear `unverified` after a later override.
    pub(crate) generation: u64,
}

impl DriftLog {
    pub(crate) fn new(unit: UnitId, dc: DcId, serving: Option<Epoch>) -> Self {
        let entries = BTreeMap::new();
        Self {
            unit,
            dc,
            entries,
            serving,
            checked_at: None,
            needs_reload: false,
            has_readers: false,
            unverified: None,
            generation: 0,
        }
    }

    /// Logs and counts one detected override of `setting`. If the override could have affected a serving primary's
    /// commits, also marks those commits as unverified. The value is not recorded, because `primary_conninfo` may
    /// contain a password.
    pub(crate) fn record(&mut self, setting: &str, source: &str) {
        tracing::warn!(unit = %self.unit, setting, source, "configuration drift detected");
        let count = self.entries.get(setting).map_or(0, |drift| drift.count) + 1;
        let drift = Drift {
            setting: setting.to_owned(),
            source: source.to_owned(),
            at: Timestamp::now(),
            count,
        };
        self.entries.insert(setting.to_owned(), drift);

        let affects_commits =
            [SYNC_NAMES, PIN_SYNC_SET, FENCE].contains(&setting) || setting.starts_with("include");
        if affects_commits && let Some(epoch) = self.serving {
            self.generation += 1;
            self.unverified.get_or_insert(UnverifiedInterval {
                dc: self.dc.clone(),
                epoch,
                since: self.checked_at,
                until: None,
                acknowledged_by: None,
                reason: format!("{setting} was overridden"),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_protected_parameters() {
        for line in ["fsync = 'off'", "\t FSync off", "fsync=off", "fsync'off'"] {
            assert_eq!(protected(line), Some("fsync"), "{line}");
        }

        for line in [
            "",
            "# fsync = off",
            "fsync.note = 1",
            "work_mem = '1MB'",
            "同步",
        ] {
            assert_eq!(protected(line), None, "{line}");
        }

        assert_eq!(
            changed("fsync = on\nssl = on", "ssl = on\ninclude 'x'"),
            ["fsync", "include"].into()
        );
    }
}
