//! Gives each of a host's commands one of the numbers that its application has reserved for commands.

use std::collections::BTreeMap;

use dujiang_kubernetes::Workload;
use dujiang_types::AppId;

use super::workloads::HostView;

/// The distance to the further numbers of commands. Allocated numbers are lower, unless an application has thousands of
/// instances.
const STRIDE: u16 = 8_192;

/// The numbers of commands, by application and task.
type Numbers = BTreeMap<(AppId, String), u16>;

/// The command must wait until another command has ended.
#[derive(Debug, Clone, Copy)]
pub(super) struct NoneFree;

/// The numbers of the commands in this pass over the host's workloads, and in the previous pass.
#[derive(Debug, Default)]
pub(super) struct CommandNumbers {
    current: Numbers,
    earlier: Numbers,
}

impl CommandNumbers {
    /// Begins a pass. The number of a command that the pass omits is free in the following pass.
    pub(super) fn begin_pass(&mut self) {
        self.earlier = std::mem::take(&mut self.current);
    }

    /// The number of the command `workload`; `None` if the host has no numbers, as under a control plane of version 0.2.
    ///
    /// A command that cannot start takes no number from the release command for which it may wait.
    pub(super) fn of(
        &mut self,
        view: &HostView<'_>,
        workload: &Workload,
        can_start: bool,
    ) -> Result<Option<u16>, NoneFree> {
        let placement = view.placement(&workload.name);
        let allocated = placement.map_or_default(|placement| &placement.numbers.commands[..]);
        let has_generator = workload.application.spec.snowflake_workers.is_some();

        let candidates = if can_start { allocated } else { &[] };
        match self.take(
            (&workload.name, &workload.process),
            candidates,
            has_generator,
        ) {
            None if !allocated.is_empty() => Err(NoneFree),
            number => Ok(number),
        }
    }

    /// The number that a command already has, or else one that no other command has. Numbers beyond the `allocated` ones
    /// would repeat a worker of a generator of ids.
    fn take(
        &mut self,
        (application, task): (&AppId, &str),
        allocated: &[u16],
        has_generator: bool,
    ) -> Option<u16> {
        let key = (application.clone(), task.to_owned());
        let is_free = |number: &u16| {
            let mut running = self.earlier.iter().chain(&self.current);
            !running.any(|((owner, _), used)| owner == application && used == number)
        };

        let last_offset = if has_generator { 0 } else { u16::MAX };
        let mut candidates = (0..=last_offset).step_by(STRIDE.into()).flat_map(|offset| {
            allocated
                .iter()
                .filter_map(move |number| number.checked_add(offset))
        });
        let kept = self.earlier.get(&key).copied();
        let number = kept.or_else(|| candidates.find(is_free))?;

        self.current.insert(key, number);
        Some(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(numbers: &mut CommandNumbers, tasks: &[&str], has_generator: bool) -> Vec<Option<u16>> {
        numbers.begin_pass();
        let shop = "shop".parse().unwrap();
        let take = |task: &&str| numbers.take((&shop, task), &[4, 5], has_generator);
        tasks.iter().map(take).collect()
    }

    #[test]
    fn concurrent_commands_get_distinct_numbers() {
        let mut numbers = CommandNumbers::default();
        for (tasks, expected) in [
            (["b", "c", "d"], [4, 5, 8_196]),
            (["a", "c", "d"], [8_197, 5, 8_196]),
        ] {
            assert_eq!(pass(&mut numbers, &tasks, false), expected.map(Some));
        }
    }

    #[test]
    fn command_with_a_generator_waits_for_an_allocated_number() {
        let mut numbers = CommandNumbers::default();
        let mut apply = |tasks: &[&str]| pass(&mut numbers, tasks, true);

        assert_eq!(apply(&["a", "b", "c"]), [Some(4), Some(5), None]);
        assert_eq!(apply(&["b", "c"]), [Some(5), None]);
        assert_eq!(apply(&["b", "c"]), [Some(5), Some(4)]);
    }
}
