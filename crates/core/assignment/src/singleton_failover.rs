//! Chooses the host of an application's singletons.
//!
//! The host changes only after its lease has ended. In a handover, the host stops the singletons and releases the
//! lease. In a failover, the lease expires, and the host's kernel has killed the singletons.

use dujiang_api::application::singleton::SingletonStatus;
use dujiang_api::storage::replicated_volume::FULL;
use dujiang_types::HostId;

/// The least time between two moves that try to cure singletons which are not ready, in milliseconds. If the program
/// itself is broken, no move helps.
const REMEDY_INTERVAL_MS: u64 = 600_000;

/// What is known about the host that holds the lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holder {
    /// No host holds the lease, or the lease has ended.
    None,
    /// The host does not report, but its lease has not ended.
    Silent,
    /// The host does not report, and no peer confirms that its lease has expired.
    Unproven,
    /// The host reports that a singleton is not ready, for this reason.
    NotReady(String),
    /// The host reports all singletons as ready.
    Ready,
}

/// The leader's memory of how long an application's singletons have not been ready.
#[derive(Debug, Clone, Copy, Default)]
pub struct RemedyTimer {
    not_ready_since_ms: Option<u64>,
    moved_ms: Option<u64>,
}

impl RemedyTimer {
    fn allows_move(self, now_ms: u64) -> bool {
        self.moved_ms
            .is_none_or(|moved_ms| now_ms >= moved_ms + REMEDY_INTERVAL_MS)
    }
}

/// The observations from which the next status of an application's singletons follows.
#[derive(Debug, Clone)]
pub struct SingletonView {
    /// Whether the application is active and needs the lease.
    pub is_wanted: bool,
    /// The reporting hosts that can run the singletons and are not being drained, best first.
    pub candidates: Vec<HostId>,
    /// Whether the best candidate is in the data center of the database's primary, and the holder is not.
    pub is_away_from_primary: bool,
    /// The state of the host that holds the lease.
    pub holder: Holder,
    /// How long the singletons may be not ready before they move to another host, in milliseconds.
    pub not_ready_ms_max: u64,
    /// The time on the leader's monotonic clock, in milliseconds.
    pub now_ms: u64,
}

impl SingletonView {
    /// Returns the status that follows `old`.
    pub fn decide(&self, old: &SingletonStatus, timer: &mut RemedyTimer) -> SingletonStatus {
        let other = self
            .candidates
            .iter()
            .find(|host| old.host.as_ref() != Some(host));
        let is_stuck = self.is_stuck(timer);
        let reason = match &self.holder {
            Holder::None => return self.elect(old, other.or(self.candidates.first())),
            Holder::Unproven => Some(
                "the host does not report, and may still run the singletons; reconnect the host, or remove the host if it is lost",
            ),
            Holder::Silent => Some("the host does not report; waiting for its lease to expire"),
            Holder::NotReady(reason) => Some(reason.as_str()),
            Holder::Ready => None,
        };

        let is_silent = matches!(self.holder, Holder::Silent | Holder::Unproven);
        let is_candidate = old
            .host
            .as_ref()
            .is_some_and(|host| self.candidates.contains(host));
        // A starting program may be in the middle of its migration. Singletons that have just left a host on which they
        // were stuck do not return for the primary's sake.
        let follows = self.is_away_from_primary
            && self.holder == Holder::Ready
            && timer.allows_move(self.now_ms);
        let moves = other.is_some() && !is_silent && (is_stuck || follows || !is_candidate);
        if moves && is_stuck {
            timer.moved_ms = Some(self.now_ms);
        }

        let stopping = old.stopping || moves || !self.is_wanted;
        let reason = if stopping && !is_silent {
            Some("the host is stopping the singletons")
        } else {
            reason
        };
        SingletonStatus {
            stopping,
            ready: reason.is_none(),
            reason: reason.map(str::to_owned),
            ..old.clone()
        }
    }

    fn is_stuck(&self, timer: &mut RemedyTimer) -> bool {
        // A full volume is full on every host.
        if !matches!(&self.holder, Holder::NotReady(reason) if !reason.ends_with(FULL)) {
            timer.not_ready_since_ms = None;
            return false;
        }

        let since_ms = *timer.not_ready_since_ms.get_or_insert(self.now_ms);
        self.now_ms >= since_ms + self.not_ready_ms_max && timer.allows_move(self.now_ms)
    }

    fn elect(&self, old: &SingletonStatus, best: Option<&HostId>) -> SingletonStatus {
        let (host, epoch, reason) = match best {
            _ if !self.is_wanted => (None, old.epoch, "no singleton is meant to run"),
            None => (None, old.epoch, "no host can run the singletons"),
            Some(host) => (
                Some(host.clone()),
                old.epoch.next(),
                "the host is starting the singletons",
            ),
        };

        SingletonStatus {
            host,
            epoch,
            reason: Some(reason.to_owned()),
            ..SingletonStatus::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use dujiang_types::Epoch;

    use super::*;

    fn decide(
        holder: Holder,
        candidates: &[&str],
        now_ms: u64,
        timer: &mut RemedyTimer,
    ) -> SingletonStatus {
        let old = SingletonStatus {
            host: "a".parse().ok(),
            epoch: Epoch(1),
            ..SingletonStatus::default()
        };
        let view = SingletonView {
            is_wanted: true,
            is_away_from_primary: candidates.first() == Some(&"home"),
            candidates: candidates
                .iter()
                .map(|host| host.parse().unwrap())
                .collect(),
            holder,
            not_ready_ms_max: 60_000,
            now_ms,
        };
        view.decide(&old, timer)
    }

    #[test]
    fn host_changes_only_after_the_lease_has_ended() {
        // The expected values are the host, the epoch, `stopping` and `ready`.
        for (holder, candidates, expected) in [
            (Holder::Ready, &["b", "a"][..], (Some("a"), 1, false, true)),
            (Holder::Ready, &["b"], (Some("a"), 1, true, false)),
            (Holder::Ready, &[], (Some("a"), 1, false, true)),
            (Holder::Ready, &["home", "a"], (Some("a"), 1, true, false)),
            (
                Holder::NotReady(String::new()),
                &["home", "a"],
                (Some("a"), 1, false, false),
            ),
            (Holder::Silent, &["home"], (Some("a"), 1, false, false)),
            (Holder::Unproven, &["b"], (Some("a"), 1, false, false)),
            (
                Holder::None,
                &["home", "b"],
                (Some("home"), 2, false, false),
            ),
            (Holder::None, &["a", "b"], (Some("b"), 2, false, false)),
            (Holder::None, &["a"], (Some("a"), 2, false, false)),
            (Holder::None, &[], (None, 1, false, false)),
        ] {
            let new = decide(holder.clone(), candidates, 0, &mut RemedyTimer::default());
            let host = new.host.as_ref().map(HostId::as_str);
            assert_eq!(
                (host, new.epoch.0, new.stopping, new.ready),
                expected,
                "{holder:?} {candidates:?}"
            );
        }
    }

    #[test]
    fn broken_singleton_moves_at_most_once_in_ten_minutes() {
        let mut timer = RemedyTimer::default();
        let moves: Vec<u64> = (0..1_000)
            .filter(|second| {
                decide(
                    Holder::NotReady(String::new()),
                    &["a", "b"],
                    second * 1_000,
                    &mut timer,
                )
                .stopping
            })
            .collect();

        assert_eq!(moves, [60, 660]);
    }
}
