//! The flow policy, and its agreement with the compiled ACLs.

use std::net::SocketAddrV4;

use dujiang_api::Scope;
use dujiang_iaas::application_flows;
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

const SHOP: &str = "emei/web/prod/shop";
const RATES: &str = "leshan/web/prod/rates";
const TRIAL: &str = "emei/web/dev/trial";
const LEGACY: &str = "leshan/web/prod/legacy";

fn cloud_with_applications() -> Cloud {
    let mut cloud = cloud();
    for path in [SHOP, RATES, TRIAL] {
        let spec = json!({"command": "a", "data_centers": ["a"], "instances": 1, "routes": [], "cpu_millis": 10, "memory_mib": 16});
        cloud.put("Application", path, spec);
    }

    cloud.put(
        "ExternalSystem",
        LEGACY,
        json!({"address": "192.0.2.7", "prefix_length": 28, "health_port": 23}),
    );
    cloud
}

fn rule(from: &str, to: &str, port: u16) -> serde_json::Value {
    json!({"from": from, "to": to, "ports": [port], "reason": "test"})
}

#[test]
fn verdicts_for_applications_agree_with_their_compiled_flows() {
    let mut cloud = cloud_with_applications();
    cloud.put("FlowRule", "leshan/web/prod/telnet", rule(SHOP, LEGACY, 23));
    cloud.put("FlowRule", "leshan/web/prod/calls", rule(SHOP, RATES, 443));
    cloud.put(
        "FlowRule",
        "leshan/web/prod/wide",
        rule("emei/web/dev", "leshan/web/prod", 443),
    );

    let inventory = &cloud.inventory;
    let flows =
        |path: &str| application_flows::compile(inventory, &inventory.applications[&id(path)]);
    let reaches = |from: &str, host: u8, port: u16| {
        let address = SocketAddrV4::new([192, 0, 2, host].into(), port);
        flows(from).egress.iter().any(|rule| rule.allows(address))
    };
    assert!(reaches(SHOP, 15, 23) && !reaches(SHOP, 16, 23));

    for (from, to, port, expected) in [
        (SHOP, LEGACY, 23, true),
        (SHOP, LEGACY, 24, false),
        (TRIAL, LEGACY, 23, false),
        (TRIAL, LEGACY, 443, true),
        (RATES, LEGACY, 24, true),
        (SHOP, RATES, 443, true),
        (RATES, SHOP, 443, false),
        (TRIAL, RATES, 443, false),
    ] {
        let verdict = application_flows::check(
            inventory,
            &parse(from),
            &parse(to),
            Protocol::Tcp,
            port,
            None,
        )
        .unwrap();
        let is_compiled = if to == LEGACY {
            reaches(from, 7, port)
        } else {
            flows(to).callers.contains(&id(from))
        };

        assert_eq!(
            (verdict.allowed, is_compiled),
            (expected, expected),
            "{from} -> {to}:{port}"
        );
    }
}

#[test]
fn rejects_rules_that_cannot_apply_to_an_application() {
    let mut cloud = cloud_with_applications();
    for (from, to, port, cause) in [
        (RATES, SHOP, 8080, "only service calls"),
        (TRIAL, SHOP, 443, "dev/test"),
        (LEGACY, SHOP, 443, "clients of a gateway"),
        (RATES, "emei/web/prod/a", 80, "to a machine"),
    ] {
        let problem = cloud
            .try_put("FlowRule", "emei/web/prod/rule", rule(from, to, port))
            .err();
        assert!(format!("{problem:?}").contains(cause), "{problem:?}");
    }
}
