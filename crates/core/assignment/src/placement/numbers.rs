//! Gives each instance of an application a number that no other instance has.
//!
//! * A running instance keeps its number.
//! * Numbers are taken in a cycle. A host that is cut off may still run its instances after the placement has dropped it,
//!   so a freed number is the last to be taken again.
//! * The numbers in use differ modulo 32 while that is possible, because some Snowflake libraries see only those bits.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::application::Application;
use dujiang_api::application::instances::{InstancePlacement, UniqueNumbers};
use dujiang_api::application::numbers::{DERIVED_WORKERS, for_commands};
use dujiang_api::application::process::ProcessSpec;
use dujiang_api::application::workload::Workload;
use dujiang_types::HostId;

/// The generators that a Snowflake id can tell apart. Only an application that needs more numbers gets higher ones.
const CYCLE: u16 = 1_024;
const REMAINDERS: u16 = DERIVED_WORKERS;

/// Adds and removes numbers in `next`, until each host has those that the application's revisions need.
pub(super) fn allocate(application: &Application, next: &mut BTreeMap<HostId, InstancePlacement>) {
    if matches!(
        application.spec.workload(),
        Workload::Sdk | Workload::Members(_)
    ) {
        return;
    }

    let revisions = application.status.revisions.iter();
    let processes = revisions.map(|revision| &revision.template.processes);
    let (mut workers, mut commands) = (0, 0);
    for processes in processes.chain([&application.spec.processes]) {
        let count =
            |(name, process): (&String, &ProcessSpec)| usize::from(process.worker_count(name));
        workers = workers.max(processes.iter().map(count).sum());
        commands = commands.max(for_commands(processes));
    }

    // The numbers that this plan frees still count, because their instances have yet to stop.
    let current = || {
        application
            .status
            .placement
            .values()
            .map(|host| &host.numbers)
    };
    let mut pool = Pool {
        used: current().flat_map(UniqueNumbers::iter).collect(),
        cursor: current().map(|numbers| numbers.cursor).max().unwrap_or(0),
    };

    for InstancePlacement { ports, numbers, .. } in next.values_mut() {
        pool.resize(&mut numbers.web, ports.len());
        pool.resize(
            &mut numbers.workers,
            workers * InstancePlacement::PORTS_PER_INSTANCE,
        );
        pool.resize(&mut numbers.commands, commands);
    }
    for placement in next.values_mut() {
        placement.numbers.cursor = pool.cursor;
    }
}

struct Pool {
    used: BTreeSet<u16>,
    cursor: u64,
}

impl Pool {
    fn resize(&mut self, numbers: &mut Vec<u16>, count: usize) {
        numbers.truncate(count);
        let missing = count - numbers.len();
        numbers.extend((0..missing).map_while(|_| self.take()));
    }

    /// Takes the next free number of the cycle among those with the rarest remainder.
    fn take(&mut self) -> Option<u16> {
        let remainder = |number: u16| usize::from(number % REMAINDERS);
        let mut counts = [0_usize; REMAINDERS as usize];
        for &number in &self.used {
            counts[remainder(number)] += 1;
        }

        let start = u16::try_from(self.cursor % u64::from(CYCLE)).ok()?;
        let in_cycle = (0..CYCLE)
            .map(|step| (step, (start + step) % CYCLE))
            .filter(|(_, number)| !self.used.contains(number))
            .min_by_key(|&(_, number)| counts[remainder(number)]);
        let number = match in_cycle {
            Some((step, number)) => {
                self.cursor += u64::from(step) + 1;
                number
            }
            None => (CYCLE..=u16::MAX).find(|number| !self.used.contains(number))?,
        };

        self.used.insert(number);
        Some(number)
    }
}
