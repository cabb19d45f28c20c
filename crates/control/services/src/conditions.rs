//! Turns the reports of a service's members into the service's conditions.

use dujiang_api::ConditionStatus;
use dujiang_api::service::{ServiceLoss, ServiceMember, ServiceMemberState};
use dujiang_api::storage::cache::CacheStatus;

use crate::observation::ObservedMember;

/// The status of a condition, with its reason.
pub(crate) type Verdict = (ConditionStatus, String);

/// Describes a member for the service's status.
pub(crate) fn describe(member: &ObservedMember) -> ServiceMember {
    let has_failed = member
        .instance
        .as_ref()
        .is_some_and(|instance| instance.pid.is_none());
    let state = match member.report().map(|report| &report.health) {
        Some(health) if health.serves(true) => ServiceMemberState::Writer,
        Some(health) if health.serves(false) => ServiceMemberState::Ready,
        None if !has_failed => ServiceMemberState::Unknown,
        _ => ServiceMemberState::NotReady,
    };

    ServiceMember {
        name: member.name.clone(),
        dc: member.placement.dc.clone(),
        host: member.placement.host.clone(),
        state,
        reason: member.reason().to_owned(),
    }
}

fn fault(member: &ServiceMember) -> String {
    format!("{}: {}", member.name, member.reason)
}

/// Judges whether a write of an application can commit.
pub(crate) fn ready(
    members: &[ServiceMember],
    single_writer: bool,
    is_initialized: bool,
) -> Verdict {
    let find = |state| members.iter().find(|member| member.state == state);
    let writer = find(ServiceMemberState::Writer);
    let follower = find(ServiceMemberState::Ready);

    match (writer, follower) {
        _ if !is_initialized => {
            let starting = members.iter().find(|member| !member.reason.is_empty());
            let reason = starting.map_or_else(|| "the members are starting".to_owned(), fault);
            (ConditionStatus::False, reason)
        }
        (Some(writer), _) => (
            ConditionStatus::True,
            format!("{} accepts writes", writer.name),
        ),
        (None, Some(_)) if !single_writer => {
            (ConditionStatus::True, "writes can commit".to_owned())
        }
        // A silent member may be the writer, unless every member that answers says that nothing can commit.
        (None, _) => {
            let unready = find(ServiceMemberState::NotReady);
            match (find(ServiceMemberState::Unknown), unready) {
                (Some(silent), _) if follower.is_some() || unready.is_none() => {
                    (ConditionStatus::Unknown, fault(silent))
                }
                (_, Some(unready)) => (ConditionStatus::False, fault(unready)),
                _ => (ConditionStatus::False, "no member is the writer".to_owned()),
            }
        }
    }
}

/// Withdraws a positive verdict while most members are silent. An engine can take seconds to notice that it has lost
/// its majority. `survivor` is the index of the member that operators have allowed to serve alone.
pub(crate) fn require_majority(
    ready: Verdict,
    members: &[ServiceMember],
    survivor: Option<usize>,
) -> Verdict {
    let is_silent = |member: &&ServiceMember| member.state == ServiceMemberState::Unknown;
    let silent: Vec<&ServiceMember> = members.iter().filter(is_silent).collect();
    let may_be_alone = survivor
        .and_then(|index| members.get(index))
        .is_some_and(|member| !is_silent(&member));

    if ready.0 == ConditionStatus::True && 2 * silent.len() > members.len() && !may_be_alone {
        return (ConditionStatus::Unknown, fault(silent[0]));
    }
    ready
}

/// Judges whether the service survives the loss of a data center, and says what a failure can lose.
pub(crate) fn replicated(members: &[ServiceMember], loss: &ServiceLoss) -> Verdict {
    if members.len() < 2 {
        let reason = "the service has one member, so the loss of its host loses everything since the last backup";
        return (ConditionStatus::False, reason.to_owned());
    }

    match members.iter().find(|member| !member.reason.is_empty()) {
        Some(member) => (ConditionStatus::False, fault(member)),
        None => (
            ConditionStatus::True,
            format!(
                "all members have caught up. The loss of a data center loses: {} The loss of a region loses: {}",
                loss.data_center, loss.region
            ),
        ),
    }
}

/// Withdraws a positive verdict while a data center lacks a write of the durable cache that the members serve.
pub(crate) fn require_cache_replicas(replicated: Verdict, cache: Option<&CacheStatus>) -> Verdict {
    let is_behind = |cache: &CacheStatus| {
        let proven = cache.sync_set().map_or(0, |sync| sync.proven.len());
        proven + 1 < cache.members.len().max(2)
    };

    if replicated.0 == ConditionStatus::True && cache.is_some_and(is_behind) {
        let reason = "a replica of the cache is catching up; see `dujiang get caches`";
        return (ConditionStatus::False, reason.to_owned());
    }
    replicated
}

#[cfg(test)]
mod tests {
    use ConditionStatus::{False, True};
    use ServiceMemberState::{NotReady, Ready, Unknown, Writer};

    use super::*;

    fn member(state: ServiceMemberState) -> ServiceMember {
        ServiceMember {
            name: "orders-0".to_owned(),
            dc: "a".parse().unwrap(),
            host: None,
            state,
            reason: String::new(),
        }
    }

    #[test]
    fn is_ready_only_if_a_member_admits_applications() {
        for (states, single_writer, is_initialized, expected) in [
            ([Writer, Ready, Unknown], true, true, True),
            ([Writer, Ready, Ready], true, false, False),
            ([Ready, Ready, Ready], true, true, False),
            ([Ready, Ready, NotReady], false, true, True),
            (
                [Unknown, Ready, Ready],
                true,
                true,
                ConditionStatus::Unknown,
            ),
            (
                [Unknown, Unknown, Unknown],
                false,
                true,
                ConditionStatus::Unknown,
            ),
            ([Unknown, Unknown, NotReady], true, true, False),
        ] {
            let (status, _) = ready(&states.map(member), single_writer, is_initialized);
            assert_eq!(status, expected, "{states:?}");
        }
    }

    #[test]
    fn one_member_of_three_counts_only_after_a_recovery() {
        for (states, survivor, expected) in [
            ([Ready, Unknown, Ready], None, True),
            ([Unknown, Unknown, Ready], None, ConditionStatus::Unknown),
            ([Unknown, Unknown, Ready], Some(0), ConditionStatus::Unknown),
            ([Unknown, Unknown, Ready], Some(2), True),
        ] {
            let (status, _) =
                require_majority((True, String::new()), &states.map(member), survivor);
            assert_eq!(status, expected, "{states:?} {survivor:?}");
        }
    }
}
