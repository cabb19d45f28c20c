//! Tests of routing table compilation and request routing.

use std::collections::BTreeMap;

use dujiang_api::application::route::KeyForm;
use dujiang_types::{SlotRange, slot_of};
use proptest::prelude::*;

use super::*;
use crate::UnitRoute;
use crate::key::tests::{NUMERIC, numeric_key};
use crate::table::ApplicationRoute;

fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

fn rule(prefix: &str, key: KeySource) -> RouteRule {
    RouteRule {
        prefix: prefix.to_owned(),
        key,
        limits: None,
        aliases: false,
        deduplicates: false,
        affinity: None,
    }
}

fn unit(name: &str, home: &str, mode: Mode, slots: &str) -> UnitRoute {
    UnitRoute {
        unit: UnitId::new(name).unwrap(),
        application: AppId::new("shop").unwrap(),
        epoch: Epoch(7),
        home: host(home),
        mode,
        slots: vec![slots.parse().unwrap()],
        database: None,
    }
}

fn table() -> RoutingTable {
    let routes = vec![
        rule("/v1/orders/", KeySource::Segment { form: NUMERIC }),
        rule(
            "/v1/customers/",
            KeySource::Segment {
                form: KeyForm::Hash,
            },
        ),
        rule(
            "/v1/",
            KeySource::Header {
                name: "x-customer".to_owned(),
                form: KeyForm::Hash,
            },
        ),
        rule("/", KeySource::None),
    ];

    let instances = BTreeMap::from([(host("a"), vec!["127.0.0.1:1".parse().unwrap()])]);
    let other = ApplicationRoute {
        routes: vec![rule("/v1/search/", KeySource::None)],
        ..ApplicationRoute::default()
    };
    RoutingTable {
        version: Revision(3),
        units: vec![
            unit("u1", "a", Mode::Forward, "0-5000"),
            unit("u2", "b", Mode::Forward, "5001-10000"),
            unit("u3", "a", Mode::Hold, "10001-16000"),
            unit("u4", "c", Mode::Forward, "16001-16100"),
        ],
        mesh: BTreeMap::from([(host("b"), "127.0.0.2:7200".parse().unwrap())]),
        data_centers: [].into(),
        dns: None,
        drained: [].into(),
        proxies: dujiang_api::net::proxies::TrustedProxies::default(),
        is_incomplete: false,
        restarting: None,
        revoked: [].into(),
        backends: vec![BackendRoute {
            legacy_of: None,
            ca: None,
            address: "10.9.0.7:80".parse().unwrap(),
            prefixes: ["/legacy/", "/v1/orders/7"].map(str::to_owned).into(),
        }],
        applications: BTreeMap::from([
            (
                AppId::new("shop").unwrap(),
                ApplicationRoute {
                    routes,
                    instances,
                    ..ApplicationRoute::default()
                },
            ),
            (AppId::new("zsearch").unwrap(), other),
        ]),
    }
}

fn target(path: &str, key: HeaderText<'static>) -> Result<Target, Code> {
    let compiled = CompiledTable::new(&table(), &host("a"));
    compiled
        .target(None, path, |name| {
            if name == "x-customer" {
                key
            } else {
                HeaderText::Absent
            }
        })
        .map_err(|error| error.code)
}

