//! The hash-chained audit log in the store.
//!
//! Handlers do not write entries. Within an [`AuditContext`], the store adds the entry to each transaction,
//! so a change and its entry commit together or not at all.

use std::collections::VecDeque;
use std::future::Future;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};

use async_trait::async_trait;
use dujiang_access::Action;
use dujiang_access::audit::{
    AWAITING, AuditEvent, AuthMethod, CONCERNS, DONE, Entry, Head, difference,
};
use dujiang_access::quota::{AuditQuotas, Charge, Urgency};
use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::{Destination, OperationSpec, Target};
use dujiang_control_core::audit::{DIGITS, HEAD_KEY, PREFIX, key, second_scope, with_second_scope};
use dujiang_control_core::codec::{self, Stored};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_service::lock;
use dujiang_store::{Error, Result, Store, StoreLayer, Txn, TxnOutcome, Write};
use dujiang_types::{Code, Scope};
use jiff::Timestamp;
use serde::Deserialize as _;
use serde_json::{Map, Value};
use tokio::sync::Mutex;

/// How many times an audit append is tried when other servers append at the same time.
const ATTEMPTS: usize = 16;
/// The maximum number of denied requests that are audited in one commit. Each denial takes up to two of a transaction's
/// 128 writes.
const BATCH_ENTRIES_MAX: usize = 50;
/// The size in bytes above which the audit entry of a denial is committed alone, so that a batch cannot exceed the size
/// limit of a transaction.
const BATCHED_BYTES_MAX: usize = 4_096;

tokio::task_local! {
    static CONTEXT: Arc<AuditContext>;
}

/// The writer of the audit log. Entries are appended by compare-and-set on the log's head record, so followers can
/// write as well as the leader.
#[derive(Debug)]
pub(crate) struct AuditLog {
    /// The control store without the check that only the leader may write, because followers append audit entries too.
    store: Arc<dyn Store>,
    /// Serializes this server's appends to avoid conflicts. The mutex holds the log's head after the last append, so
    /// that the next append needs no read and takes one round trip.
    append_lock: Mutex<Option<Stored<Head>>>,
    /// The audit events of denied requests that wait to be committed together in one batch.
    denials: std::sync::Mutex<VecDeque<AuditEvent>>,
    /// Lets one batch of denials at a time wait for `append_lock`, so that a flood delays a change by one commit.
    denial_lock: Mutex<()>,
    quotas: std::sync::Mutex<AuditQuotas>,
}

