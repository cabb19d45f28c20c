//! The verdict on the whole platform: the worst verdict of its applications, units and backups.
//!
//! The API server computes the summary for each status. The console, `dujiang status` and `dujiang up` show its headline.
//!
//! For example, all units serve, but the application `mobile` has no ready instance and unit-2 cannot archive its WAL.
//! The state is `unavailable`, and the headline is "Some customers cannot be served: mobile has no ready instance;
//! further problems: 1".

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::status::verdict::{Health, NextStep};

/// The worst verdict of the applications, units and backups, with the problems behind it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StatusSummary)]
pub struct Summary {
    /// The state of the most serious problem; `healthy` if there is no problem.
    pub state: Health,
    /// One line that says whether customers are served, and names the most serious problem.
    pub headline: String,
    /// All problems, the most serious first.
    pub problems: Vec<Problem>,
}

/// One reason why the platform is not healthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StatusProblem)]
pub struct Problem {
    /// What the problem is about.
    pub subject: Subject,
    /// The id of the application, unit or data center; empty for the control plane. For the backups of other data than
    /// a unit, `PLURAL/ID` of the resource that lists the backups.
    pub id: String,
    /// How serious the problem is. An outage that is planned, or in the zone `dev-test`, is only `degraded`.
    pub state: Health,
    /// Whether requests are rejected or held, or may be.
    pub interrupts: bool,
    /// Whether the problem is only that something new is starting, within the time that it is allowed.
    pub starting: bool,
    /// The problem in a few words. The title contains only names of resources and numbers.
    pub title: String,
    /// The cause, which may quote an application or a database.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// What an operator does next.
    pub next: NextStep,
}

/// What a problem of the platform is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = StatusProblemSubject)]
pub enum Subject {
    /// The control servers.
    ControlPlane,
    /// The path of a unit's requests.
    Unit,
    /// The instances of an application.
    Application,
    /// The integrity or the replication of a unit's data.
    Data,
    /// The backups and the WAL archive of a unit, or the backups of other data.
    Backups,
    /// A data center that does not report.
    DataCenter,
    /// A data center that an operator has drained.
    Drain,
}

impl Summary {
    /// Whether everything serves, and the platform has no problem apart from standbys that are still joining.
    pub fn is_ready(&self) -> bool {
        let is_joining = |problem: &Problem| problem.starting && !problem.interrupts;
        !self.headline.is_empty() && self.problems.iter().all(is_joining)
    }
}
