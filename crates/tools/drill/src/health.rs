//! Polls the control plane until units serve or are fully replicated, and requests planned moves.

use std::time::Duration;

use dujiang_api::ConditionStatus;
use dujiang_api::operation::{Move, Operation};
use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::status::{Status, UnitView};
use dujiang_api::unit::Phase;
use dujiang_client::{Client, Method};
use dujiang_service::retry::Retry;
use dujiang_types::{DcId, Failure, UnitId};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a status request. It is short because a working server responds within milliseconds.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The condition that a drill waits for the platform to reach: that every unit serves, or that the whole platform is
/// healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// Every unit is in the phase `Serving`, even if some of its standbys are missing.
    Serving,
    /// Every unit serves, every standby streams, every sync set is complete, every etcd member votes, and every agent
    /// and gateway reports.
    Healthy,
}

impl Goal {
    /// The first reason why the platform has not reached this goal, such as "the agent of chengdu-1 is not reporting";
    /// `None` if the goal is reached.
    pub fn unmet(self, status: &Status) -> Option<String> {
        let unit = status
            .units
            .iter()
            .find_map(|(name, view)| Some(format!("{name} {}", self.unmet_by(view)?)));
        if unit.is_some() || self == Self::Serving {
            return unit;
        }

        for (name, host) in &status.hosts {
            if let Some(member) = host.member.as_ref().filter(|member| !member.is_voting()) {
                return Some(format!(
                    "the etcd member of {name} is {}: {}",
                    member.state, member.message
                ));
            }
        }

        let agents = status
            .agents
            .iter()
            .map(|(dc, view)| ("agent", dc, view.reporting));
        let gateways = status
            .gateways
            .iter()
            .map(|(dc, view)| ("gateway", dc, view.reporting));
        let (process, dc, _) = agents
            .chain(gateways)
            .find(|(_, _, reporting)| !reporting)?;

        Some(format!("the {process} of {dc} is not reporting"))
    }

    /// The first reason why one unit has not reached this goal, as a phrase to follow the unit's name, such as "has an
    /// unconfirmed sync set". Returns `None` if the unit has reached the goal.
    pub fn unmet_by(self, view: &UnitView) -> Option<String> {
        let spec = &view.unit.spec;
        let status = &view.unit.status;
        if status.phase != Phase::Serving {
            return Some(format!("is {}", status.phase));
        }
        if self == Self::Serving {
            return None;
        }

        let home = view
            .replicas
            .get(&status.home)
            .filter(|replica| replica.reporting);
        let state = home
            .and_then(|replica| replica.report.as_ref())
            .map(|report| &report.state);

        let Some(ReplicaState::Primary {
            epoch,
            open: true,
            confirmed,
            standbys,
        }) = state
        else {
            return Some(format!(
                "has no primary accepting connections in {}",
                status.home
            ));
        };

        if *epoch != status.epoch || confirmed.as_ref() != status.desired_set() {
            return Some("has an unconfirmed sync set".to_owned());
        }

        // A complete sync set leaves out the standbys in the primary's own failure domain.
        let is_complete = view.rpo.durability.fully_replicated == ConditionStatus::True;
        let in_sync = |dc: &DcId| {
            let is_member = confirmed
                .as_ref()
                .is_some_and(|set| set.members.contains(dc));
            standbys.get(dc).is_some_and(|standby| standby.streaming) && (is_member || is_complete)
        };
        let absent = spec
            .replicas
            .iter()
            .find(|dc| **dc != status.home && !in_sync(dc));

        absent.map(|dc| format!("is waiting for its replica in {dc}"))
    }
}

/// The methods that drills add to the API client: polling the platform's status, and requesting moves.
#[expect(async_fn_in_trait, reason = "only implemented for `Client`")]
pub trait ClientExt {
    /// Fetches the platform's current status from the API, with a short timeout.
    async fn status(&self) -> Result<Status, Failure>;

    /// Requests a planned move of `unit` to the data center `to`, and returns the operation without waiting for it to
    /// finish.
    async fn request_move(&self, unit: &UnitId, to: &DcId) -> Result<Operation, Failure>;

    /// Polls the platform's status until `unmet`, which names a reason to keep waiting, returns `None`. Returns that
    /// status. An unreachable control plane is tolerated until `timeout`, when the error gives the last reason.
    async fn wait_for(
        &self,
        timeout: Duration,
        unmet: impl Fn(&Status) -> Option<String>,
    ) -> Result<Status, Failure> {
        let mut retry = Retry::every(POLL_INTERVAL).within(timeout);
        loop {
            let reason = match self.status().await {
                Ok(status) => match unmet(&status) {
                    None => return Ok(status),
                    Some(reason) => reason,
                },
                Err(failure) => failure.message().to_owned(),
            };

            if !retry.pause().await {
                return Err(Failure::failed(format!(
                    "timed out after {} s: {reason}",
                    timeout.as_secs()
                )));
            }
        }
    }
}

impl ClientExt for Client {
    async fn status(&self) -> Result<Status, Failure> {
        Ok(self
            .request(Method::GET, "/v1/status")
            .timeout(STATUS_TIMEOUT)
            .json()
            .await?)
    }

    async fn request_move(&self, unit: &UnitId, to: &DcId) -> Result<Operation, Failure> {
        let params = Move {
            unit: unit.clone(),
            to: to.clone(),
        };
        Ok(self.submit(&params).await?)
    }
}