impl AuditLog {
    pub(crate) fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            append_lock: Mutex::default(),
            denials: std::sync::Mutex::default(),
            denial_lock: Mutex::default(),
            quotas: std::sync::Mutex::default(),
        }
    }

    fn quotas(&self) -> MutexGuard<'_, AuditQuotas> {
        lock(&self.quotas)
    }

    /// Charges a change to its user's audit quota, which keeps one user from flooding the audit log. Fails with 429 if
    /// the quota is used up. Returns the charge for a possible refund, or `None` for certificate holders, who are
    /// exempt because they apply changes in bulk.
    pub(crate) fn reserve(
        &self,
        event: &AuditEvent,
        urgency: Urgency,
    ) -> ApiResult<Option<Charge>> {
        if event.via == AuthMethod::Certificate {
            return Ok(None);
        }

        let acquired = self.quotas().try_acquire(event, urgency);
        acquired.map(Some).map_err(|wait| {
            let seconds = u32::try_from(wait.as_secs() + 1).unwrap_or(u32::MAX);
            ApiError::retry_after(
                seconds,
                Code::TooManyRequests,
                "audit quota exceeded; retry later",
            )
        })
    }

    /// Gives a reserved `charge` back to the user's audit quota, because the request changed nothing.
    pub(crate) fn refund(&self, event: &AuditEvent, charge: Option<Charge>) {
        if let Some(charge) = charge {
            self.quotas().refund(&event.user, charge);
        }
    }

    /// Counts a denied request against its user's audit quota. Returns true if the denial should get its own audit
    /// entry; otherwise [`Self::flush_summaries`] later reports it in a summary.
    pub(crate) fn record_denial(&self, event: &AuditEvent) -> bool {
        self.quotas().record_denial(event)
    }

    /// Writes one summary entry per user whose denials exceeded the quota. Summaries pending at shutdown
    /// remain only in the server log.
    pub(crate) async fn flush_summaries(&self, now: Timestamp) -> Result<()> {
        let due = self.quotas().take_summaries(now);
        for event in due {
            // An empty transaction cannot conflict.
            let _ = self.write(Txn::new(), event).await?;
        }

        Ok(())
    }

    /// The control store without the check that only the leader may write. It is for sessions and login failures, which
    /// followers also write.
    pub(crate) fn store(&self) -> &dyn Store {
        &*self.store
    }

    /// Commits `txn` and appends `event` to the audit log in the same transaction, so that both happen or neither.
    /// Works on followers too. If a check of `txn` fails, returns the conflict and writes no entry.
    pub(crate) async fn write(&self, txn: Txn, event: AuditEvent) -> Result<TxnOutcome> {
        self.write_to(&*self.store, txn, &[event]).await
    }

    /// Returns the newest matching entry among the last 100 to 200 entries of the audit log. Older entries and the
    /// archive are not searched.
    pub(crate) async fn find_recent(
        &self,
        matches: impl Fn(&Entry) -> bool,
    ) -> Result<Option<Entry>> {
        let head = codec::read::<Head>(&*self.store, HEAD_KEY).await?;
        let newest = head.map_or(0, |head| head.value.seq) / 100;

        for hundred in (newest.saturating_sub(1)..=newest).rev() {
            let prefix = format!("{PREFIX}{hundred:0width$}", width = DIGITS - 2);
            for stored in self.store.list(&prefix).await?.entries.iter().rev() {
                let entry: Entry = codec::decode(stored)?.value;
                if matches(&entry) {
                    return Ok(Some(entry));
                }
            }
        }

        Ok(None)
    }

    /// Commits the audit entry of a denied request. The entries of concurrent denials are batched into the same
    /// transaction.
    pub(crate) async fn write_denial(&self, event: AuditEvent) -> Result<()> {
        if codec::encode(&(&event.user, &event.object, &event.after))?.len() > BATCHED_BYTES_MAX {
            let _turn = self.denial_lock.lock().await;
            return self.write(Txn::new(), event).await.map(drop);
        }

        lock(&self.denials).push_back(event);
        let _turn = self.denial_lock.lock().await;
        let batch: Vec<AuditEvent> = {
            let mut denials = lock(&self.denials);
            let count = denials.len().min(BATCH_ENTRIES_MAX);
            denials.drain(..count).collect()
        };

        if batch.is_empty() {
            return Ok(());
        }
        self.write_to(&*self.store, Txn::new(), &batch)
            .await
            .map(drop)
    }

    async fn write_to(
        &self,
        store: &dyn Store,
        txn: Txn,
        events: &[AuditEvent],
    ) -> Result<TxnOutcome> {
        let mut last = self.append_lock.lock().await;
        for _ in 0..ATTEMPTS {
            let head = match last.take() {
                Some(head) => head,
                None => codec::read::<Head>(&*self.store, HEAD_KEY)
                    .await?
                    .unwrap_or_default(),
            };

            let mut txn = txn.clone().check(HEAD_KEY, head.revision);
            let mut newest = head.value;
            for event in events {
                let entry = newest.next(event.clone());
                txn = txn.put(key(entry.seq), codec::encode(&entry)?);
                newest = entry.head();
            }
            txn = txn.put(HEAD_KEY, codec::encode(&newest)?);

            match store.transact(txn).await? {
                TxnOutcome::Conflict { key, .. } if key == HEAD_KEY => {}
                outcome => {
                    *last = outcome.committed().map(|revision| Stored {
                        value: newest,
                        revision,
                    });
                    return Ok(outcome);
                }
            }
        }

        Err(Error::Invalid {
            detail: "too many concurrent audit writes; nothing was changed".to_owned(),
        })
    }
}

