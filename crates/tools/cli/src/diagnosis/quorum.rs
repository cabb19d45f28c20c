//! Checks which losses the control store's quorum survives.

use std::collections::BTreeSet;

use dujiang_api::datacenter::DataCenter;
use dujiang_api::status::Status;
use dujiang_api::status::diagnosis::{Check, Finding};
use dujiang_types::validation::join;

pub(super) const PLACEMENT: Check = Check("quorum");

/// An etcd member of the control store, with its location, for the check of which losses the quorum survives. A witness
/// counts as a data center and a region of its own.
#[derive(Debug, Clone, Copy)]
struct Member<'a> {
    dc: &'a str,
    region: &'a str,
    is_voting: bool,
}

/// Checks whether the control store keeps its quorum after the loss of any one data center or region. Only members that
/// are observed to vote count as survivors.
pub(super) fn check_placement(status: &Status, data_centers: &[DataCenter]) -> Finding {
    let members = status.hosts.values().filter_map(|host| {
        let dc = host.dc.as_str();
        let data_center = data_centers.iter().find(|candidate| candidate.name() == dc);

        Some(Member {
            dc,
            region: data_center.map_or(dc, |found| found.spec.region.as_str()),
            is_voting: host.member.as_ref()?.is_voting(),
        })
    });

    assess(&members.collect::<Vec<_>>())
}

fn assess(members: &[Member<'_>]) -> Finding {
    if members.is_empty() {
        return PLACEMENT.warning(
            "the control store is embedded in one server",
            "for production, install three control hosts with `dujiang init` and `dujiang join`",
        );
    }

    let data_centers = indispensable(members, |member| member.dc);
    let regions = indispensable(members, |member| member.region);
    if !data_centers.is_empty() {
        PLACEMENT.failed(
            format!(
                "the loss of any of these data centers ends the quorum: {}",
                join(data_centers)
            ),
            "have voting members in three data centers; see the runbook StoreMemberDown",
        )
    } else if !regions.is_empty() {
        PLACEMENT.warning(
            format!("the loss of any of these regions ends the quorum: {}", join(regions)),
            "give both regions equally many control hosts and add a witness, or rehearse the runbook RegionLoss",
        )
    } else {
        PLACEMENT.passed("it survives the loss of any data center or region")
    }
}

/// Returns the failure domains whose loss would leave the remaining voting members without a majority. `domain_of`
/// gives a member's data center or region.
fn indispensable<'a>(
    members: &[Member<'a>],
    domain_of: fn(&Member<'a>) -> &'a str,
) -> BTreeSet<&'a str> {
    let mut domains: BTreeSet<&str> = members.iter().map(domain_of).collect();
    domains.retain(|lost| {
        let survivors = members
            .iter()
            .filter(|member| member.is_voting && domain_of(member) != *lost);
        survivors.count() <= members.len() / 2
    });

    domains
}

#[cfg(test)]
mod tests {
    use dujiang_api::status::diagnosis::Outcome;

    use super::*;

    #[test]
    fn names_the_losses_that_end_the_quorum() {
        // The letter is the region, and `!` marks a member that is down.
        for (layout, outcome, ending) in [
            ("a1 b1 w1", Outcome::Passed, "region"),
            ("a1 a2 b1 b2 w1", Outcome::Passed, "region"),
            ("a1 a2 b1", Outcome::Warning, ": a"),
            ("a1 a2 b1 w1", Outcome::Warning, ": a"),
            ("a1 b1 w1!", Outcome::Failed, ": a1, b1"),
            ("a1", Outcome::Failed, ": a1"),
            ("", Outcome::Warning, "one server"),
        ] {
            let members = layout.split_whitespace().map(|word| Member {
                dc: &word[..2],
                region: &word[..1],
                is_voting: !word.ends_with('!'),
            });

            let finding = assess(&members.collect::<Vec<_>>());
            assert!(
                finding.outcome == outcome && finding.detail.ends_with(ending),
                "{layout}: {finding:?}"
            );
        }
    }
}
