//! Proves which replicas hold every acknowledged commit, and chooses the replica to promote.
//!
//! A commit is acknowledged as soon as some standbys have it, so no standby is known in advance to have all commits.
//! The proof uses quorums. A commit acknowledged under a claim is on the claim's primary and on W of the N members of
//! its sync set. Any R = N - W + 1 members include a member that has the commit (R + W > N). WALs on one timeline are
//! prefixes of each other, so the longest WAL among those R members holds all such commits.
//!
//! For example, the primary of unit-1 in chengdu-1 is lost. Its sync set is {chengdu-2, guiyang-1} with W = 1, so
//! R = 2. chengdu-2 reports WAL up to 0/5000 and guiyang-1 up to 0/4F00, so chengdu-2 is *complete*: it holds every
//! acknowledged commit. Without the report of guiyang-1 nothing is proven, because guiyang-1 alone might have
//! acknowledged a commit at 0/5100.
//!
//! The data of the claim's own primary, or of a later primary, proves the claim without a quorum.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::unit::Claim;
use dujiang_types::{DcId, Epoch, Position};

/// A replica that has stopped streaming and reported its final WAL position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Detached {
    /// The replica's timeline and WAL flush position.
    pub position: Position,
    /// The highest epoch under which the replica's data was promoted. Such data holds every commit of that epoch and,
    /// because the promotion was proven, of all earlier epochs.
    pub primary_epoch: Option<Epoch>,
}

/// The error for an election in which no replica can be proven to have every acknowledged commit of an epoch, so that
/// no replica may be promoted safely.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "commits of epoch {epoch} may be missing: needs {primary}{}",
    alternative(*shortfall, absent)
)]
pub struct Unproven {
    /// The epoch whose acknowledged commits cannot be proven to be on any reporting replica.
    pub epoch: Epoch,
    /// The data center of that epoch's primary, whose data alone would be sufficient proof.
    pub primary: DcId,
    /// How many more of the absent members are needed.
    pub shortfall: usize,
    /// The members of that epoch's sync set that have not reported their final WAL position.
    pub absent: BTreeSet<DcId>,
}

/// Formats the end of the error message: the absent members whose reports could replace the primary's report. Empty if
/// too few members are absent to make up the shortfall.
fn alternative(shortfall: usize, absent: &BTreeSet<DcId>) -> String {
    if absent.len() < shortfall {
        return String::new();
    }

    let names: Vec<_> = absent.iter().map(DcId::as_str).collect();
    format!(", or {shortfall} more of {}", names.join(", "))
}

/// The read quorum of a claim: how many members of the sync set must report, so that at least one of these members
/// holds every acknowledged commit.
pub(crate) fn quorum(claim: &Claim) -> usize {
    (claim.set.members.len() + 1).saturating_sub(usize::from(claim.set.required_acks))
}

/// The lowest WAL position proven to hold every acknowledged commit of the claim. `None` if no commit can
/// have been acknowledged.
fn floor(claim: &Claim, detached: &BTreeMap<DcId, Detached>) -> Result<Option<Position>, Unproven> {
    let members = detached
        .iter()
        .filter(|(dc, _)| claim.set.members.contains(*dc));
    let by_members = members.clone().map(|(_, replica)| replica.position).max();
    if members.count() >= quorum(claim) {
        return Ok(by_members);
    }

    // Without a quorum, a primary of that or a later epoch suffices. Taking the maximum makes the result
    // independent of iteration order.
    let owners = detached
        .values()
        .filter(|replica| replica.primary_epoch >= Some(claim.epoch));
    if let Some(position) = owners.map(|replica| replica.position).max() {
        return Ok(Some(position));
    }

    let present = claim
        .set
        .members
        .iter()
        .filter(|dc| detached.contains_key(*dc))
        .count();
    Err(Unproven {
        epoch: claim.epoch,
        primary: claim.primary.clone(),
        shortfall: quorum(claim) - present,
        absent: claim
            .set
            .members
            .iter()
            .filter(|dc| !detached.contains_key(*dc))
            .cloned()
            .collect(),
    })
}