/// Builds the audit event of a successful request, timed now and in the platform's scope. The old and new values of
/// changed records are still empty.
pub(crate) fn event(
    user: &str,
    via: AuthMethod,
    from: IpAddr,
    action: Action,
    object: &str,
) -> AuditEvent {
    AuditEvent {
        at: Timestamp::now(),
        user: user.to_owned(),
        via,
        from: from.to_string(),
        action: action.to_string(),
        object: object.to_owned(),
        scope: Scope::PLATFORM,
        before: Value::Null,
        after: Value::Null,
        approval: None,
        result: DONE.to_owned(),
    }
}

/// The audit event of the request that the current task is serving. While it is set, every store transaction of the
/// task also appends an audit entry.
#[derive(Debug)]
pub(crate) struct AuditContext {
    /// The audit event of the request, without the old and new values of records. Those values are added for each
    /// transaction.
    event: AuditEvent,

    written: AtomicBool,
}

impl AuditContext {
    /// Runs a handler so that each of its store transactions gets an audit entry based on `event`. Returns the
    /// handler's output, and whether the handler committed anything.
    pub(crate) async fn scope<T>(event: AuditEvent, handler: impl Future<Output = T>) -> (T, bool) {
        let context = Arc::new(Self {
            event,

            written: AtomicBool::new(false),
        });
        let output = CONTEXT
            .scope(Arc::clone(&context), with_second_scope(handler))
            .await;
        (output, context.written.load(Ordering::Relaxed))
    }

    /// Builds the audit event for one store transaction of the request, by reading the records that `txn` changes and
    /// adding their old and new values. The event also notes if the change approves an operation, or leaves one
    /// awaiting approval, and on which resources that operation acts.
    async fn event_for(&self, store: &dyn Store, txn: &Txn) -> Result<AuditEvent> {
        let mut before = Map::new();
        let mut after = Map::new();
        let mut concerned = Vec::new();
        let mut event = self.event.clone();
        for write in &txn.writes {
            let old = store
                .get(write.key())
                .await?
                .map(|entry| json(&entry.value));
            let new = match write {
                Write::Put { value, .. } | Write::Raise { value, .. } => Some(json(value)),
                Write::Delete { .. } => None,
            };
            event.approval = event
                .approval
                .or_else(|| approved_requester(old.as_ref(), new.as_ref()));

            if new
                .as_ref()
                .is_some_and(|new| new.pointer("/status/state") == Some(&Value::from(AWAITING)))
            {
                AWAITING.clone_into(&mut event.result);
            }

            if let Some(operation) = &new
                && write.key().starts_with(&OperationSpec::key(""))
            {
                concerned.extend(attribute(operation, &mut event));
            }

            let (old, new) = difference(old, new);
            before.extend(old.map(|old| (write.key().to_owned(), old)));
            after.extend(new.map(|new| (write.key().to_owned(), new)));
        }

        if !concerned.is_empty() {
            after.insert(CONCERNS.to_owned(), concerned.into());
        }
        Ok(AuditEvent {
            before: Value::Object(before),
            after: Value::Object(after),
            ..event
        })
    }
}

/// Returns the store keys of the resources on which a stored operation acts.
///
/// A rollout belongs to its pipeline's project, but changes one environment. This function therefore narrows the event's
/// scope to that environment, whose entries the readers of the project also see.
fn attribute(operation: &Value, event: &mut AuditEvent) -> Vec<String> {
    let mut keys = Vec::new();
    if let Ok(Target { kind, name, .. }) = Target::deserialize(&operation["spec"]["target"]) {
        keys.push(format!("{kind}/{name}"));
    }

    if let Ok(destination) = Destination::deserialize(&operation["status"]["destination"]) {
        keys.push(ApplicationSpec::key(destination.application.as_str()));
        // The platform's scope hides the name of a caller who has no role in the tenant.
        if !event.scope.is_platform() && event.scope.contains(&destination.environment) {
            event.scope = destination.environment;
        }
    }
    keys
}

fn json(value: &[u8]) -> Value {
    serde_json::from_slice(value).unwrap_or_default()
}

/// If the change of a record from `old` to `new` approves an operation, returns the person who requested that
/// operation, for the audit entry. Returns `None` for any other change.
fn approved_requester(old: Option<&Value>, new: Option<&Value>) -> Option<String> {
    let approved = |record: &Value| {
        record
            .pointer("/status/approval/by")
            .is_some_and(Value::is_string)
    };
    let new = new.filter(|new| approved(new) && !old.is_some_and(approved))?;
    new.pointer("/spec/requested_by")?
        .as_str()
        .map(str::to_owned)
}

