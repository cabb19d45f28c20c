//! Chooses a free [number](crate::numbers) for each Pod that waits at its gate.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::application::instances::{INSTANCES_MAX, UniqueNumbers};
use dujiang_program::machine::NUMBER_VARIABLE;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::numbers::{annotation, annotations};
use crate::pods::{self, Pod};

/// When its Deployment shrinks, Kubernetes deletes the Pods with the lowest cost.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

fn number_of(pod: &Pod) -> Option<u16> {
    let text = pod.annotations().get(&annotation(NUMBER_VARIABLE))?;
    text.parse().ok()
}

/// Whether the Pod waits at its gate.
pub(crate) fn is_waiting(pod: &Pod) -> bool {
    let conditions = pod.status.iter().flat_map(|status| &status.conditions);
    conditions
        .flatten()
        .any(|condition| condition.reason.as_deref() == Some("SchedulingGated"))
}

/// Whether the Pod's number has left the host's `numbers`, so that another host may get that number.
pub(crate) fn is_revoked(pod: &Pod, numbers: &UniqueNumbers) -> bool {
    number_of(pod)
        .is_some_and(|own| !numbers.is_empty() && !numbers.iter().any(|number| number == own))
}

/// The numbers that the agent has chosen, by the UID of their Pod. The watch may not show a choice yet.
#[derive(Debug, Default)]
pub(crate) struct Grants(BTreeMap<Option<String>, u16>);

impl Grants {
    /// Forgets the Pods that are not among `pods`.
    pub(crate) fn retain(&mut self, pods: &[Pod]) {
        self.0
            .retain(|uid, _| pods.iter().any(|pod| pod.metadata.uid == *uid));
    }

    /// The patch that opens the gate of `pod`, which is one of the `instances` of a workload. `siblings` are all Pods of
    /// the application on this host. `None` while no number is free.
    pub(crate) fn grant<'a>(
        &mut self,
        pod: &Pod,
        instances: impl Iterator<Item = u16> + Clone,
        numbers: &UniqueNumbers,
        siblings: impl Iterator<Item = &'a Pod>,
    ) -> Option<Value> {
        let mut patch = json!({"spec": {"schedulingGates": null}});
        // A control plane of version 0.2 allocates no numbers.
        if numbers.is_empty() {
            return Some(patch);
        }

        let held = |pod: &Pod| number_of(pod).or_else(|| self.0.get(&pod.metadata.uid).copied());
        let used: BTreeSet<u16> = siblings
            .filter(|other| other.metadata.uid != pod.metadata.uid && !pods::has_ended(other))
            .filter_map(held)
            .collect();

        // The Pods of a lost node keep their numbers. Their replacements borrow the numbers of the other revision.
        let spare = instances.clone().map(|instance| instance ^ INSTANCES_MAX);
        let (instance, number) = instances
            .chain(spare)
            .filter_map(|instance| Some((instance, numbers.of_instance(instance)?)))
            .filter(|(_, number)| held(pod).is_none_or(|own| own == *number))
            .find(|(_, number)| !used.contains(number))?;
        self.0.insert(pod.metadata.uid.clone(), number);

        // A smaller Deployment loses the numbers of its last instances, so their Pods must go first.
        let mut annotations = annotations(number);
        let cost = -i32::from(instance % INSTANCES_MAX);
        annotations.insert(DELETION_COST.to_owned(), cost.to_string());
        patch["metadata"] = json!({"annotations": annotations});
        Some(patch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str, number: Option<u16>, phase: &str) -> Pod {
        let metadata = json!({"uid": uid, "annotations": number.map(annotations)});
        let pod = json!({"metadata": metadata, "spec": {}, "status": {"phase": phase}});
        serde_json::from_value(pod).unwrap()
    }

    fn two_instances() -> UniqueNumbers {
        UniqueNumbers {
            web: vec![10, 11, 12, 13],
            ..UniqueNumbers::default()
        }
    }

    /// The numbers that the pending Pods among `pods` get.
    fn granted(grants: &mut Grants, pods: &[Pod]) -> Vec<Option<u16>> {
        grants.retain(pods);
        let waiting = pods.iter().filter(|pod| number_of(pod).is_none());
        waiting
            .map(|pod| {
                let patch = grants.grant(pod, 0..2, &two_instances(), pods.iter())?;
                let number = &patch["metadata"]["annotations"][annotation(NUMBER_VARIABLE)];
                number.as_str()?.parse().ok()
            })
            .collect()
    }

    #[test]
    fn choice_holds_until_the_watch_shows_it() {
        let mut grants = Grants::default();
        let [first, second] = ["a", "b"].map(|uid| pod(uid, None, "Pending"));

        assert_eq!(
            granted(&mut grants, std::slice::from_ref(&second)),
            [Some(10)]
        );
        assert_eq!(granted(&mut grants, &[first, second]), [Some(12), Some(10)]);
    }

    #[test]
    fn number_is_free_only_once_its_pod_has_ended() {
        for (phases, expected) in [
            (&["Running", "Running"][..], Some(11)),
            (&["Running", "Failed"], Some(12)),
            (&["Running"; 4], None),
        ] {
            let holders = [10, 12, 11, 13].into_iter().zip(phases);
            let mut pods: Vec<Pod> = holders
                .map(|(number, phase)| pod(&number.to_string(), Some(number), phase))
                .collect();
            pods.push(pod("new", None, "Pending"));

            assert_eq!(granted(&mut Grants::default(), &pods), [expected]);
        }
    }

    #[test]
    fn number_that_the_host_has_lost_is_revoked() {
        for (number, expected) in [(Some(13), false), (Some(14), true), (None, false)] {
            let pod = pod("a", number, "Running");
            assert_eq!(is_revoked(&pod, &two_instances()), expected);
        }
    }
}
