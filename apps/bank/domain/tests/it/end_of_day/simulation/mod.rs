//! Deterministic end-of-day simulation with concurrent postings, worker crashes and stale slices, verified by
//! the independent auditor.

mod audit_input;
mod orders;
mod scenario;
mod workers;
mod world;

use proptest::prelude::*;

use scenario::Scenario;
use world::{InjectedBug, World};

/// Seeded `SplitMix64` generator.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub(crate) fn minor(&mut self, bound: u64) -> i64 {
        i64::try_from(1 + self.below(bound)).unwrap()
    }

    pub(crate) fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).unwrap()
    }
}

/// Runs a scenario. `chaos` seeds crashes and range splits; `None` runs one fault-free worker.
fn run(scenario: &Scenario, chaos: Option<u64>, defect: Option<InjectedBug>) -> World {
    let mut world = World::new(scenario, defect);
    let mut random = chaos.map(Random);
    for day in &scenario.days {
        world.book_all(&day.before_cut_off);
        world.close_day(&day.after_cut_off, random.as_mut());
    }
    world
}

fn check_audit(world: &World) -> Result<(), TestCaseError> {
    let report = dujiang_bank_auditor::audit(&audit_input::build(world));
    prop_assert!(report.is_clean(), "{:#?}", report.findings);

    let coverage = report.coverage;
    prop_assert!(
        coverage.settlements > 0 && coverage.loans > 0 && coverage.time_deposits == 4,
        "{coverage:?}"
    );

    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, max_shrink_iters: 0, ..ProptestConfig::default() })]

    /// A run with crashes passes the audit and produces the same ledger as a fault-free run.
    #[test]
    #[ignore = "full: thousands of generated inputs"]
    fn crashes_preserve_ledger(seed: u64, chaos: u64) {
        let scenario = Scenario::new(seed, false);
        let calm = run(&scenario, None, None);
        check_audit(&calm)?;
        let disturbed = run(&scenario, Some(chaos), None);
        check_audit(&disturbed)?;
        prop_assert_eq!(calm.dump(), disturbed.dump());
        prop_assert!(disturbed.stale > 0 || disturbed.lost > 0, "no fault was injected");
    }

    /// Loans that share a repayment account pass the audit in any collection order.
    #[test]
    #[ignore = "extended: many generated cases"]
    fn shared_repayment_account_passes_audit(seed: u64, chaos: u64) {
        check_audit(&run(&Scenario::new(seed, true), Some(chaos), None))?;
    }
}

/// Mutation test. Uses several seeds because recomputation after a backdated entry can mask a bug.
#[test]
#[ignore = "extended: many generated cases"]
fn detects_injected_bugs() {
    let clean = |seed, defect| {
        let run = || run(&Scenario::new(seed, false), Some(seed), defect);
        // A panic in the simulation also counts as detection.
        std::panic::catch_unwind(|| {
            dujiang_bank_auditor::audit(&audit_input::build(&run())).is_clean()
        })
    };
    for defect in InjectedBug::ALL {
        let found = (0..6).any(|seed| !clean(seed, Some(defect)).unwrap_or(false));
        assert!(found, "{defect:?} goes unnoticed");
    }

    assert!(
        (0..2).all(|seed| clean(seed, None).unwrap_or(false)),
        "there is nothing to find without a defect"
    );
}
