//! Keeps a restore of the control store from giving anybody's access back.
//!
//! For example, the backup is from 08:00, li is disabled at 08:30, and the backup is restored at 09:00. The backup alone
//! would let li sign in again. Accounts and revocations are therefore handled in two steps:
//!
//! 1. They are taken from the store that the restore replaces, if that store is readable and continues the backup.
//! 2. Unless that store is known to have every change, each account is locked: disabled, and without a password. Every
//!    earlier credential is void, and root on a control host issues the certificates with which the accounts are reviewed.
//!
//! Subscriptions and flow rules give access too. One that has been deleted or changed since the backup is left out.

use std::collections::BTreeMap;

use dujiang_access::member;
use dujiang_api::Kind as _;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::traffic::publication::SubscriptionSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::accounts::FACTORS_PREFIX;
use dujiang_control_core::accounts::persons::{DELETED_PREFIX, DeletionScan};
use dujiang_control_core::accounts::users::{self, User};
use dujiang_control_core::cache::{
    DATABASE_CERTIFICATES_PREFIX, DELETION_SCAN_KEY, REVOKED_HOST_KEYS, REVOKED_HOSTS,
};
use dujiang_iaas::kinds::{FlowRuleSpec, TenantSpec};
use dujiang_store::backup::BackupEntry;
use dujiang_types::{Revision, tolerant};
use jiff::Timestamp;
use serde_json::{Value, json};
use uuid::Uuid;

/// The records that end an access. A restore keeps these records from both stores.
const REVOCATIONS: [&str; 5] = [
    DATABASE_CERTIFICATES_PREFIX,
    DELETED_PREFIX,
    DELETION_SCAN_KEY,
    REVOKED_HOST_KEYS,
    REVOKED_HOSTS,
];