#[test]
fn destination_follows_home_and_mode() {
    let compiled = CompiledTable::new(&table(), &host("a"));
    let destinations: Vec<_> = compiled
        .units
        .iter()
        .map(|unit| unit.destination.clone())
        .collect();
    let mesh = Destination::Mesh {
        home: host("b"),
        address: "127.0.0.2:7200".parse().unwrap(),
    };
    assert_eq!(
        destinations,
        [
            Destination::Local,
            mesh,
            Destination::Hold,
            Destination::Hold
        ]
    );
    assert_eq!(compiled.applications[0].instances.len(), 1);
    assert!(
        CompiledTable::new(&table(), &host("b")).applications[0]
            .instances
            .is_empty()
    );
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
    assert_eq!(
        target("/v1/customers//x", none),
        Err(Code::RoutingKeyMissing)
    );
    assert_eq!(
        target("/v1/x", HeaderText::One(b"")),
        Err(Code::RoutingKeyMissing)
    );
    assert_eq!(target("/v1/x", HeaderText::Many), Err(Code::RequestInvalid));
    assert_eq!(
        target("/v1/x", HeaderText::One(&[0xff])),
        Err(Code::RequestInvalid)
    );
    assert_eq!(target("/v1/orders/12", none), Err(Code::RoutingKeyInvalid));
    assert_eq!(target("/v1/customers/%zz", none), Err(Code::RequestInvalid));
    assert_eq!(target("/v1/customers/%ff", none), Err(Code::RequestInvalid));
    assert_eq!(target("/v1/customers/%4", none), Err(Code::RequestInvalid));

    let order = numeric_key(5001, 9);
    assert_eq!(
        target(&format!("/v1/orders/{order}/entries"), none),
        Ok(Target::Unit(1))
    );

    let unowned = numeric_key(16_200, 9);
    assert_eq!(
        target(&format!("/v1/orders/{unowned}"), none),
        Err(Code::SlotUnowned)
    );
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
    for path in [
        "/v1/customers/..",
        "/v1/customers/../x",
        "/.",
        "/a/%2e%2E/b",
        "/a/.%2e",
    ] {
        assert_eq!(
            target(path, HeaderText::Absent),
            Err(Code::RequestInvalid),
            "{path}"
        );
    }
    for path in ["/.well-known", "/...", "/a.b", "/%2f"] {
        assert_eq!(
            target(path, HeaderText::Absent),
            Ok(Target::Application(0)),
            "{path}"
        );
    }
}

#[test]
fn first_unit_wins_overlapping_slot() {
    let mut table = table();
    table
        .units
        .push(unit("late", "a", Mode::Forward, "0-16383"));
    let compiled = CompiledTable::new(&table, &host("a"));
    assert_eq!(compiled.unit_of(0, Slot::new(5000).unwrap()), Ok(0));
    assert_eq!(compiled.unit_of(0, Slot::new(16_383).unwrap()), Ok(4));
}

proptest! {
    #[test]
    fn compiled_slots_match_table(slot in 0_u16..SLOT_COUNT, cuts in prop::collection::vec(0_u16..SLOT_COUNT, 0..6)) {
        let mut table = table();
        table.units = cuts
            .as_chunks::<2>().0.iter()
            .enumerate()
            .map(|(index, pair)| {
                let first = pair[0].min(pair[1]);
                let last = pair[0].max(pair[1]);
                let mut unit = unit(&format!("u{index}"), "a", Mode::Forward, "0-0");
                unit.slots = vec![SlotRange { first: Slot::new(first).unwrap(), last: Slot::new(last).unwrap() }];
                unit
            })
            .collect();
        let compiled = CompiledTable::new(&table, &host("a"));
        let slot = Slot::new(slot).unwrap();
        let owner = compiled.unit_of(0, slot).ok().map(|index| compiled.units[index].unit.clone());
        prop_assert_eq!(owner, table.unit_of(slot).map(|route| route.unit.clone()));
    }

    #[test]
    fn arbitrary_input_never_panics(path in "(/[a-z0-9.%/?]{0,20}|\\PC{0,30})", key in prop::collection::vec(any::<u8>(), 0..20)) {
        let compiled = CompiledTable::new(&table(), &host("a"));
        let _ = compiled.target(None, &path, |_| HeaderText::One(&key));
    }

    #[test]
    fn header_and_path_keys_agree(key in "[a-zA-Z0-9]{1,20}") {
        let compiled = CompiledTable::new(&table(), &host("a"));
        let by_path = compiled.target(None, &format!("/v1/customers/{key}"), |_| HeaderText::Absent);
        let by_header = compiled.target(None, "/v1/x", |_| HeaderText::One(key.as_bytes()));
        prop_assert_eq!(by_path, by_header);
        if let Ok(Target::Unit(unit)) = by_path {
            prop_assert!(table().units[unit].slots[0].contains(slot_of(key.as_bytes())));
        }
    }
}

#[test]
fn backend_overrides_only_a_catch_all_rule() {
    assert_eq!(
        target("/legacy/x?y=1", HeaderText::Absent),
        Ok(Target::Backend(0))
    );
    assert_eq!(
        target("/legacy", HeaderText::Absent),
        Ok(Target::Application(0))
    );
    assert_ne!(
        target("/v1/orders/7", HeaderText::Absent),
        Ok(Target::Backend(0))
    );
    assert_eq!(
        target("/legacy/../v1/orders/", HeaderText::Absent),
        Err(Code::RequestInvalid)
    );
}

