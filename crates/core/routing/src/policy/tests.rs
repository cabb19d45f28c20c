//! Tests of traffic policies, on a clock in milliseconds.

use std::time::Duration;

use serde_json::{Value, json};

use super::Outcome::{
    Cancelled, CircuitOpen, ConcurrencyLimited, Failed, RateLimited, Succeeded, TimedOut,
};
use super::{Enforcer, Outcome, Rejection, Ticket, held_dependencies};
use crate::boundary::LenientPath;
use crate::decision::CompiledTable;

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

struct Fixture {
    enforcer: Enforcer,
    specs: Value,
}

impl Fixture {
    fn new(specs: Value) -> Self {
        let mut fixture = Self {
            enforcer: Enforcer::default(),
            specs,
        };
        fixture.update(&[], 0);
        fixture
    }

    fn update(&mut self, held: &[&str], at: u64) {
        for spec in self.specs.as_object_mut().unwrap().values_mut() {
            spec["application"] = json!("shop");
        }
        let specs = serde_json::from_value(self.specs.clone()).unwrap();
        let held = held.iter().map(|unit| unit.parse().unwrap()).collect();
        self.enforcer.update(&specs, &held, ms(at));
    }

    fn admit(&mut self, at: u64) -> Result<Ticket, Rejection> {
        self.enforcer.admit("front", &LenientPath::new("/"), ms(at))
    }

    /// Makes a request that ends at once with `outcome`, unless the request is rejected.
    fn call(&mut self, at: u64, outcome: Outcome) -> Outcome {
        match self.admit(at) {
            Ok(mut ticket) => {
                self.enforcer.finish(&mut ticket, outcome, ms(at));
                outcome
            }
            Err(rejection) => rejection.outcome,
        }
    }
}

#[test]
fn matches_caller_and_every_spelling_of_the_path() {
    let mut fixture =
        Fixture::new(json!({"a": {"caller": "front", "prefix": "/v1/orders/", "timeout_ms": 1}}));

    for (caller, path, expected) in [
        ("front", "/v1/orders", true),
        ("front", "/v1/orders/7", true),
        ("front", "//V1;a/./%6frders", true),
        ("front", "/x/..;/v1/orders", true),
        ("front", "/v1/orders/..%2fx", true),
        ("front", "/x/v1/orders", false),
        ("front", "/v1/orders-old", false),
        ("front", "/v1", false),
        ("other", "/v1/orders", false),
    ] {
        let ticket = fixture
            .enforcer
            .admit(caller, &LenientPath::new(path), ms(0))
            .unwrap();
        assert_eq!(
            fixture.enforcer.deadline(&ticket).is_some(),
            expected,
            "{caller} {path}"
        );
    }
}

#[test]
fn matches_every_spelling_of_a_dubbo_method() {
    for (prefix, path, expected) in [
        ("/shop.Pricing/quote", "/shop.Pricing/$invoke", true),
        ("/shop.Pricing/quote", "/shop.Pricing/%24invokeAsync", true),
        ("/shop.Pricing/quote", "/shop.Pricing/quote.json", true),
        ("/shop.Pricing/quote", "/shop.Pricing/quote~S", true),
        ("/shop.Pricing", "/retail/shop.Pricing:1.0/quote", true),
        ("/retail/shop.Pricing", "/shop.Pricing/quote", true),
        ("/v2.0/shop.Pricing:1.0", "/shop.Pricing/quote", true),
        ("/Pricing/quote", "/Pricing/$invoke", true),
        ("/api/v1.0", "/admin/v1.0/users", false),
        ("/shop.Pricing/quote", "/shop.Pricing/quoteAll", false),
        ("/shop.Pricing", "/shop.PricingAdmin/$invoke", false),
    ] {
        assert_eq!(
            LenientPath::new(path).may_start_with(prefix),
            expected,
            "{prefix} {path}"
        );
    }
}

#[test]
fn all_policies_apply_and_a_rejection_uses_up_nothing() {
    let mut fixture = Fixture::new(json!({
        "a": {"requests_per_second": 2, "timeout_ms": 900},
        "b": {"concurrent_requests": 1, "timeout_ms": 300},
    }));
    let mut first = fixture.admit(0).unwrap();
    assert_eq!(fixture.enforcer.deadline(&first), Some((ms(300), "b")));
    assert_eq!(fixture.call(0, Succeeded), ConcurrencyLimited);

    fixture.enforcer.finish(&mut first, Cancelled, ms(0));
    assert_eq!(fixture.call(0, Succeeded), Succeeded);
    fixture.update(&[], 1);
    assert_eq!(fixture.call(499, Succeeded), RateLimited);
    assert_eq!(fixture.call(500, Succeeded), Succeeded);
}

#[test]
fn breaker_opens_and_closes() {
    // One letter per second: a success, a failure, a timeout, a cancellation, a rejection (x), or no request.
    for history in [
        "fffs",         // too few requests
        "sssfs",        // too few failures
        "ssftxxsfffs",  // opens at 50 %; a trial closes the breaker, and empties the window
        "ffffxxfxxss",  // a trial fails
        "ffffxxcxxss",  // a trial has no result
        "cccfs",        // cancellations do not count
        "fff......fx",  // the first failure is still in the window
        "fff.......fs", // the first failure has left the window
    ] {
        let mut fixture =
            Fixture::new(json!({"a": {"circuit_breaker": {"minimum_requests": 4, "open_s": 3}}}));
        for (second, letter) in (0..).zip(history.chars()) {
            let (outcome, expected) = match letter {
                's' => (Succeeded, Succeeded),
                'f' => (Failed, Failed),
                't' => (TimedOut, TimedOut),
                'c' => (Cancelled, Cancelled),
                'x' => (Succeeded, CircuitOpen),
                _ => continue,
            };
            assert_eq!(
                fixture.call(second * 1_000, outcome),
                expected,
                "{history} at {second}"
            );
        }
    }
}

