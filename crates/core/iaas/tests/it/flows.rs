//! The flow policy, and its agreement with the compiled ACLs.

use std::net::SocketAddrV4;

use dujiang_iaas::acl::Acl;
use dujiang_iaas::flow::{self, FlowVerdict};
use dujiang_iaas::kinds::{Endpoint, Protocol};
use dujiang_iaas::{application_flows, machine_flows};
use dujiang_types::Scope;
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
        cloud.put("FloatingAddress", name, json!({"machine": id(name)}));
    }
    cloud
}

/// The verdict that follows from the compiled ACLs.
fn check(cloud: &Cloud, from: &str, to: &str, port: u16) -> FlowVerdict {
    machine_flows::check(
        &cloud.inventory,
        &parse(from),
        &parse(to),
        Protocol::Tcp,
        port,
    )
    .unwrap()
    .0
}

fn passes(cloud: &Cloud, from: &str, to: &str, port: u16) -> bool {
    let verdict = check(cloud, from, to, port);
    assert!(!verdict.enforced, "no engine has applied the ACLs");
    verdict.allowed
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
        ("emei/web/prod/a", SHOP, 5432, "database: true"),
    ] {
        let problem = cloud
            .try_put("FlowRule", "emei/web/prod/rule", rule(from, to, port))
            .err();
        assert!(format!("{problem:?}").contains(cause), "{problem:?}");
    }
}

#[test]
fn rule_allows_nothing_without_a_usable_address() {
    let mut cloud = cloud();
    let [from, _, to, ..] = MACHINES;
    cloud.put(
        "FlowRule",
        "emei/web/prod/all",
        rule(from, "emei/web/prod", 80),
    );
    cloud.put(
        "ExternalSystem",
        "emei/web/prod/hidden",
        json!({"address": "172.16.0.9", "health_port": 80}),
    );
    cloud.put(
        "LoadBalancer",
        "emei/web/prod/idle",
        json!({"machines": ["a"], "ports": [80]}),
    );
    assert_eq!(check(&cloud, from, to, 80).addresses, ["10.2.0.2:80"]);

    cloud.mark_deleted("FloatingAddress", to);
    for (to, cause) in [
        (to, "create a FloatingAddress"),
        ("emei/web/prod/hidden", "overlaps its subnet"),
        ("emei/web/prod/idle", "no running machine"),
    ] {
        let verdict = check(&cloud, from, to, 80);
        assert!(
            !verdict.allowed && verdict.reason.contains(cause),
            "{verdict:?}"
        );
    }
}

fn cloud_with_a_database() -> Cloud {
    let mut cloud = cloud_with_applications();
    cloud.put("Host", "one", json!({"dc": "a", "address": "127.0.11.1"}));
    cloud.edit("Host", "one", |host| {
        host.spec["address"] = json!("10.9.0.1");
    });
    cloud.edit("Application", RATES, |application| {
        application.spec["database"] = json!(true);
        application.status["placement"] =
            json!({"one": {"dc": "a", "has_replica": true, "cache_port": 1, "ports": []}});
    });

    cloud
}

#[test]
fn machines_and_applications_connect_only_as_rules_say() {
    let mut cloud = cloud_with_a_database();
    let [trial, _, named, neighbor, _] = MACHINES;
    cloud.put("FlowRule", "emei/web/prod/http", rule(RATES, named, 80));
    cloud.put("FlowRule", "leshan/web/prod/sql", rule(named, RATES, 5432));
    cloud.assert_rejects(
        "FlowRule",
        "leshan/web/prod/trial",
        rule(trial, RATES, 5432),
        "dev/test",
    );
    let flows =
        application_flows::compile(&cloud.inventory, &cloud.inventory.applications[&id(RATES)]);
    cloud.edit("Application", RATES, |application| {
        application.status["flows"] = json!(flows);
    });

    // Only the proxy can refuse a machine to which all ports of its host are open.
    let stranger = "leshan/web/prod/stranger";
    cloud.put("Machine", stranger, machine("small"));
    cloud.edit("ExternalSystem", LEGACY, |system| {
        system.spec["address"] = json!("10.9.0.1");
    });
    assert!(passes(&cloud, stranger, LEGACY, 11000));
    assert!(!passes(&cloud, stranger, RATES, 5432));
    assert_eq!(json!(flows.database_clients), json!(["10.2.0.1/32"]));

    assert_eq!(
        check(&cloud, named, RATES, 5432).addresses,
        ["10.9.0.1:11000"]
    );
    for (from, to, port, expected) in [
        (RATES, named, 80, true),
        (RATES, named, 22, false),
        (RATES, neighbor, 80, false),
        (TRIAL, named, 80, false),
        (neighbor, RATES, 5432, false),
        (named, RATES, 443, false),
    ] {
        assert_eq!(
            passes(&cloud, from, to, port),
            expected,
            "{from} -> {to}:{port}"
        );
    }
}

#[test]
fn machine_cannot_take_over_the_rules_of_an_application() {
    let mut cloud = cloud_with_applications();
    cloud.put("FlowRule", "leshan/web/prod/telnet", rule(SHOP, LEGACY, 23));

    cloud.assert_rejects("Machine", SHOP, machine("small"), "choose another name");
    cloud.put("Machine", TRIAL, machine("small"));
}

#[test]
fn pods_have_no_flows_with_machines() {
    let mut cloud = cloud_with_a_database();
    let [_, _, target, ..] = MACHINES;
    cloud.put(
        "FlowRule",
        "emei/web/prod/wide",
        rule("leshan/web/prod", target, 80),
    );
    assert!(passes(&cloud, RATES, target, 80));

    cloud.edit("Application", RATES, |application| {
        application.spec["image"] = json!("rates:1");
    });
    cloud.assert_rejects(
        "FlowRule",
        "emei/web/prod/named",
        rule(RATES, target, 80),
        "Kubernetes",
    );
    for (from, to, port) in [(RATES, target, 80), (target, RATES, 5432)] {
        let verdict = check(&cloud, from, to, port);
        assert!(
            !verdict.allowed && verdict.reason.contains("Kubernetes"),
            "{verdict:?}"
        );
    }

    // A Pod can have its node's address.
    let acl = Acl::of(&cloud.inventory, &cloud.inventory.machines[&id(target)]);
    assert!(!acl.summary().concat().contains("10.9.0.1"));
}

#[test]
fn outbound_only_system_cannot_connect_to_machines() {
    let mut cloud = cloud();
    let system = "emei/web/dev/sms";
    cloud.put(
        "ExternalSystem",
        system,
        json!({"address": "192.0.2.7", "health_port": 443, "outbound_only": true}),
    );

    assert!(passes(&cloud, MACHINES[0], system, 443));
    assert!(!passes(&cloud, system, MACHINES[0], 443));
}