#[test]
fn patch_reproduces_the_next_table() {
    let mut next = RoutingTable {
        version: Revision(9),
        ..table()
    };
    next.units[2].mode = Mode::Forward;

    let patch = table().diff(&next).unwrap();
    assert_eq!(patch.units.len(), 1);
    assert_eq!(table().patched(patch.clone()).as_ref(), Some(&next));
    assert_eq!(next.clone().patched(patch), None);

    next.mesh.clear();
    assert_eq!(table().diff(&next), None);
}

#[test]
fn private_application_gets_only_its_own_hostnames() {
    let mut table = table();
    let routes = vec![rule("/v1/orders/x", KeySource::None)];
    let hostnames = vec!["other.example".to_owned()];
    let route = ApplicationRoute {
        routes,
        hostnames,
        is_private: true,
        ..ApplicationRoute::default()
    };
    table
        .applications
        .insert(AppId::new("other").unwrap(), route);

    let compiled = CompiledTable::new(&table, &host("a"));
    let application = |host| {
        let owner = compiled.owner(host).map(|(owner, _)| owner);
        let target = compiled.target(owner, "/v1/orders/x", |_| HeaderText::Absent);
        target
            .ok()
            .and_then(|target| compiled.application_of(target))
    };
    assert_eq!(
        application("Other.example.:8080"),
        compiled.application("other")
    );
    assert_ne!(application("shop.example"), compiled.application("other"));
}

#[test]
fn falls_back_to_the_same_data_center_first() {
    let hosts = [("a", "x", 1), ("b", "y", 2), ("c", "x", 3)].map(|(name, dc, port)| {
        (
            host(name),
            dc.parse().unwrap(),
            SocketAddr::from(([127, 0, 0, 1], port)),
        )
    });
    let instances = hosts
        .iter()
        .map(|(host, _, address)| (host.clone(), vec![*address]))
        .collect();

    let table = RoutingTable {
        mesh: hosts
            .iter()
            .map(|(host, _, address)| (host.clone(), *address))
            .collect(),
        data_centers: hosts.map(|(host, dc, _)| (host, dc)).into(),
        applications: [(
            AppId::new("shop").unwrap(),
            ApplicationRoute {
                instances,
                ..ApplicationRoute::default()
            },
        )]
        .into(),
        ..RoutingTable::default()
    };

    assert!(
        CompiledTable::new(&table, &host("a")).applications[0]
            .fallbacks
            .iter()
            .map(SocketAddr::port)
            .eq([3, 2])
    );
}

#[test]
fn service_names_resolve_within_the_callers_environment_and_subscriptions() {
    let id = |path: &str| dujiang_types::Scope::PLATFORM.resolve_id(path).unwrap();
    let caller = id("emei/web/dev/web");

    let mut table = table();
    for (path, is_granted) in [
        ("emei/web/dev/web", false),
        ("emei/web/dev/cart", false),
        ("leshan/web/dev/cart", true),
        ("leshan/web/dev/rates", true),
        ("leshan/web/dev/rates-2", true),
        ("leshan/web/dev/payroll", false),
        ("leshan/web/dev/mail", true),
        ("leshan/web/uat/mail", true),
    ] {
        let grant = Grant {
            caller: caller.clone(),
            ..Grant::default()
        };
        let route = ApplicationRoute {
            grants: is_granted.then_some(grant).into_iter().collect(),
            ..ApplicationRoute::default()
        };
        table.applications.insert(id(path).parse().unwrap(), route);
    }

    let compiled = CompiledTable::new(&table, &host("a"));
    for (service, expected) in [
        ("web", Some("emei/web/dev/web")),
        ("cart", Some("emei/web/dev/cart")),
        ("rates", Some("leshan/web/dev/rates")),
        ("mail", None),
        ("shop", None),
        (&id("leshan/web/dev/payroll"), None),
    ] {
        let callee = compiled
            .service(&caller, service)
            .map(|index| compiled.applications[index].id.to_string());
        assert_eq!(callee, expected.map(id), "{service}");
    }
}
