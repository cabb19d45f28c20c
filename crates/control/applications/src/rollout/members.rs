//! The rolling update of an application's members, which restart in place and one at a time.

use std::collections::BTreeMap;

use dujiang_api::ConditionStatus;
use dujiang_api::application::instances::{ApplicationStatus, DataCenterInstances};
use dujiang_api::bindings::POD_MEMBER_PORT;
use dujiang_types::DcId;
use jiff::SignedDuration;

use super::{HostState, Rollout};

/// How long a rolling update waits for lagging members, before it also restarts the members that cannot commit.
const STALL_MIN: SignedDuration = SignedDuration::from_secs(30);

/// Updates the address of each member to the Pod that its host reports. A member needs its peers before it can become
/// ready, so any Pod with an address counts. Without such a Pod, the previous address is kept.
pub(crate) fn update_member_addresses(
    status: &mut ApplicationStatus,
    hosts: &BTreeMap<DcId, Vec<HostState>>,
) {
    let Some(set) = &mut status.members else {
        return;
    };

    for member in &mut set.routes.members {
        let pod_address = hosts
            .values()
            .flatten()
            .filter(|host| member.host.as_ref() == Some(&host.name))
            .flat_map(|host| host.instances.values())
            .map(|report| report.address.ip())
            .find(|address| !address.is_unspecified());

        if let Some(address) = pod_address {
            member.address = Some((address, POD_MEMBER_PORT).into());
        }
    }
}

impl Rollout<'_> {
    /// Advances the rolling update of an application's members, each of which restarts in place. Returns the status and
    /// reason for the application's condition, or `None` if all reporting members run the revision and have caught up.
    ///
    /// A member stops only while all others have caught up, unless stopping the member cannot make matters worse: the
    /// cluster has never started, the member has crashed, or the member has not served for a while, as with a full volume.
    pub(super) fn replace_members(
        &self,
        states: &mut BTreeMap<DcId, DataCenterInstances>,
    ) -> Option<(ConditionStatus, String)> {
        let status = &self.application.status;
        let volume = |dc: &DcId| {
            let mut members = status.members.as_ref()?.routes.members.iter();
            Some(members.find(|member| member.dc == *dc)?.volume)
        };
        let report = |dc: &DcId| {
            let set = states.get(dc)?.serving;
            let report = self.all_hosts.get(dc)?.first()?.instances.get(&set.first)?;

            // A process that still runs on a replaced volume is about to stop, however healthy that process is.
            let member = report.member.as_ref();
            let is_replaced = member.is_some_and(|member| Some(member.volume) != volume(dc));
            (report.revision == set.revision && !is_replaced).then_some(report)
        };
        let health = |dc: &DcId| Some(&report(dc)?.member.as_ref()?.health);
        let can_commit = |dc: &DcId| health(dc).is_some_and(|health| health.serves(false));
        let lagging_other = |own: &DcId| {
            states
                .keys()
                .find(|dc| *dc != own && !report(dc).is_some_and(|report| report.ready))
        };

        let is_new = !status
            .members
            .as_ref()
            .is_some_and(|set| set.is_initialized);
        let has_waited = self
            .previous
            .is_some_and(|condition| condition.since + STALL_MIN < self.now);
        let updated_can_commit = states
            .iter()
            .all(|(dc, state)| state.serving.revision != self.revision || can_commit(dc));
        let is_stalled = has_waited && (updated_can_commit || !states.keys().any(can_commit));
        let may_stop = |dc: &DcId| {
            let has_crashed =
                report(dc).is_some_and(|report| report.failure.is_some()) && !can_commit(dc);
            is_new
                || has_crashed
                || lagging_other(dc).is_none()
                || is_stalled && health(dc).is_some() && !can_commit(dc)
        };

        let outdated = || {
            states
                .iter()
                .filter(|(_, state)| state.serving.revision != self.revision)
                .map(|(dc, _)| dc)
        };
        // The writer restarts last, so that applications see only one change of the writer.
        let next = outdated()
            .filter(|dc| may_stop(dc))
            .min_by_key(|dc| health(dc).is_some_and(|health| health.writer));
        if let Some(dc) = next.cloned() {
            states.get_mut(&dc)?.serving.revision = self.revision;
            return Some((
                ConditionStatus::Unknown,
                format!("replacing the instances in {dc}"),
            ));
        }

        let starting = states
            .iter()
            .filter(|(_, state)| state.serving.revision == self.revision)
            .find_map(|(dc, state)| self.not_ready(dc, state.serving, self.all_hosts.get(dc)?));
        starting.or_else(|| {
            let lagging = lagging_other(outdated().next()?)?;
            Some((
                ConditionStatus::Unknown,
                format!("the update waits until the member in {lagging} has caught up"),
            ))
        })
    }
}