#[test]
fn only_a_trial_or_new_settings_close_a_breaker() {
    let mut fixture = Fixture::new(json!({"a": {"circuit_breaker": {"minimum_requests": 1}}}));
    let mut late = fixture.admit(0).unwrap();
    fixture.call(0, Failed);
    fixture.enforcer.finish(&mut late, Succeeded, ms(1));
    fixture.update(&[], 2);
    assert_eq!(fixture.admit(1_500).unwrap_err().retry_after_s, 4);

    fixture.specs["a"]["circuit_breaker"]["open_s"] = json!(60);
    fixture.update(&[], 1_600);
    assert_eq!(fixture.call(1_600, Succeeded), Succeeded);
}

#[test]
fn running_requests_count_after_an_edit_but_not_after_a_deletion() {
    let mut fixture = Fixture::new(json!({"a": {"concurrent_requests": 5}}));
    let mut old = fixture.admit(0).unwrap();
    fixture.specs["a"]["concurrent_requests"] = json!(1);
    fixture.update(&[], 0);
    assert_eq!(fixture.call(0, Succeeded), ConcurrencyLimited);

    for specs in [json!({}), json!({"a": {"concurrent_requests": 1}})] {
        fixture.specs = specs;
        fixture.update(&[], 0);
    }
    fixture.admit(0).unwrap();
    fixture.enforcer.finish(&mut old, Succeeded, ms(0));
    assert_eq!(fixture.call(0, Succeeded), ConcurrencyLimited);
}

fn strict() -> Fixture {
    Fixture::new(
        json!({"a": {"timeout_ms": 500, "concurrent_requests": 1, "circuit_breaker": {"minimum_requests": 1}}}),
    )
}

#[test]
fn move_trips_no_policy() {
    let mut fixture = strict();
    let mut running = fixture.admit(0).unwrap();
    fixture.update(&["stock"], 100);
    let mut waiting = fixture.admit(200).unwrap();
    assert_eq!(
        fixture.enforcer.try_start(&mut waiting, ms(1_000)),
        Ok(false)
    );
    assert_eq!(fixture.enforcer.deadline(&running), Some((ms(30_600), "a")));

    fixture.update(&[], 2_000);
    assert_eq!(fixture.enforcer.deadline(&running), Some((ms(3_500), "a")));
    fixture.enforcer.finish(&mut running, Failed, ms(3_100));
    assert_eq!(
        fixture.enforcer.try_start(&mut waiting, ms(3_100)),
        Ok(true)
    );
    assert_eq!(fixture.call(3_100, Succeeded), ConcurrencyLimited);
}

#[test]
fn endless_hold_is_an_outage_and_hides_no_later_move() {
    let mut fixture = strict();
    fixture.update(&["stock"], 0);
    let mut running = fixture.admit(0).unwrap();
    let mut waiting = fixture.admit(0).unwrap();
    fixture.update(&["stock"], 20_000);
    assert!(
        fixture
            .enforcer
            .try_start(&mut waiting, ms(30_000))
            .is_err()
    );
    fixture.enforcer.finish(&mut running, Failed, ms(30_000));
    assert_eq!(fixture.call(30_000, Failed), Failed);
    assert_eq!(fixture.call(30_000, Succeeded), CircuitOpen);

    fixture.update(&["stock", "shop"], 40_000);
    let trial = fixture.admit(40_000).unwrap();
    assert_eq!(fixture.enforcer.deadline(&trial), Some((ms(70_500), "a")));
}

#[test]
fn hold_affects_all_transitive_callers_and_nobody_else() {
    let grant = |caller| json!({"caller": caller, "api": "", "prefixes": ["/"]});
    let unit = |name, mode| json!({"unit": name, "application": name, "epoch": 1, "home": "a", "mode": mode, "slots": []});
    let table = json!({"version": 1, "mesh": {}, "units": [unit("stock", "hold"), unit("mail", "closed")], "applications": {
        "front": {},
        "shop": {"grants": [grant("front"), grant("stock")]},
        "stock": {"grants": [grant("shop")]},
        "mail": {"grants": [grant("stock")]},
    }});
    let table = CompiledTable::new(
        &serde_json::from_value(table).unwrap(),
        &"a".parse().unwrap(),
    );

    assert_eq!(
        json!(held_dependencies(&table)),
        json!({"front": ["stock"], "shop": ["stock"], "stock": ["stock"]})
    );
}

#[test]
fn only_server_errors_are_failures() {
    let failures: Vec<u8> = (0..=17)
        .filter(|code: &u8| Outcome::of_grpc(code.to_string().as_bytes()) == Failed)
        .collect();
    assert_eq!(failures, [2, 4, 12, 13, 14, 15, 17]);
    assert_eq!(
        [404, 429, 500].map(Outcome::of_http),
        [Succeeded, Succeeded, Failed]
    );
}