/// Store layer that audits the writes of requests. The writes of controllers pass through.
#[derive(Debug)]
pub(crate) struct Audited {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) audit_log: Arc<AuditLog>,
}

#[async_trait]
impl StoreLayer for Audited {
    fn inner(&self) -> &dyn Store {
        &*self.store
    }

    async fn intercept(&self, txn: Txn) -> Result<TxnOutcome> {
        let Ok(context) = CONTEXT.try_with(Arc::clone) else {
            return self.store.transact(txn).await;
        };

        let event = context.event_for(&*self.store, &txn).await?;
        let repeated = second_scope().map(|scope| AuditEvent {
            scope,
            ..event.clone()
        });
        let mut events = vec![event];
        events.extend(repeated);

        let outcome = self.audit_log.write_to(&*self.store, txn, &events).await?;
        if outcome.committed().is_some() {
            context.written.store(true, Ordering::Relaxed);
        }

        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dujiang_access::audit::Entry;
    use dujiang_store::RedbStore;
    use jiff::SignedDuration;
    use serde_json::json;

    async fn stored(audit_log: &AuditLog) -> Vec<Entry> {
        let listing = audit_log.store().list(PREFIX).await.unwrap();
        listing
            .entries
            .iter()
            .map(|entry| codec::decode(entry).unwrap().value)
            .collect()
    }

    #[tokio::test]
    async fn summarizes_denials_over_quota() {
        let dir = tempfile::tempdir().unwrap();
        let store = RedbStore::open(&dir.path().join("store.redb"))
            .await
            .unwrap();
        let audit_log = AuditLog::new(Arc::new(store));
        let now = Timestamp::UNIX_EPOCH;
        let event = AuditEvent {
            at: now,
            user: "li".to_owned(),
            via: AuthMethod::Session,
            from: "127.0.0.1".to_owned(),
            action: "audit.read".to_owned(),
            object: "audit".to_owned(),
            scope: Scope::PLATFORM,
            before: Value::Null,
            after: Value::Null,
            approval: None,
            result: "identity.forbidden".to_owned(),
        };

        let individual: usize = (0..2_000)
            .map(|_| usize::from(audit_log.record_denial(&event)))
            .sum();
        audit_log.flush_summaries(now).await.unwrap();
        assert_eq!(stored(&audit_log).await, [], "the quota is exhausted");

        for _ in 0..2 {
            audit_log
                .flush_summaries(now + SignedDuration::from_mins(1))
                .await
                .unwrap();

            let entries = stored(&audit_log).await;
            assert_eq!((entries.len(), entries[0].user.as_str()), (1, "li"));
            assert_eq!(
                entries[0].after["denials"]["li audit.read identity.forbidden"],
                2_000 - individual
            );
        }

        let reserve = |event: &AuditEvent| audit_log.reserve(event, Urgency::Routine);
        let reserved: usize = (0..1_000)
            .map(|_| usize::from(reserve(&event).is_ok()))
            .sum();
        assert_eq!(reserved, 500);
        assert!(reserve(&event).is_err_and(|error| error.0.retry_after.is_some()));

        let with_certificate = AuditEvent {
            via: AuthMethod::Certificate,
            ..event
        };
        assert!(reserve(&with_certificate).is_ok());
    }

    #[test]
    fn approval_names_requester() {
        let operation = |by: Option<&str>| json!({"spec": {"requested_by": "li"}, "status": {"approval": {"by": by}}});
        let requested = operation(None);
        let approved = operation(Some("wang"));
        assert_eq!(
            approved_requester(Some(&requested), Some(&approved)).as_deref(),
            Some("li")
        );
        assert_eq!(approved_requester(None, Some(&requested)), None);
        assert_eq!(
            approved_requester(Some(&approved), Some(&approved)),
            None,
            "a later change of it approves nothing"
        );
        assert_eq!(approved_requester(Some(&approved), None), None);
    }
}