/// The plural of a kind, and some fields of its spec.
type Fields = (&'static str, &'static [&'static str]);

/// The fields that decide who can sign in, and what a role permits.
const SIGN_IN_RULES: [Fields; 2] = [
    (SettingsSpec::PLURAL, &["oidc", "policies", "security"]),
    (TenantSpec::PLURAL, &["oidc"]),
];
/// The kinds that permit a program to call another, and the fields that say who may call what.
const GRANTS: [Fields; 2] = [
    (
        SubscriptionSpec::PLURAL,
        &["api", "application", "key_sha256"],
    ),
    (FlowRuleSpec::PLURAL, &["from", "to", "protocol", "ports"]),
];

/// The access that the backup has, and that the restored store withholds.
#[derive(Debug, Default)]
pub(super) struct Withheld {
    /// The accounts that were enabled, and are locked now.
    pub(super) accounts: Vec<String>,
    /// The store keys of the subscriptions and flow rules that are left out.
    pub(super) grants: Vec<String>,
}

pub(super) type Records = BTreeMap<String, BackupEntry>;

pub(super) fn by_key(entries: Vec<BackupEntry>) -> Records {
    entries
        .into_iter()
        .map(|entry| (entry.key.clone(), entry))
        .collect()
}

/// Replaces the accounts and revocations in the backup's `records` by their latest known state, and locks the accounts whose
/// state is uncertain.
///
/// `latest` is the replaced store, and is empty if that store is lost. An etcd member may have missed the last changes.
pub(super) fn carry_access(
    records: &mut Records,
    latest: &Records,
    has_every_change: bool,
    now: Timestamp,
) -> Withheld {
    // The backup's settings would lift a later `forbid` policy, or trust a former identity provider.
    let has_other_rules = records.iter().any(|(key, entry)| {
        let later = latest.get(key);
        later.is_some_and(|later| differs(&SIGN_IN_RULES, entry, later))
    });
    let is_certain = has_every_change && !has_other_rules;

    let mut withheld = Withheld::default();
    if !latest.is_empty() {
        carry_records(records, latest);

        let has_ended = |key: &String, entry: &mut BackupEntry| match latest.get(key) {
            Some(later) => differs(&GRANTS, entry, later),
            None => fields_of(&GRANTS, key).is_some(),
        };
        let ended = records.extract_if(.., has_ended);
        withheld.grants = ended.map(|(key, _)| key).collect();
    }

    for (key, entry) in &mut *records {
        if let Some(name) = key.strip_prefix(users::PREFIX)
            && (!is_certain || latest.get(key) != Some(&*entry))
            && lock(entry, now)
        {
            withheld.accounts.push(name.to_owned());
        }
    }
    if !is_certain {
        void_break_glass_certificates(records, now);
    }

    withheld
}

pub(super) fn json_of(entry: &BackupEntry) -> Value {
    serde_json::from_str(&entry.value).unwrap_or_default()
}

fn fields_of(kinds: &[Fields], key: &str) -> Option<&'static [&'static str]> {
    let (plural, _) = key.split_once('/')?;
    let kind = kinds.iter().find(|(other, _)| *other == plural);
    kind.map(|(_, fields)| *fields)
}

/// Whether two versions of a record differ in one of the fields of `kinds`. A damaged record has no fields.
fn differs(kinds: &[Fields], earlier: &BackupEntry, later: &BackupEntry) -> bool {
    fields_of(kinds, &earlier.key).is_some_and(|fields| {
        let [earlier, later] = [earlier, later].map(json_of);
        let is_changed = |field: &&str| earlier["spec"][*field] != later["spec"][*field];
        fields.iter().any(is_changed)
    })
}

fn carry_records(records: &mut Records, latest: &Records) {
    // An account that is missing without a deletion was lost, and stays, so that it can be reviewed. The deletion of a
    // tenant's member leaves no record.
    records.retain(|key, _| match key.strip_prefix(users::PREFIX) {
        Some(name) => {
            let is_deleted = member::tenant_of(name).is_some()
                || latest.contains_key(&format!("{DELETED_PREFIX}{name}"));
            latest.contains_key(key) || !is_deleted
        }
        None => !key.starts_with(FACTORS_PREFIX),
    });

    for (key, entry) in latest {
        let is_carried = if key.starts_with(users::PREFIX) {
            tolerant::from_str::<User>(&entry.value).is_ok()
        } else {
            key.starts_with(FACTORS_PREFIX) || REVOCATIONS.iter().any(|kind| key.starts_with(kind))
        };

        if is_carried {
            records.insert(key.clone(), entry.clone());
        } else if key.starts_with(&UnitSpec::key(""))
            && let Some(unit) = records.get_mut(key)
        {
            carry_password_rotations(unit, entry);
        }
    }
}

/// A unit's passwords are derived from a counter, so the backup's counter would bring replaced passwords back.
fn carry_password_rotations(unit: &mut BackupEntry, latest: &BackupEntry) {
    const FIELD: &str = "password_generation";

    let mut record = json_of(unit);
    let rotations = json_of(latest)["status"][FIELD].as_u64();
    if rotations > record["status"][FIELD].as_u64()
        && let Some(Value::Object(status)) = record.get_mut("status")
    {
        status.insert(FIELD.to_owned(), json!(rotations));
        unit.value = record.to_string();
    }
}

/// Disables an account, removes its password and ends its credentials. Returns whether the account was enabled. A damaged
/// record admits nobody, and stays as it is.
fn lock(account: &mut BackupEntry, now: Timestamp) -> bool {
    let Ok(user) = tolerant::from_str::<User>(&account.value) else {
        return false;
    };

    // Untyped, so that the fields of a later version are kept.
    let mut record = json_of(account);
    record["disabled"] = json!(true);
    record["password"] = json!("");
    record["generation"] = json!(Uuid::new_v4());
    record["revoked_at"] = json!(now);
    account.value = record.to_string();

    !user.disabled
}

/// Records a gap until `now`. The certificate of an account that the restored store does not know would otherwise pass as
/// a break-glass certificate, which has every role.
fn void_break_glass_certificates(records: &mut Records, now: Timestamp) {
    let stored = records.get(DELETION_SCAN_KEY);
    let stored = stored.and_then(|entry| tolerant::from_str(&entry.value).ok());
    let scan = DeletionScan {
        // Certificates have whole seconds, and a certificate that is issued right after the restore must work.
        unknown_until: Timestamp::from_second(now.as_second()).ok(),
        saved_at: now,
        ..stored.unwrap_or_default()
    };

    let entry = BackupEntry {
        key: DELETION_SCAN_KEY.to_owned(),
        revision: Revision(0),
        value: json!(scan).to_string(),
    };
    records.insert(entry.key.clone(), entry);
}
