//! The interface of the etcd member's reconciler to the rest of the agent: the member's report, and a way to request a
//! repair.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dujiang_api::host::etcd_member::MemberReport;
use dujiang_client::tasks::{TaskError, TaskHandle};
use dujiang_service::clock::boottime_ms;
use dujiang_service::lock;
use serde_json::Value;

use super::fence::Confirmation;

const REPAIR_POLL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct MemberHandle {
    published: Mutex<Option<(MemberReport, Confirmation)>>,
    needs_repair: AtomicBool,
}

impl MemberHandle {
    /// The current report of the host's etcd member. `None` if the host has no member, and until the member's
    /// generation is known.
    pub(crate) fn report(&self) -> Option<MemberReport> {
        let (report, confirmation) = lock(&self.published).clone()?;
        Some(MemberReport {
            confirmed_age_ms: confirmation.age_ms(boottime_ms()),
            ..report
        })
    }

    pub(super) fn publish(&self, report: MemberReport, confirmation: Confirmation) {
        *lock(&self.published) = Some((report, confirmation));
    }

    pub(super) fn is_voting(&self) -> bool {
        self.report().is_some_and(|report| report.is_voting())
    }

    /// Asks the reconciler to add the host's etcd member to the cluster again, unless the member already votes. Returns
    /// once the member votes, or fails if the task is withdrawn.
    pub(crate) async fn repair(&self, task: &TaskHandle) -> Result<Value, TaskError> {
        self.needs_repair.store(true, Ordering::Relaxed);

        while task.is_assigned() {
            if self.is_voting() {
                return Ok(Value::Null);
            }
            tokio::time::sleep(REPAIR_POLL).await;
        }

        Err("the task was withdrawn".into())
    }

    pub(super) fn take_repair(&self) -> bool {
        self.needs_repair.swap(false, Ordering::Relaxed) && !self.is_voting()
    }
}
