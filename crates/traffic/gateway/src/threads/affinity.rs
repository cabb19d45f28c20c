//! CPU affinity of worker threads.
//!
//! Linux tends to place threads that wake each other on one core, where two busy workers delay each other by
//! a 4 ms tick. Workers are therefore pinned if there is exactly one per core.

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Returns the CPU core to which each of `threads` worker threads should be pinned. The list is empty, and no worker is
/// pinned, unless the process may use exactly that many cores.
pub(crate) fn assign_cores(threads: usize) -> Vec<usize> {
    let allowed = match sched_getaffinity(None) {
        Ok(set) => set,
        Err(error) => {
            tracing::warn!(%error, "cannot read the CPU affinity; workers are not pinned");
            return Vec::new();
        }
    };
    if usize::try_from(allowed.count()) != Ok(threads) {
        return Vec::new();
    }

    (0..CpuSet::MAX_CPU)
        .filter(|core| allowed.is_set(*core))
        .collect()
}

pub(crate) fn pin_current_thread(core: usize) {
    let mut only = CpuSet::new();
    only.set(core);
    if let Err(error) = sched_setaffinity(None, &only) {
        tracing::warn!(core, %error, "cannot pin the worker thread");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_only_with_one_core_per_worker() {
        let cores = usize::try_from(sched_getaffinity(None).unwrap().count()).unwrap();
        let placed = assign_cores(cores);
        assert_eq!(placed.len(), cores);
        assert!(placed.is_sorted_by(|a, b| a < b), "cores are distinct");
        assert!(assign_cores(cores + 1).is_empty());
        assert!(assign_cores(0).is_empty());

        let core = placed[cores - 1];
        let seen = std::thread::spawn(move || {
            pin_current_thread(core);
            assign_cores(1)
        });
        assert_eq!(seen.join().unwrap(), [core]);
    }
}
