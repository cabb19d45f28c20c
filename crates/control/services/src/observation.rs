//! Reads what the hosts currently report about the members of an application.

use dujiang_api::application::Application;
use dujiang_api::application::member_set::{MemberConfiguration, MemberPlacement, MemberReport};
use dujiang_api::config::ConfigSpec;
use dujiang_api::protocol::report::InstanceReport;
use dujiang_control_core::Cluster;

/// One member with its current report.
#[derive(Debug, Clone)]
pub(crate) struct ObservedMember {
    pub(crate) name: String,
    pub(crate) placement: MemberPlacement,
    /// The report of the member's process; `None` if the member's host is silent, or has not started the member.
    pub(crate) instance: Option<InstanceReport>,
}

impl ObservedMember {
    /// What the member's sidecar has answered. The answer of a process on a replaced volume does not count.
    pub(crate) fn report(&self) -> Option<&MemberReport> {
        let report = self.instance.as_ref()?.member.as_deref()?;
        (report.volume == self.placement.volume).then_some(report)
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.report().is_some_and(|report| report.health.ready)
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.report().is_some_and(|report| report.health.synced)
    }

    pub(crate) fn has_data(&self) -> bool {
        self.report().is_some_and(|report| report.health.has_data)
    }

    /// The member's position in its engine's log; empty if the member does not answer.
    pub(crate) fn position(&self) -> &str {
        self.report().map_or("", |report| &report.health.position)
    }

    /// Why the member is not ready or has not caught up; empty for a healthy member.
    pub(crate) fn reason(&self) -> &str {
        if self.is_synced() {
            let is_locked = self.report().is_some_and(|report| report.health.locked);
            return if is_locked {
                "closed for a restore"
            } else {
                ""
            };
        }

        let own = self.report().map(|report| report.health.reason.as_str());
        match (own, &self.instance) {
            (Some(""), _) => "not ready",
            (Some(reason), _) => reason,
            (None, None) if self.placement.host.is_none() => "waiting for a host",
            (None, None) => "its host has not reported the member",
            (None, Some(instance)) => match &instance.failure {
                Some(failure) => failure,
                None if instance.waiting => &instance.note,
                None => "the member does not answer its probe",
            },
        }
    }
}

/// The members of an application by index; empty until the members have been placed.
pub(crate) fn observe(cluster: &Cluster, application: &Application) -> Vec<ObservedMember> {
    let status = &application.status;
    let placements = status.members.iter().flat_map(|set| &set.routes.members);

    let observe_member = |(index, placement): (usize, &MemberPlacement)| {
        let serving = status.instances_in(&placement.dc).serving;
        let process = format!("{}-{}", application.id(), serving.first);
        let host = placement
            .host
            .as_ref()
            .filter(|host| cluster.is_reporting(host));
        let instance = host.and_then(|host| {
            let observed = cluster.observed();
            observed
                .agents
                .get(host)?
                .report
                .instances
                .get(&process)
                .cloned()
        });

        ObservedMember {
            name: format!("{}-{index}", application.name()),
            placement: placement.clone(),
            instance,
        }
    };
    placements.enumerate().map(observe_member).collect()
}

/// Whether a member has applied the application's current accounts and parameters. The error is the message of a
/// `configure` script that has failed.
pub(crate) fn is_configured(
    cluster: &Cluster,
    application: &Application,
    members: &[ObservedMember],
) -> Result<bool, ConfigurationError> {
    let Some(set) = &application.status.members else {
        return Ok(false);
    };
    let parameters = cluster
        .unguarded_snapshot()
        .get::<ConfigSpec>(application.id())
        .map_or_default(|config| config.spec.values.clone());
    let wanted = MemberConfiguration::applied(&set.callers, &parameters);

    let outcome = members
        .iter()
        .find_map(|member| member.report()?.configuration.as_ref());
    match outcome {
        Some(MemberConfiguration::Failed(message)) => Err(ConfigurationError(message.clone())),
        outcome => Ok(outcome == Some(&wanted)),
    }
}

/// The message with which a member's `configure` script has failed.
#[derive(Debug, Clone)]
pub(crate) struct ConfigurationError(pub(crate) String);