/// Finds the detached replicas that provably hold every acknowledged commit, and so can be promoted without loss. Fails
/// if too few replicas have reported to prove one of the `claims`.
pub fn complete(
    claims: &[Claim],
    detached: &BTreeMap<DcId, Detached>,
) -> Result<BTreeSet<DcId>, Unproven> {
    let mut floors = Vec::with_capacity(claims.len());
    for claim in claims {
        floors.push((claim, floor(claim, detached)?));
    }

    let holds_all = |detached: &Detached| {
        floors.iter().all(|(claim, floor)| {
            detached.primary_epoch >= Some(claim.epoch)
                || floor.is_none_or(|floor| detached.position >= floor)
        })
    };
    Ok(detached
        .iter()
        .filter(|(_, replica)| holds_all(replica))
        .map(|(dc, _)| dc.clone())
        .collect())
}

/// Chooses the replica to promote among the `reachable` replicas that are proven to hold every acknowledged commit. The
/// order of preference is: the current home, the highest WAL position, the home's region, and the first name.
///
/// The position outranks the region, because a standby that is ahead of the winner cannot follow the winner without a
/// new copy.
pub fn winner(
    claims: &[Claim],
    detached: &BTreeMap<DcId, Detached>,
    reachable: &BTreeSet<DcId>,
    home: &DcId,
    is_in_home_region: impl Fn(&DcId) -> bool,
) -> Result<Option<DcId>, Unproven> {
    let complete = complete(claims, detached)?;
    let candidates: Vec<&DcId> = complete
        .iter()
        .filter(|dc| reachable.contains(*dc))
        .collect();
    if candidates.contains(&home) {
        return Ok(Some(home.clone()));
    }

    // `max_by_key` returns the last of several equal items, so reversing makes the first name win a tie.
    Ok(candidates
        .into_iter()
        .rev()
        .max_by_key(|dc| (detached[*dc].position, is_in_home_region(dc)))
        .cloned())
}

#[cfg(test)]
mod tests {
    use dujiang_api::unit::SyncSet;
    use dujiang_types::Lsn;
    use proptest::prelude::*;

    use super::*;

    fn dc(name: &str) -> DcId {
        DcId::new(name).unwrap()
    }

    fn claim(epoch: u64, primary: &str, members: &[&str], need: u8) -> Claim {
        let members = members.iter().map(|member| dc(member)).collect();
        Claim {
            epoch: Epoch(epoch),
            primary: dc(primary),
            set: SyncSet {
                members,
                required_acks: need,
            },
        }
    }

    fn at(timeline: u32, flushed: u64, primary_epoch: Option<u64>) -> Detached {
        Detached {
            position: Position {
                timeline,
                flushed: Lsn(flushed),
            },
            primary_epoch: primary_epoch.map(Epoch),
        }
    }

    fn replicas(items: &[(&str, Detached)]) -> BTreeMap<DcId, Detached> {
        items.iter().map(|(name, d)| (dc(name), *d)).collect()
    }

    fn names_of(result: Result<BTreeSet<DcId>, Unproven>) -> Option<String> {
        result
            .ok()
            .map(|set| set.iter().map(DcId::as_str).collect::<Vec<_>>().join(" "))
    }

    type Case<'a> = (
        &'a str,
        Vec<Claim>,
        Vec<(&'a str, Detached)>,
        Option<&'a str>,
    );

