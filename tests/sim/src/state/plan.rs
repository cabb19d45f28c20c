//! Generates the fault schedule of a run from its seed.

use std::ops::Range;

use dujiang_api::datacenter::TimingProfile;
use dujiang_unit::Timing;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use crate::network::{Channel, Cut};
use crate::state::faults::Fault;
use crate::state::liveness::bound;
use crate::state::parts::PartFault;
use crate::state::region_faults;
use crate::topology::{CONTROL_SITE, DC_COUNT, Dc, Proc, ReplicaId, SITE_COUNT};
use crate::trace::{MS, Micros, SECOND};
use crate::{Options, Scenario};

/// Recovery deadline after healing. Covers an election, a timed-out promotion, a failed rewind, a clone and
/// joining the sync set.
const RECOVERY_MAX: Micros = 60 * SECOND;
/// Probability that a data center stays down until healing.
const ABSENCE: f64 = 0.15;
/// Maximum duration of any other fault.
const FAULT_MAX: Micros = 12 * SECOND;
/// The disk stall that every timing profile must tolerate.
const DISK_STALL_MAX: Micros = 8 * SECOND;
/// The longest simulated stall, which resembles a laptop that goes to sleep.
const STALL_MAX: Micros = 30 * SECOND;
/// The period in which a gateway, an instance or a disk may fail. The period starts after every unit has all its
/// standbys.
const PART_FAULT_TIMES: Range<Micros> = 12 * SECOND..16 * SECOND;
/// The earliest time at which failed gateways, instances and disks are healed. Even the slowest remedy needs less time.
const PARTS_HEALED: Micros = 60 * SECOND;

/// The fault schedule of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    pub(crate) faults: Vec<(Micros, Fault)>,
    pub(crate) moves: Vec<Micros>,
    /// The platform's timing profile; [`Fault::SetTiming`] changes it.
    pub(crate) timing: TimingProfile,
    /// The liveness bound under the most patient profile of the run.
    pub(crate) bound: Micros,
    /// No new fault starts after this time.
    pub(crate) faults_end: Micros,
    /// A data center stays down for longer than the liveness bound.
    pub absence: bool,
    /// When all faults are healed.
    pub heal: Micros,
    /// When the run ends at the latest.
    pub end: Micros,
    /// Databases and agents are fast, so that only leases delay a promotion.
    pub fast: bool,
    /// Data centers with delayed WAL delivery.
    pub slow_link: [bool; DC_COUNT],
    /// Data centers whose standbys replay slowly.
    pub slow_replay: [bool; DC_COUNT],
    /// Probability, per mille, of a fault at an agent's action or a controller's decision.
    pub(crate) at_step: u32,
    pub(crate) noise: (f64, f64, f64),
}

