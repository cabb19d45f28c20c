//! The ledger checker: verifies the databases of all units and reconciles them with a load's journal.
//!
//! The checker uses its own queries and none of the bank's posting code. It first waits for cross-unit messages and
//! interbank responses, because only then does every transfer have both legs.

pub(crate) mod archive;
mod clearing;
mod cross_unit;
mod discrepancies;
mod double_entry;
mod family;
mod holds;
mod imports;
mod incoming_payments;
mod reconciliation;
mod report;
mod snapshot;
pub(crate) mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_types::Failure;

use self::report::Violations;
use self::snapshot::Ledger;
use crate::operations::Journal;

pub use report::{JournalReport, Report, Rule, UnitReport, Violation};
pub use source::{Server, UnitSource};

/// Settings of the ledger checker: which writes may be missing, whether the journal is complete, and how long to wait
/// for messages in flight.
#[derive(Debug, Clone)]
pub struct Options {
    /// The idempotency keys of writes that a forced promotion has lost, according to the loss manifests. Their absence
    /// from the ledger is not a violation.
    pub lost: BTreeSet<String>,
    /// The journal covers the platform's entire history, so any other posting is a violation.
    pub complete_history: bool,
    /// How long to wait for primaries and for messages in flight once their number stops falling.
    pub settle: Duration,
}

/// The default time to wait for primaries and for messages in flight. It allows for a failover during message delivery.
const SETTLE_DEFAULT: Duration = Duration::from_secs(60);

impl Default for Options {
    fn default() -> Self {
        Self {
            lost: BTreeSet::new(),
            complete_history: false,
            settle: SETTLE_DEFAULT,
        }
    }
}

/// Runs the ledger checker: waits until no transfers are in flight, reads every unit's primary, checks the invariants,
/// and compares the ledgers with a load's `journal`, if given. Violations are listed in the report; an error means that
/// the check could not be made.
pub async fn verify(
    sources: &[UnitSource],
    journal: Option<&Journal>,
    options: Options,
    mut progress: impl FnMut(&str),
) -> Result<Report, Failure> {
    let mut violations = Violations::default();
    let started_at = tokio::time::Instant::now();
    let (primaries, is_settled) =
        source::settled_primaries(sources, options.settle, &mut violations, &mut progress).await?;
    let settled = started_at.elapsed();
    let mut units = BTreeMap::new();
    let mut all = Vec::with_capacity(primaries.len());
    if is_settled {
        source::begin_quiet_snapshots(sources, &primaries).await?;
    } else {
        source::begin_snapshots(&primaries).await?;
    }

    for primary in &primaries {
        progress(&format!(
            "reading the ledger of {} in {}",
            primary.unit, primary.dc
        ));

        let mut ledger = snapshot::read(primary).await?;
        archive::add_deleted_postings(primary, &mut ledger).await?;
        units.insert(
            primary.unit.clone(),
            ledger.report(primary.dc.clone(), primary.epoch),
        );
        all.push(ledger);
    }
    progress("checking");

    for ledger in &all {
        double_entry::check_ownership(ledger, &mut violations);
    }
    let journal = check(
        &family::merge(all),
        journal,
        &options.lost,
        options.complete_history,
        &mut violations,
    );
    Ok(Report {
        units,
        journal,

        settled_s: settled.as_secs_f64(),
        backlog: violations.backlog,
        violation_count: violations.count,
        violations: violations.listed,
    })
}

/// Checks the ledgers against every rule, and adds the violations. Returns the result of the reconciliation with
/// `journal`, if a journal is given.
fn check(
    all: &[Ledger],
    journal: Option<&Journal>,
    lost: &BTreeSet<String>,
    complete_history: bool,
    violations: &mut Violations,
) -> Option<JournalReport> {
    for ledger in all {
        double_entry::check(ledger, violations);
        holds::check(ledger, violations);
        clearing::check(ledger, violations);
        discrepancies::check(ledger, violations);
    }

    cross_unit::check(all, violations);
    incoming_payments::check(all, violations);
    reconciliation::check_keys(all, violations);
    imports::check(all, violations);
    journal.map(|journal| {
        holds::reconcile(all, journal, lost, complete_history, violations);
        reconciliation::check(all, journal, lost, complete_history, violations)
    })
}