    #[test]
    fn proves_claims_by_quorum() {
        let any_1_of_bc = claim(1, "a", &["b", "c"], 1);
        let only_c = claim(1, "a", &["c"], 1);
        let b = ("b", at(1, 90, None));
        let c = ("c", at(1, 80, None));
        let a = ("a", at(1, 99, Some(1)));
        #[rustfmt::skip]
        let cases: &[Case] = &[
            ("both members: the longer log is complete", vec![any_1_of_bc.clone()], vec![b, c], Some("b")),
            ("one of two members proves nothing", vec![any_1_of_bc.clone()], vec![b], None),
            ("the only member suffices", vec![only_c.clone()], vec![c], Some("c")),
            ("not a member: proves nothing", vec![only_c.clone()], vec![b], None),
            ("the primary's own data suffices", vec![any_1_of_bc.clone()], vec![a], Some("a")),
            ("with the primary alone, a shorter member is not complete", vec![any_1_of_bc.clone()], vec![a, c], Some("a")),
            ("with both members the primary's unacknowledged tail is not needed", vec![any_1_of_bc.clone()], vec![a, b, c], Some("a b")),
            ("while the set changes both must be proven", vec![only_c.clone(), any_1_of_bc.clone()], vec![c], None),
            ("and both members prove both, but c must not be behind b", vec![only_c.clone(), any_1_of_bc.clone()], vec![b, c], Some("b")),
            ("a set that could not acknowledge proves itself", vec![claim(1, "a", &[], 1)], vec![c], Some("c")),
            ("asynchronous: only the primary's data", vec![claim(1, "a", &["b", "c"], 0)], vec![b, c], None),
            ("a later promotion holds what was before", vec![any_1_of_bc.clone(), claim(2, "b", &["c"], 1)],
                vec![("b", at(2, 91, Some(2)))], Some("b")),
            ("a promotion that never happened leaves the older claim", vec![any_1_of_bc.clone(), claim(2, "b", &["c"], 1)], vec![c], None),
            ("timeline first: a long old log does not win", vec![claim(2, "b", &["a", "c"], 1)],
                vec![("a", at(1, 999, Some(1))), ("c", at(2, 50, None))], Some("c")),
        ];

        for (case, claims, reports, expected) in cases {
            assert_eq!(
                names_of(complete(claims, &replicas(reports))).as_deref(),
                *expected,
                "{case}"
            );
        }
    }

    #[test]
    fn prefers_home_among_reachable() {
        let claims = [claim(1, "a", &["b", "c"], 1)];
        let reports = replicas(&[
            ("a", at(1, 90, Some(1))),
            ("b", at(1, 90, None)),
            ("c", at(1, 90, None)),
        ]);
        let reachable = |names: &[&str]| names.iter().map(|name| dc(name)).collect::<BTreeSet<_>>();
        let win = |names: &[&str]| {
            winner(&claims, &reports, &reachable(names), &dc("a"), |_| false).unwrap()
        };
        assert_eq!(win(&["a", "b", "c"]), Some(dc("a")));
        assert_eq!(win(&["b", "c"]), Some(dc("b")));
        assert_eq!(win(&[]), None);
    }

    proptest! {
        /// For any sync set, flush positions and subset of reporting replicas, a complete replica holds every
        /// acknowledged commit.
        #[test]
        fn complete_replicas_hold_all_commits(
            flushed in proptest::collection::vec(0_u64..20, 4),
            members in proptest::collection::btree_set(1_usize..4, 0..4),
            need in 0_u8..4,
            visible in proptest::collection::btree_set(0_usize..4, 0..5),
        ) {
            // Replica 0 is the primary and has everything: 20 records.
            let all = ["p", "q", "r", "s"];
            let mut positions = flushed;
            positions[0] = 20;
            let mut of_members: Vec<u64> = members.iter().map(|member| positions[*member]).collect();
            of_members.sort_unstable_by(|left, right| right.cmp(left));
            let acknowledged = match usize::from(need) {
                0 => 20,
                acks if acks > of_members.len() => 0,
                acks => of_members[acks - 1],
            };
            let member_names: Vec<&str> = members.iter().map(|member| all[*member]).collect();
            let claims = [claim(1, "p", &member_names, need)];
            let reports: BTreeMap<DcId, Detached> = visible
                .iter()
                .map(|index| (dc(all[*index]), at(1, positions[*index], (*index == 0).then_some(1))))
                .collect();
            if let Ok(complete) = complete(&claims, &reports) {
                for name in complete {
                    prop_assert!(reports[&name].position.flushed.0 >= acknowledged);
                }
            }
        }
    }
}