impl Plan {
    /// Draws the random fault schedule of a run with the given options and number of units.
    pub fn new(rng: &mut ChaCha8Rng, options: &Options, units: usize) -> Self {
        let scenario = options.scenario;
        let begin = rng.random_range(3 * SECOND..8 * SECOND);
        let mut calm = begin + rng.random_range(10 * SECOND..30 * SECOND);
        let mut faults = draw_faults(rng, options, units, begin..calm);

        // A patient run covers more virtual time, so there are fewer of them.
        let is_patient = rng.random_bool(if scenario.only_stalls() { 0.5 } else { 0.15 });
        let timing = if is_patient {
            TimingProfile::Patient
        } else {
            TimingProfile::Fast
        };
        let bound = bound(&options.timing(timing));
        if scenario.only_stalls() {
            (faults, calm) = draw_stalls(rng, scenario, &Timing::of(timing));
        }
        if is_patient && scenario != Scenario::Busy {
            for profile in [TimingProfile::Fast, TimingProfile::Patient]
                .into_iter()
                .take(rng.random_range(0..=2))
            {
                faults.push((rng.random_range(begin..calm), Fault::SetTiming(profile)));
            }
        }

        let loses_regions = scenario == Scenario::RegionLoss;
        let absence =
            scenario.has_faults() && rng.random_bool(if loses_regions { 0.6 } else { ABSENCE });
        let mut heal = calm;
        if absence {
            heal += FAULT_MAX + bound + rng.random_range(SECOND..8 * SECOND);
            let time = rng.random_range(begin..calm);
            if loses_regions {
                faults.extend(region_faults::draw(rng, time, heal - time));
            } else {
                faults.push((time, draw_absence(rng, scenario, heal - time)));
            }
        }
        if scenario.restores() {
            // Some time apart, so that units may have moved, failed over and moved back in between.
            for _ in 0..rng.random_range(1..=2) {
                let backup = rng.random_range(begin / 2..calm);
                faults.push((backup, Fault::Backup));
                faults.push((
                    rng.random_range(backup..heal.max(backup + SECOND)),
                    Fault::Restore,
                ));
            }
        }
        if scenario.breaks_parts() {
            heal = heal.max(PARTS_HEALED);
            faults.extend(draw_part_faults(rng, scenario));
        }
        faults.sort_by_key(|(time, _)| *time);
        let moves = if matches!(scenario, Scenario::Calm | Scenario::Busy | Scenario::Parts) {
            0
        } else {
            rng.random_range(0..=6)
        };
        let lossy = scenario.cuts() && rng.random_bool(0.5);
        let noise = if lossy {
            (
                rng.random_range(0.0..0.2),
                rng.random_range(0.0..0.1),
                rng.random_range(0.0..0.03),
            )
        } else {
            (0.0, 0.0, 0.0)
        };
        Self {
            faults,
            timing,
            bound,
            faults_end: calm,
            absence,
            moves: (0..moves).map(|_| rng.random_range(begin..heal)).collect(),
            heal,
            end: heal + RECOVERY_MAX,
            fast: rng.random_bool(0.5),
            slow_link: std::array::from_fn(|_| scenario.has_faults() && rng.random_bool(0.3)),
            slow_replay: std::array::from_fn(|_| {
                scenario != Scenario::Calm && rng.random_bool(0.3)
            }),
            at_step: if scenario.crashes() && rng.random_bool(0.7) {
                rng.random_range(1..=15)
            } else {
                0
            },
            noise,
        }
    }
}

fn draw_faults(
    rng: &mut ChaCha8Rng,
    options: &Options,
    units: usize,
    when: Range<Micros>,
) -> Vec<(Micros, Fault)> {
    if options.scenario == Scenario::RegionLoss {
        let events = (0..rng.random_range(1..=3)).map(|_| {
            let (time, duration) = (
                rng.random_range(when.clone()),
                rng.random_range(SECOND..FAULT_MAX),
            );
            region_faults::draw(rng, time, duration)
        });
        return events.flatten().collect();
    }

    let count = if options.scenario.has_faults() {
        rng.random_range(1..=10)
    } else {
        0
    };
    let mut faults: Vec<(Micros, Fault)> = Vec::new();

    for _ in 0..count {
        // Correlated faults: some closely follow the previous one.
        let time = if let Some(&(previous, _)) = faults.last()
            && rng.random_bool(0.4)
        {
            previous + rng.random_range(0..2_500 * MS)
        } else {
            rng.random_range(when.clone())
        };
        faults.push((time, draw(rng, options, units)));
    }

    faults
}

fn draw_part_faults(rng: &mut ChaCha8Rng, scenario: Scenario) -> Vec<(Micros, Fault)> {
    let count = if scenario == Scenario::Parts {
        1
    } else {
        rng.random_range(1..=3)
    };

    (0..count)
        .map(|_| {
            (
                rng.random_range(PART_FAULT_TIMES),
                Fault::Part(PartFault::draw(rng)),
            )
        })
        .collect()
}

/// Draws stalls, and returns them with the time by which all have ended.
fn draw_stalls(
    rng: &mut ChaCha8Rng,
    scenario: Scenario,
    timing: &Timing,
) -> (Vec<(Micros, Fault)>, Micros) {
    let is_tolerable = scenario == Scenario::Busy;
    let mut faults = Vec::new();
    let mut time = rng.random_range(5 * SECOND..8 * SECOND);
    let mut end = time;
    for _ in 0..rng.random_range(2..=4) {
        let kind = rng.random_range(0..5);
        let limit = match kind {
            0 if is_tolerable => DISK_STALL_MAX,
            _ if is_tolerable => timing.stall_ms_max() * MS,
            _ if rng.random_bool(0.3) => STALL_MAX,
            _ => FAULT_MAX,
        };
        let duration = rng.random_range(SECOND..=limit);
        let dc = rng.random_range(0..DC_COUNT);
        faults.push((
            time,
            match kind {
                0 => Fault::Stall(dc, duration),
                1 => Fault::Freeze(Proc::Agent(dc), duration),
                2 => Fault::Freeze(Proc::Control, duration),
                3 => Fault::Pause(dc, duration),
                _ => Fault::PauseAll(duration),
            },
        ));

        // Stalls add up unless a renewal succeeds between them.
        end = end.max(time + duration + 3 * timing.renew_ms * MS);
        time = if is_tolerable {
            end
        } else {
            rng.random_range(time..end)
        };
    }

    (faults, end)
}

