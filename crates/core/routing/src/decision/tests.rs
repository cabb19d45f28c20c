//! Tests of routing table compilation and request routing.

use std::collections::BTreeMap;

use dujiang_api::SlotRange;
use dujiang_api::platform::KeyForm;
use proptest::prelude::*;

use super::*;
use crate::key::tests::{NUMERIC, numeric_key};
use crate::table::ApplicationRoute;
use crate::{UnitRoute, slot_of};

fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

fn rule(prefix: &str, key: KeySource) -> RouteRule {
    RouteRule { prefix: prefix.to_owned(), key }
}

fn unit(name: &str, home: &str, mode: Mode, slots: &str) -> UnitRoute {
    UnitRoute {
        unit: UnitId::new(name).unwrap(),
        application: AppId::new("shop").unwrap(),
        epoch: Epoch(7),
        home: host(home),
        mode,
        slots: vec![slots.parse().unwrap()],
    }
}

fn table() -> RoutingTable {
    let routes = vec![
        rule("/v1/orders/", KeySource::Segment { form: NUMERIC }),
        rule("/v1/customers/", KeySource::Segment { form: KeyForm::Hash }),
        rule("/v1/", KeySource::Header { name: "x-customer".to_owned(), form: KeyForm::Hash }),
        rule("/", KeySource::None),
    ];
    let instances = BTreeMap::from([(host("a"), vec!["127.0.0.1:1".parse().unwrap()])]);
    let other =
        ApplicationRoute { routes: vec![rule("/v1/search/", KeySource::None)], instances: BTreeMap::new() };
    RoutingTable {
        version: Revision(3),
        units: vec![
            unit("u1", "a", Mode::Forward, "0-5000"),
            unit("u2", "b", Mode::Forward, "5001-10000"),
            unit("u3", "a", Mode::Hold, "10001-16000"),
            unit("u4", "c", Mode::Forward, "16001-16100"),
        ],
        mesh: BTreeMap::from([(host("b"), "127.0.0.2:7200".parse().unwrap())]),
        dns: None,
        revoked: [].into(),
        backends: vec![BackendRoute {
            address: "10.9.0.7:80".parse().unwrap(),
            prefixes: ["/legacy/", "/v1/orders/"].map(str::to_owned).into(),
        }],
        applications: BTreeMap::from([
            (AppId::new("shop").unwrap(), ApplicationRoute { routes, instances }),
            (AppId::new("zsearch").unwrap(), other),
        ]),
    }
}

fn target(path: &str, key: HeaderText<'static>) -> Result<Target, Code> {
    let compiled = CompiledTable::new(&table(), &host("a"));
    compiled
        .target(path, |name| if name == "x-customer" { key } else { HeaderText::Absent })
        .map_err(|r| r.code)
}

#[test]
fn destination_follows_home_and_mode() {
    let compiled = CompiledTable::new(&table(), &host("a"));
    let destinations: Vec<_> = compiled.units.iter().map(|u| u.destination.clone()).collect();
    let mesh = Destination::Mesh { home: host("b"), address: "127.0.0.2:7200".parse().unwrap() };
    assert_eq!(destinations, [Destination::Local, mesh, Destination::Hold, Destination::Hold]);
    assert_eq!(compiled.applications[0].instances.len(), 1);
    assert!(CompiledTable::new(&table(), &host("b")).applications[0].instances.is_empty());
}

#[test]
fn rule_precedence() {
    let none = HeaderText::Absent;
    assert_eq!(target("/openapi.json", none), Ok(Target::Application(0)));
    assert_eq!(target("/v1/search/1", none), Ok(Target::Application(1)));
    assert_eq!(target("/v1/carts", none), Err(Code::RoutingKeyMissing));
    assert_eq!(
        target("/v1/customers/123456789?x=/v1/orders/", none),
        target("/v1/x", HeaderText::One(b"123456789"))
    );
    assert_eq!(target("no-slash", none), Err(Code::RouteUnknown));
}

#[test]
fn validates_keys() {
    let none = HeaderText::Absent;
    assert_eq!(target("/v1/customers/", none), Err(Code::RoutingKeyMissing));
    assert_eq!(target("/v1/customers//x", none), Err(Code::RoutingKeyMissing));
    assert_eq!(target("/v1/x", HeaderText::One(b"")), Err(Code::RoutingKeyMissing));
    assert_eq!(target("/v1/x", HeaderText::Many), Err(Code::RequestInvalid));
    assert_eq!(target("/v1/x", HeaderText::One(&[0xff])), Err(Code::RequestInvalid));
    assert_eq!(target("/v1/orders/12", none), Err(Code::RoutingKeyInvalid));
    assert_eq!(target("/v1/customers/%zz", none), Err(Code::RequestInvalid));
    assert_eq!(target("/v1/customers/%ff", none), Err(Code::RequestInvalid));
    assert_eq!(target("/v1/customers/%4", none), Err(Code::RequestInvalid));
    let order = numeric_key(5001, 9);
    assert_eq!(target(&format!("/v1/orders/{order}/entries"), none), Ok(Target::Unit(1)));
    let unowned = numeric_key(16_200, 9);
    assert_eq!(target(&format!("/v1/orders/{unowned}"), none), Err(Code::SlotUnowned));
}

