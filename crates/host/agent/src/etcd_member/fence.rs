//! Decides whether an etcd member may run. The module is pure: times are milliseconds of `CLOCK_BOOTTIME`.
//!
//! A quorum does not prove that a store is the latest: operators may have recovered the store from a minority while the
//! majority was down. A member therefore needs a *confirmation*, which lasts 20 s:
//!
//! 1. A confirmation begins when every other control host has answered without a later store generation.
//! 2. Each read with a quorum extends a confirmation that is still valid.
//! 3. Members pass their confirmation on to each other, together with its age.
//! 4. Once the confirmation has expired, a quorum no longer counts, and the agent stops etcd.
//!
//! For example, chengdu-1 and chengdu-2 lose power at 10:00, and an operator recovers the store on guiyang-1 at 10:30.
//! At 12:00 both Chengdu hosts return, but cannot reach guiyang-1. Two of three members would be a quorum of the old
//! store. Neither has a confirmation, so both stay stopped. When guiyang-1 answers with its later generation, they join
//! the recovered store as learners.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use dujiang_api::host::etcd_member::MemberReport;

use super::directory::MemberRecord;

const CONFIRMATION_TTL_MS: u64 = 20_000;
/// How long an etcd member keeps running with neither a quorum nor answers from all control hosts. The time outlasts
/// any tolerated stall. A recovery of the store waits this long, so that the old members have stopped.
pub const CONFIRMATION_TTL: Duration = Duration::from_millis(CONFIRMATION_TTL_MS);

/// A time-limited confirmation that an etcd member's store generation is the latest. The default value has already
/// expired.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Confirmation {
    expires_ms: u64,
}

impl Confirmation {
    /// Creates a confirmation that the etcd member's store generation is the latest, which lets the member run. The
    /// confirmation begins at `now_ms`, in milliseconds of `CLOCK_BOOTTIME`, and lasts for `CONFIRMATION_TTL`.
    pub(super) fn at(now_ms: u64) -> Self {
        Self {
            expires_ms: now_ms + CONFIRMATION_TTL_MS,
        }
    }

    /// The milliseconds since the confirmation began or was last extended; `None` once the confirmation has expired.
    pub(super) fn age_ms(self, now_ms: u64) -> Option<u64> {
        (now_ms < self.expires_ms)
            .then(|| CONFIRMATION_TTL_MS.saturating_sub(self.expires_ms - now_ms))
    }

    /// Extends the confirmation after a linearizable read has proven a quorum. An expired confirmation stays expired.
    pub(super) fn observe_quorum(&mut self, now_ms: u64) {
        if self.age_ms(now_ms).is_some() {
            *self = Self::at(now_ms);
        }
    }

    /// Updates the confirmation from the peers' answers to requests that were sent at `asked_ms`. A new confirmation
    /// begins if all control hosts answered; otherwise the newest confirmation of a peer in the same generation is
    /// inherited.
    ///
    /// The caller must have checked that no answer has a later generation than `record`.
    pub(super) fn observe_peers(
        &mut self,
        record: &MemberRecord,
        answers: &BTreeMap<IpAddr, MemberReport>,
        asked_ms: u64,
    ) {
        let is_complete = record
            .control_hosts
            .iter()
            .all(|address| answers.contains_key(address));
        let inherited = answers
            .values()
            .filter(|peer| peer.generation == record.generation)
            .filter_map(|peer| peer.confirmed_age_ms);

        if let Some(age_ms) = inherited.chain(is_complete.then_some(0)).min() {
            let expires_ms = Self::at(asked_ms).expires_ms.saturating_sub(age_ms);
            self.expires_ms = self.expires_ms.max(expires_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use dujiang_types::Revision;

    use super::*;

    const NEAR: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 2, 0, 1));
    const FAR: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 3, 0, 1));

    fn record() -> MemberRecord {
        MemberRecord {
            control_hosts: [NEAR, FAR].into(),
            ..MemberRecord::default()
        }
    }

    fn answer(confirmed_age_ms: Option<u64>) -> MemberReport {
        MemberReport {
            confirmed_age_ms,
            ..MemberReport::default()
        }
    }

    #[test]
    fn returning_majority_waits_for_every_control_host() {
        let mut own = Confirmation::default();
        own.observe_peers(&record(), &[(NEAR, answer(None))].into(), 10);
        own.observe_quorum(10);
        assert_eq!(own.age_ms(10), None);

        own.observe_peers(
            &record(),
            &[(NEAR, answer(None)), (FAR, answer(None))].into(),
            20,
        );
        assert_eq!(own.age_ms(25), Some(5));
    }

    #[test]
    fn quorum_extends_only_a_valid_confirmation() {
        let mut own = Confirmation::at(0);
        own.observe_quorum(CONFIRMATION_TTL_MS - 1);
        assert_eq!(own.age_ms(CONFIRMATION_TTL_MS), Some(1));

        own.observe_quorum(2 * CONFIRMATION_TTL_MS);
        assert_eq!(own.age_ms(2 * CONFIRMATION_TTL_MS), None);
    }

    #[test]
    fn members_cannot_keep_each_other_confirmed() {
        let mut running = Confirmation::at(0);
        let mut restarted = Confirmation::default();

        for now_ms in (0..2 * CONFIRMATION_TTL_MS).step_by(1_000) {
            restarted.observe_peers(
                &record(),
                &[(NEAR, answer(running.age_ms(now_ms)))].into(),
                now_ms,
            );
            running.observe_peers(
                &record(),
                &[(NEAR, answer(restarted.age_ms(now_ms)))].into(),
                now_ms,
            );

            assert_eq!(
                restarted.age_ms(now_ms).is_some(),
                now_ms < CONFIRMATION_TTL_MS
            );
        }
    }

    #[test]
    fn earlier_generation_confirms_nothing() {
        let later = MemberRecord {
            generation: Revision(9),
            ..record()
        };
        let mut own = Confirmation::default();

        own.observe_peers(&later, &[(NEAR, answer(Some(0)))].into(), 10);
        assert_eq!(own.age_ms(10), None);
    }
}
