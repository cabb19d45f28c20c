//! Waits until the server's verdict on a platform that has just started is worth reporting.

use std::time::Duration;

use dujiang_api::status::summary::Subject;
use dujiang_api::status::verdict::Remedy;
use dujiang_api::status::{ApplicationState, Status};
use dujiang_api::unit::UnverifiedInterval;
use dujiang_client::Client;
use dujiang_install::{Reporter as _, readiness};

use super::report::Output;

/// How long a problem may take to pass by itself. For example, an instance has exited because it started before its
/// database, and the host starts it again.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Names what a stage still waits for, if anything.
type Awaited = fn(&Status) -> Option<String>;

/// Waits until every application and unit has started or failed, and briefly for a problem to pass. Returns the status,
/// or `None` if the control plane does not answer.
pub(super) async fn settled(client: &Client, output: &Output) -> Option<Status> {
    let stages: [(Duration, Awaited); 2] = [
        (readiness::SERVING_TIMEOUT, starting),
        (SETTLE_TIMEOUT, passing_problem),
    ];
    for (timeout, awaited) in stages {
        let progress = |_: &str| output.progress("waiting until everything serves");
        if let Ok(status) = readiness::wait(client, timeout, progress, awaited).await
            && status.summary.is_ready()
        {
            return Some(status);
        }
    }

    client.platform_status().await.ok()
}

/// An application or a unit that does not serve yet, but may. Nothing is worth waiting for beside a unit that needs an
/// operator, because the starting application may wait for that unit.
fn starting(status: &Status) -> Option<String> {
    let mut problems = status.summary.problems.iter();
    let problem = problems.find(|problem| problem.starting && problem.interrupts)?;
    (!needs_operator(status)).then(|| problem.title.clone())
}

/// The headline of a platform that is not ready, but may become ready without anybody's help.
fn passing_problem(status: &Status) -> Option<String> {
    let summary = &status.summary;
    let mut units = status.units.values();
    let has_loss = units.any(|view| {
        let mut intervals = view.unit.status.unverified.iter();
        intervals.any(UnverifiedInterval::is_unacknowledged_loss)
    });
    let lasting = [Subject::Backups, Subject::DataCenter, Subject::Drain];
    let mut problems = summary.problems.iter();
    let mut applications = status.applications.values();
    let is_lasting = has_loss
        || applications.any(|view| view.state == ApplicationState::Suspended)
        || needs_operator(status)
        || problems.any(|problem| lasting.contains(&problem.subject));

    (!summary.is_ready() && !is_lasting).then(|| summary.headline.clone())
}

/// Whether the record of a unit shows that the unit waits for an operator. The faults along a request's path do not count,
/// because they come and go while the hosts start.
fn needs_operator(status: &Status) -> bool {
    status.units.values().any(|view| {
        let unit = &view.unit.status;
        let fault = view.health.fault.as_ref();
        (unit.awaits_restore || unit.closed.is_some())
            && fault.is_some_and(|fault| fault.remedy == Remedy::Operator)
    })
}
