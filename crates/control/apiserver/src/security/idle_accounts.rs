//! Disables the accounts that nobody has used for longer than `security.idle_account_days`.
//!
//! Any accepted request counts as use, whether it carries a session, a token or an operator certificate. Use is recorded
//! only while the setting is on. When the setting is turned on, every account therefore starts with the full period.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_access::audit::AuthMethod;
use dujiang_api::operation::UserChange;
use dujiang_api::settings::SettingsSpec;
use dujiang_control_core::accounts::users::{self, User};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiResult, chain};
use dujiang_control_core::{Cluster, UnfencedStore, codec};
use dujiang_service::lock;
use dujiang_store::{Store, Txn};
use jiff::{SignedDuration, Timestamp};

use crate::audit::{self, AuditContext};
use crate::user_changes::{access_of, plan};

/// The key prefix of the time at which each account was last used.
pub(crate) const PREFIX: &str = "user-activity/";
/// The name under which the audit log records that an idle account was disabled. No user can have this name.
const AUDIT_USER: &str = "system:idle-accounts";
/// How often the use of one account is written to the store, and how often the accounts are examined.
const INTERVAL: Duration = Duration::from_secs(60 * 60);

/// When this server last recorded the use of each account. Entries older than [`INTERVAL`] are dropped.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecordedUse(Arc<Mutex<BTreeMap<String, Timestamp>>>);

/// Records that the caller's account is in use. A failure is only logged, and the next request tries again.
pub(crate) async fn record_use(cluster: &Cluster, caller: &Caller) {
    let cache = cluster.unguarded_snapshot();
    let name = &caller.name;
    if cache.settings().security.idle_account_max().is_none()
        || cache.record(&users::key(name)).is_none()
    {
        return;
    }

    let now = cluster.now();
    let recorded = &cluster.extension::<RecordedUse>().0;
    let is_recent = |at: &Timestamp| now < *at + INTERVAL;
    if lock(recorded).get(name).is_some_and(is_recent) {
        return;
    }

    let write = async {
        let txn = Txn::new().put(format!("{PREFIX}{name}"), codec::encode(&now)?);
        cluster.extension::<UnfencedStore>().0.transact(txn).await
    };
    match write.await {
        Ok(_) => {
            let mut recorded = lock(recorded);
            recorded.retain(|_, at| is_recent(at));
            recorded.insert(name.clone(), now);
        }
        Err(error) => tracing::warn!(error = chain(&error), "cannot record the use of an account"),
    }
}

/// An account, and how long it has been unused.
pub(super) struct AccountUse {
    pub(super) name: String,
    pub(super) user: User,
    /// `None` if no use has been recorded yet.
    pub(super) idle: Option<SignedDuration>,
}

/// Reads all accounts with their last use. Creating an account, enabling it and resetting it count as use.
pub(super) async fn accounts(store: &dyn Store, now: Timestamp) -> ApiResult<Vec<AccountUse>> {
    let mut used_at = BTreeMap::new();
    for entry in store.list(PREFIX).await?.entries {
        // A damaged record counts as missing, and is replaced.
        if let Ok(stored) = codec::decode::<Timestamp>(&entry) {
            used_at.insert(entry.key[PREFIX.len()..].to_owned(), stored.value);
        }
    }

    let mut accounts = Vec::new();
    for entry in &store.list(users::PREFIX).await?.entries {
        let name = entry.key[users::PREFIX.len()..].to_owned();
        let user = codec::decode::<User>(entry)?.value;
        let changed_at = user.revoked_at.unwrap_or_default().max(user.created_at);
        let idle = used_at
            .get(&name)
            .map(|at| now.duration_since(changed_at.max(*at)));
        accounts.push(AccountUse { name, user, idle });
    }

    Ok(accounts)
}

/// The controller that disables idle accounts.
pub(crate) struct IdleAccounts;

impl Controller for IdleAccounts {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() || event.changed::<SettingsSpec>().is_some() {
            queue.add("accounts");
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let limit = cache.settings().security.idle_account_max();

        for entry in cluster.store().list(PREFIX).await?.entries {
            let has_account = cache.record(&users::key(&entry.key[PREFIX.len()..]));
            if limit.is_none() || has_account.is_none() {
                cluster.commit(Txn::new().delete(entry.key)).await?;
            }
        }

        let Some(limit) = limit else {
            return Ok(Action::Done);
        };

        let now = cluster.now();
        for AccountUse { name, user, idle } in accounts(&**cluster.store(), now).await? {
            match idle {
                None => {
                    let txn = Txn::new().put(format!("{PREFIX}{name}"), codec::encode(&now)?);
                    cluster.commit(txn).await?;
                }
                Some(idle) if idle > limit && !user.disabled => {
                    disable(cluster, &name, user).await?;
                }
                Some(_) => {}
            }
        }

        Ok(Action::RequeueAfter(INTERVAL))
    }
}

async fn disable(cluster: &Cluster, name: &str, user: User) -> ApiResult<()> {
    let was = access_of(&user);
    let change = UserChange::Set {
        new: false,
        display: user.display,
        roles: was.roles.clone(),
        disabled: true,
        service: user.service,
        provider_name: None,
        was: Some(was),
    };
    let planned = plan(cluster, name, &change, None).await?;

    let event = audit::event(
        AUDIT_USER,
        AuthMethod::Certificate,
        Ipv4Addr::UNSPECIFIED.into(),
        dujiang_access::Action::UsersWrite,
        &users::key(name),
    );
    let (result, _) = AuditContext::scope(event, Box::pin(cluster.commit(planned.txn))).await;
    result?;

    tracing::warn!(user = name, "disabled an idle account");
    Ok(())
}
