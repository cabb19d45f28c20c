//! The flow policy, and its agreement with the compiled ACLs.

use dujiang_api::Scope;
use dujiang_iaas::flow::{self, Direction};
use dujiang_iaas::kinds::{Endpoint, Protocol, network_of};
use proptest::prelude::*;
use serde_json::json;

use crate::fixture::{Cloud, id, machine};

const MACHINES: [&str; 5] = [
    "emei/web/dev/a",
    "emei/web/dev/b",
    "emei/web/prod/a",
    "emei/web/prod/b",
    "leshan/web/dev/a",
];

fn cloud() -> Cloud {
    let mut cloud = Cloud::new();
    for name in MACHINES {
        cloud.put("Machine", name, machine("small"));
    }
    cloud
}

/// Evaluates a packet as the engine does: it needs egress from its source's network and ingress into its destination's.
fn passes(cloud: &Cloud, from: &str, to: &str, port: u16) -> bool {
    let inventory = &cloud.inventory;
    let [source, destination] =
        [from, to].map(|name| flow::address_of(&inventory.machines[&id(name)].status).unwrap());
    [(Direction::Egress, from), (Direction::Ingress, to)]
        .into_iter()
        .all(|(direction, name)| {
            flow::acl(
                inventory,
                &inventory.networks[&network_of(&inventory.machines[&id(name)])],
            )
            .iter()
            .any(|rule| {
                let has_service = rule.service.as_ref().is_none_or(|(protocol, ports)| {
                    *protocol == Protocol::Tcp && ports.contains(&port)
                });
                rule.direction == direction
                    && rule.source.contains(&source)
                    && rule.destination.contains(&destination)
                    && has_service
            })
        })
}

fn parse(text: &str) -> Endpoint {
    Endpoint::parse(&Scope::PLATFORM, text).unwrap()
}

fn endpoint() -> impl Strategy<Value = &'static str> {
    (prop::sample::select(MACHINES.to_vec()), any::<bool>())
        .prop_map(|(name, whole)| if whole { &name[..name.len() - 2] } else { name })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn verdicts_agree_with_acls(rules in prop::collection::vec((endpoint(), endpoint(), 80_u16..82), 0..4)) {
        let mut cloud = cloud();
        for (index, (from, to, port)) in rules.into_iter().enumerate() {
            let name = format!("{}/rule{index}", parse(to).environment);
            // A rule within one environment is rejected.
            let _ = cloud.try_put("FlowRule", &name, json!({"from": from, "to": to, "ports": [port], "reason": "test"}));
        }
        for (from, to) in MACHINES.into_iter().flat_map(|from| MACHINES.map(|to| (from, to))) {
            let verdict = flow::check(&cloud.inventory, &parse(from), &parse(to), Protocol::Tcp, 80).unwrap();
            prop_assert_eq!(verdict.allowed, passes(&cloud, from, to, 80), "{} -> {}", from, to);
            prop_assert!(!verdict.enforced, "no engine has applied the ACLs");
        }
    }
}

#[test]
fn rule_is_one_way_and_ends_with_its_source() {
    let mut cloud = cloud();
    let [from, _, to, ..] = MACHINES;
    assert!(!passes(&cloud, from, to, 80));

    cloud.put(
        "FlowRule",
        "emei/web/prod/http",
        json!({"from": "emei/web/dev", "to": to, "ports": [80], "reason": "test"}),
    );
    assert_eq!(
        [(from, to, 80), (from, to, 81), (to, from, 80)]
            .map(|(a, b, port)| passes(&cloud, a, b, port)),
        [true, false, false]
    );

    cloud.edit("Environment", "emei/web/dev", |environment| {
        environment.metadata.uid = "recreated".to_owned();
    });
    assert!(!passes(&cloud, from, to, 80));
}