/// Takes a data center down by power loss, pause or isolation.
fn draw_absence(rng: &mut ChaCha8Rng, scenario: Scenario, duration: Micros) -> Fault {
    let dc = rng.random_range(0..DC_COUNT);
    match rng.random_range(0..4) {
        0..=1 if scenario.crashes() => Fault::PowerOff(dc, duration),
        2 if scenario.crashes() => Fault::Pause(dc, duration),
        _ if scenario.cuts() => Fault::Cut(isolation(dc), duration),
        _ => Fault::PowerOff(dc, duration),
    }
}

fn random_replica(rng: &mut ChaCha8Rng, units: usize) -> ReplicaId {
    ReplicaId {
        dc: rng.random_range(0..DC_COUNT),
        unit: rng.random_range(0..units),
    }
}

fn random_process(rng: &mut ChaCha8Rng, units: usize, with_guards: bool) -> Proc {
    match rng.random_range(0..10) {
        0..=1 => Proc::Control,
        2..=4 => Proc::Agent(rng.random_range(0..DC_COUNT)),
        5 if with_guards => Proc::Guard(random_replica(rng, units)),
        5..=8 => Proc::Postgres(random_replica(rng, units)),
        _ => Proc::Gateway(rng.random_range(0..DC_COUNT)),
    }
}

pub(crate) fn random_duration(rng: &mut ChaCha8Rng) -> Micros {
    if rng.random_bool(0.5) {
        rng.random_range(10 * MS..1_500 * MS)
    } else {
        rng.random_range(SECOND..FAULT_MAX)
    }
}

fn draw(rng: &mut ChaCha8Rng, options: &Options, units: usize) -> Fault {
    let scenario = options.scenario;
    let duration = random_duration(rng);
    loop {
        let fault = match rng.random_range(0..12) {
            0..=1 if scenario.crashes() => Fault::Crash(random_process(rng, units, true)),
            2..=3 if scenario.crashes() => {
                Fault::Freeze(random_process(rng, units, options.freezes_guards), duration)
            }
            4 if scenario.crashes() => Fault::Pause(rng.random_range(0..DC_COUNT), duration),
            5 if scenario.crashes() => Fault::PowerOff(rng.random_range(0..DC_COUNT), duration),
            6..=8 if scenario.cuts() => Fault::Cut(random_cut(rng), duration),
            9 if scenario.crashes() => Fault::Stall(rng.random_range(0..DC_COUNT), duration),
            10 => Fault::Cancel(random_replica(rng, units)),
            11 => Fault::LoseSlot(random_replica(rng, units)),
            _ => continue,
        };
        return fault;
    }
}

/// Draws a random network cut. The cut separates one site from one other site or from all other sites, on one channel
/// or all channels, in one direction or both.
fn random_cut(rng: &mut ChaCha8Rng) -> Cut {
    let site = rng.random_range(0..=CONTROL_SITE);
    let others: Vec<usize> = if rng.random_bool(0.5) {
        (0..SITE_COUNT).filter(|other| *other != site).collect()
    } else {
        vec![(site + rng.random_range(1..=CONTROL_SITE)) % (CONTROL_SITE + 1)]
    };
    let channels = if rng.random_bool(0.5) {
        Channel::ALL.to_vec()
    } else {
        vec![Channel::ALL[rng.random_range(0..Channel::ALL.len())]]
    };

    let direction = rng.random_range(0..4);
    let mut links = Vec::new();
    for other in others {
        if direction != 0 {
            links.push((site, other));
        }
        if direction != 1 {
            links.push((other, site));
        }
    }

    Cut { channels, links }
}

/// Isolates a data center in both directions.
pub(crate) fn isolation(dc: Dc) -> Cut {
    let others = (0..SITE_COUNT).filter(|other| *other != dc);
    Cut {
        channels: Channel::ALL.to_vec(),
        links: others
            .flat_map(|other| [(dc, other), (other, dc)])
            .collect(),
    }
}
