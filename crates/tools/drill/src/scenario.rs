//! The drill scenarios, their options, and their representation as operation parameters.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::operation::drill::{Drill, DrillTarget};
use dujiang_client::Client;
use dujiang_hooks::environment::Environment;
use dujiang_hooks::journal;
use dujiang_types::{DcId, Failure, RegionId, UnitId};
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

/// The lower bound of the number of routing keys in a drill's workload; `KEYS_MAX` is the upper bound. Fewer keys would
/// cause lock contention, and more keys a slow setup.
const KEYS_MIN: u32 = 30;
const KEYS_MAX: u32 = 300;

/// The fault or planned change that a drill tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scenario {
    /// Simulates a power failure of the given data center, by killing all its processes.
    DcLoss(DcId),
    /// Kills the postmaster, PostgreSQL's main process, of the given unit's primary.
    PrimaryCrash(UnitId),
    /// Makes the given number of planned moves of the unit, each to the next data center that has one of its replicas.
    Moves(UnitId, u32),
    /// Powers a region off. If a unit depends on the region, first stalls replication, so that acknowledged writes are lost.
    RegionLoss {
        /// The region whose data centers all fail.
        region: RegionId,
        /// How long replication is stalled before the power-off, so that the commits of that period are lost. This
        /// applies only to a local platform from `dujiang up`.
        lag: Duration,
        /// The certificate of the operator who approves forced promotions. Without a certificate, the drill waits for
        /// another operator's approval.
        approver: Option<PathBuf>,
    },
}

/// The load that a drill's workload generates: its rate, its number of routing keys, and its random seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LoadSpec {
    /// How many operations the drill's workload starts per second.
    pub rate: u32,
    /// The number of distinct routing keys, such as account numbers, that the workload spreads over the units.
    pub keys: u32,
    /// The seed of the workload's random choices.
    pub seed: u64,
}

impl Default for LoadSpec {
    /// Returns the default load of 20 operations per second on 60 routing keys. It leaves spare capacity on two CPUs,
    /// even in a debug build.
    fn default() -> Self {
        Self {
            rate: 20,
            keys: 60,
            seed: 1,
        }
    }
}

/// The settings of a drill that apply to any scenario: its load, its duration, its journal file, and a token that
/// cancels it.
#[derive(Debug, Clone)]
pub struct Options {
    /// The load that the application's workload generates during the drill.
    pub load: LoadSpec,
    /// Minimum duration of the fault, or the pause between moves. `None` selects the scenario's default.
    pub duration: Option<Duration>,
    /// The journal file to which the workload appends each request and its outcome. The drill measures outages from it,
    /// and the checker looks up the acknowledged writes in it.
    pub journal: PathBuf,
    /// Ends the drill early: the fault is healed, and the measurements so far are reported.
    pub cancel: CancellationToken,
}

impl Options {
    /// Creates the default options for a drill of `application`: the default load and duration, and the application's
    /// journal file in the directory `data`.
    pub fn new(data: &Path, application: &str, cancel: &CancellationToken) -> Self {
        Self {
            load: LoadSpec::default(),
            duration: None,
            journal: journal::default_path(data, application),
            cancel: cancel.clone(),
        }
    }
}

impl Scenario {
    /// The default number of planned moves in a drill, which is enough for a meaningful median of their hold times.
    pub const MOVES: u32 = 10;
    /// The default time for which a region loss drill stalls replication before the power-off, so that a few hundred
    /// writes exist only in the lost region.
    pub const LAG: Duration = Duration::from_secs(5);

    pub(crate) fn duration(&self, requested: Option<Duration>) -> Duration {
        requested.unwrap_or(Duration::from_secs(match self {
            Self::DcLoss(_) | Self::RegionLoss { .. } => 15,
            Self::PrimaryCrash(_) => 5,
            Self::Moves(..) => 2,
        }))
    }