#[test]
fn decodes_percent_encoded_key() {
    assert_eq!(
        target("/v1/customers/%31%32", HeaderText::Absent),
        target("/v1/customers/12", HeaderText::Absent)
    );
}

#[test]
fn rejects_dot_segments() {
    for path in ["/v1/customers/..", "/v1/customers/../x", "/.", "/a/%2e%2E/b", "/a/.%2e"] {
        assert_eq!(target(path, HeaderText::Absent), Err(Code::RequestInvalid), "{path}");
    }
    for path in ["/.well-known", "/...", "/a.b", "/%2f"] {
        assert_eq!(target(path, HeaderText::Absent), Ok(Target::Application(0)), "{path}");
    }
}

#[test]
fn first_unit_wins_overlapping_slot() {
    let mut table = table();
    table.units.push(unit("late", "a", Mode::Forward, "0-16383"));
    let compiled = CompiledTable::new(&table, &host("a"));
    assert_eq!(compiled.unit_of(0, Slot::new(5000).unwrap()), Ok(0));
    assert_eq!(compiled.unit_of(0, Slot::new(16_383).unwrap()), Ok(4));
}

proptest! {
    #[test]
    fn compiled_slots_match_table(slot in 0_u16..SLOT_COUNT, cuts in prop::collection::vec(0_u16..SLOT_COUNT, 0..6)) {
        let mut table = table();
        table.units = cuts
            .chunks_exact(2)
            .enumerate()
            .map(|(n, pair)| {
                let (first, last) = (pair[0].min(pair[1]), pair[0].max(pair[1]));
                let mut unit = unit(&format!("u{n}"), "a", Mode::Forward, "0-0");
                unit.slots = vec![SlotRange { first: Slot::new(first).unwrap(), last: Slot::new(last).unwrap() }];
                unit
            })
            .collect();
        let compiled = CompiledTable::new(&table, &host("a"));
        let slot = Slot::new(slot).unwrap();
        let owner = compiled.unit_of(0, slot).ok().map(|i| compiled.units[i].unit.clone());
        prop_assert_eq!(owner, table.unit_of(slot).map(|u| u.unit.clone()));
    }

    #[test]
    fn arbitrary_input_never_panics(path in "(/[a-z0-9.%/?]{0,20}|\\PC{0,30})", key in prop::collection::vec(any::<u8>(), 0..20)) {
        let compiled = CompiledTable::new(&table(), &host("a"));
        let _ = compiled.target(&path, |_| HeaderText::One(&key));
    }

    #[test]
    fn header_and_path_keys_agree(key in "[a-zA-Z0-9]{1,20}") {
        let compiled = CompiledTable::new(&table(), &host("a"));
        let by_path = compiled.target(&format!("/v1/customers/{key}"), |_| HeaderText::Absent);
        let by_header = compiled.target("/v1/x", |_| HeaderText::One(key.as_bytes()));
        prop_assert_eq!(by_path, by_header);
        if let Ok(Target::Unit(unit)) = by_path {
            prop_assert!(table().units[unit].slots[0].contains(slot_of(key.as_bytes())));
        }
    }
}

#[test]
fn backend_needs_a_longer_prefix_than_any_application() {
    assert_eq!(target("/legacy/x?y=1", HeaderText::Absent), Ok(Target::Backend(0)));
    assert_eq!(target("/legacy", HeaderText::Absent), Ok(Target::Application(0)));
    assert_eq!(target("/v1/orders/", HeaderText::Absent), Err(Code::RoutingKeyMissing));
    assert_eq!(target("/legacy/../v1/orders/", HeaderText::Absent), Err(Code::RequestInvalid));
}

#[test]
fn patch_reproduces_the_next_table() {
    let mut next = RoutingTable { version: Revision(9), ..table() };
    next.units[2].mode = Mode::Forward;
    let patch = table().diff(&next).unwrap();
    assert_eq!(patch.units.len(), 1);
    assert_eq!(table().patched(patch.clone()).as_ref(), Some(&next));
    assert_eq!(next.clone().patched(patch), None);
    next.mesh.clear();
    assert_eq!(table().diff(&next), None);
}
