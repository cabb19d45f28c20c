//! Generates and runs a seeded, 30-second sequence of overlapping faults, then verifies the platform.

use std::fmt::Write as _;
use std::time::Duration;

use dujiang_drill::health::ClientExt as _;
use dujiang_platform::cluster::DATA_CENTERS;
use dujiang_types::{DcId, UnitId};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep_until};

use crate::catalog::{Fault, Network, Victim};
use crate::observer;
use crate::testbed::{CaseError, CaseResult, Testbed, first_dc};
use crate::victims::Target;

const SEQUENCE_DURATION: Duration = Duration::from_secs(30);
/// Duration of one fault.
const FAULT_MS: std::ops::Range<u64> = 500..9_000;
/// Time between the starts of two faults.
const INTERVAL_MS: std::ops::Range<u64> = 1_000..7_000;

/// Units of the platform: three of the bank, and one of the lists.
const UNITS: usize = 4;

/// The faults from which a sequence is drawn. Changing this list changes the sequence of every seed. Disk and clock
/// faults are omitted, because they need a specially prepared platform.
const CANDIDATES: [Fault; 21] = [
    Fault::Kill(Victim::Control),
    Fault::Kill(Victim::Etcd),
    Fault::Kill(Victim::Agent),
    Fault::Kill(Victim::Guards),
    Fault::Kill(Victim::Gateway),
    Fault::Kill(Victim::Instances),
    Fault::Kill(Victim::Postmasters),
    Fault::PowerCut,
    Fault::Freeze(Victim::Control),
    Fault::Freeze(Victim::Etcd),
    Fault::Freeze(Victim::Agent),
    Fault::Freeze(Victim::Postgres),
    Fault::Network(Network::Isolate),
    Fault::Network(Network::DropInbound),
    Fault::Network(Network::DropOutbound),
    Fault::Network(Network::CutLink),
    Fault::Network(Network::CutControl),
    Fault::Network(Network::Loss),
    Fault::Network(Network::Reordering),
    Fault::Kill(Victim::Backend),
    Fault::Freeze(Victim::Checkpointers),
];

/// A fault of a sequence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledFault {
    /// The fault to inject.
    pub fault: Fault,
    /// Index of the target data center.
    pub dc: usize,
    /// Number of the target unit, for database faults.
    pub unit: usize,
    /// When the fault is injected, in milliseconds since the start of the sequence.
    pub from_ms: u64,
    /// When the fault is healed, in milliseconds since the start of the sequence.
    pub until_ms: u64,
}

/// Draws the sequence of faults for `seed`. The same seed always gives the same sequence.
pub fn plan(seed: u64) -> Vec<ScheduledFault> {
    let mut rng = StdRng::seed_from_u64(seed);
    let end_ms = u64::try_from(SEQUENCE_DURATION.as_millis()).unwrap_or(u64::MAX);
    let mut planned = Vec::new();
    let mut at_ms = rng.random_range(0..INTERVAL_MS.start);
    while at_ms < end_ms {
        let until_ms = (at_ms + rng.random_range(FAULT_MS)).min(end_ms);
        let fault = CANDIDATES[rng.random_range(0..CANDIDATES.len())];
        let dc = rng.random_range(0..DATA_CENTERS.len());
        let unit = rng.random_range(1..=UNITS);
        planned.push(ScheduledFault {
            fault,
            dc,
            unit,
            from_ms: at_ms,
            until_ms,
        });
        at_ms += rng.random_range(INTERVAL_MS);
    }

    planned
}

/// Formats a sequence, one fault per line.
pub fn describe(planned: &[ScheduledFault]) -> String {
    planned.iter().fold(String::new(), |mut text, item| {
        let dc = DATA_CENTERS[item.dc];
        let _ = writeln!(
            text,
            "  {:>6} ms to {:>6} ms  {:?} in {dc} (unit-{})",
            item.from_ms, item.until_ms, item.fault, item.unit
        );
        text
    })
}

/// Runs a sequence. Returns its result and the number of faults that took effect.
pub async fn run(testbed: &mut Testbed, planned: &[ScheduledFault]) -> (CaseResult, usize) {
    let mut took_effect = 0;
    let result = try_run(testbed, planned, &mut took_effect).await;
    (result.unwrap_or_else(CaseResult::from), took_effect)
}

async fn try_run(
    testbed: &mut Testbed,
    planned: &[ScheduledFault],
    took_effect: &mut usize,
) -> Result<CaseResult, CaseError> {
    let mut result = CaseResult::default();
    testbed.injector.cluster.wait_healthy().await?;

    let load = testbed.load().await?;
    let mut cut_off = testbed.cut_off().await?;
    let start = Instant::now();
    let started_at = observer::now();
    let mut active = Vec::new();
    let mut waiting = planned.iter().peekable();

    loop {
        let begins = waiting.peek().map(|next| (next.from_ms, None));
        let ends = (0..active.len()).map(|index| {
            let (until_ms, _): &(u64, _) = &active[index];
            (*until_ms, Some(index))
        });
        let Some((at_ms, which)) = begins.into_iter().chain(ends).min() else {
            break;
        };

        sleep_until(start + Duration::from_millis(at_ms)).await;
        if let Some(number) = which {
            let (_, expired) = active.swap_remove(number);
            let (times, mut remaining): (Vec<_>, Vec<_>) = active.into_iter().unzip();
            testbed.injector.heal(expired, &remaining)?;
            active = times.into_iter().zip(remaining.drain(..)).collect();
        } else if let Some(next) = waiting.next() {
            let target = target(testbed, next).await;
            if let Ok(item) = testbed.injector.inject(next.fault, &target) {
                active.push((next.until_ms, item));
                cut_off.release();
                *took_effect += 1;
            }
        }
    }

    testbed.injector.lab.heal();
    testbed.await_recovery(&mut result, Some(&load)).await?;
    testbed.await_closed(&mut result, cut_off).await?;

    Testbed::stop_load(&mut result, load, started_at).await?;
    testbed.verify(&mut result).await?;
    Ok(result)
}

/// Builds the target of a planned fault. If the current control plane leader cannot be determined, the fault's own data
/// center is used in its place.
async fn target(testbed: &Testbed, planned: &ScheduledFault) -> Target {
    let dc = DcId::new(DATA_CENTERS[planned.dc]).unwrap_or_else(|_| first_dc());
    let unit = UnitId::new(format!("unit-{}", planned.unit))
        .unwrap_or_else(|_| unreachable!("it is a valid name"));
    let status = match testbed.injector.cluster.control() {
        Ok(control) => control.status().await.ok(),
        Err(_) => None,
    };
    let leader = status
        .and_then(|status| DcId::new(status.leader).ok())
        .unwrap_or_else(|| dc.clone());

    Target {
        dc,
        units: vec![unit],
        leader,
        destination: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_sequence() {
        assert_eq!(plan(7), plan(7));
        assert_ne!(plan(7), plan(8));

        for seed in 0..50 {
            let planned = plan(seed);
            assert!(planned.len() >= 4, "{seed}: {planned:?}");
            assert!(
                planned
                    .iter()
                    .all(|item| item.from_ms < item.until_ms && item.until_ms <= 30_000)
            );
        }
    }
}