    /// Returns what the drill's hooks need to reach the application under load, such as its gateways, its units and an
    /// access token. The application is `application` if given, otherwise the application of the scenario's unit,
    /// otherwise the first application that declares a workload.
    pub async fn environment(
        &self,
        client: &Client,
        data: &Path,
        application: Option<&str>,
    ) -> Result<Environment, Failure> {
        let environment = match (application, self) {
            (None, Self::PrimaryCrash(unit) | Self::Moves(unit, _)) => {
                Environment::fetch_for(client, data, unit).await
            }
            _ => Environment::fetch(client, data, application).await,
        };
        environment?.with_token(client).await
    }

    /// Converts the scenario and its options to the parameters of a drill operation.
    pub(crate) fn to_params(&self, options: &Options) -> Drill {
        let (kind, object, moves) = match self {
            Self::DcLoss(dc) => (DrillTarget::DataCenter, dc.to_string(), None),
            Self::PrimaryCrash(unit) => (DrillTarget::Unit, unit.to_string(), None),
            Self::Moves(unit, count) => (DrillTarget::Unit, unit.to_string(), Some(*count)),
            Self::RegionLoss { region, .. } => (DrillTarget::Region, region.to_string(), None),
        };
        let seconds = u32::try_from(self.duration(options.duration).as_secs()).unwrap_or(u32::MAX);

        Drill {
            kind,
            object,
            moves,
            seconds,
            rate: options.load.rate,
            attended: kind == DrillTarget::Region,
        }
    }

    pub(crate) fn from_params(
        params: &Drill,
    ) -> Result<(Self, LoadSpec, Option<Duration>), Failure> {
        let scenario = match (&params.kind, params.moves) {
            (DrillTarget::DataCenter, _) => DcId::new(&params.object).map(Self::DcLoss),
            (DrillTarget::Region, _) => {
                RegionId::new(&params.object).map(|region| Self::RegionLoss {
                    region,
                    lag: Self::LAG,
                    approver: None,
                })
            }
            (DrillTarget::Unit, None) => UnitId::new(&params.object).map(Self::PrimaryCrash),
            (DrillTarget::Unit, Some(count)) => {
                UnitId::new(&params.object).map(|unit| Self::Moves(unit, count))
            }
        };
        let scenario =
            scenario.map_err(|error| Failure::usage(format!("{}: {error}", params.object)))?;

        let load = LoadSpec {
            rate: params.rate,
            keys: params.rate.clamp(KEYS_MIN, KEYS_MAX),
            ..LoadSpec::default()
        };
        Ok((
            scenario,
            load,
            Some(Duration::from_secs(params.seconds.into())),
        ))
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DcLoss(dc) => write!(f, "loss of {dc}"),
            Self::PrimaryCrash(unit) => write!(f, "crash of the primary of {unit}"),
            Self::Moves(unit, 1) => write!(f, "planned move of {unit}"),
            Self::Moves(unit, count) => write!(f, "{count} planned moves of {unit}"),
            Self::RegionLoss { region, .. } => write!(f, "loss of region {region}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn params_round_trip() {
        let drill = |kind, object: &str, moves| Drill {
            kind,
            object: object.to_owned(),
            moves,
            seconds: 7,
            rate: 40,
            attended: false,
        };

        for params in [
            drill(DrillTarget::DataCenter, "chengdu-1", None),
            drill(DrillTarget::Unit, "unit-1", None),
            drill(DrillTarget::Unit, "unit-1", Some(3)),
        ] {
            let (scenario, load, duration) = Scenario::from_params(&params).unwrap();
            assert_eq!(load.keys, 40);

            let options = Options {
                load,
                duration,
                journal: PathBuf::new(),
                cancel: CancellationToken::new(),
            };
            assert_eq!(scenario.to_params(&options), params);
        }

        assert!(Scenario::from_params(&drill(DrillTarget::Unit, "NO NAME", None)).is_err());
    }
}
