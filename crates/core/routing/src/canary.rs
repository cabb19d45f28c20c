//! Decides whether a request goes to an application's canary.
//!
//! The first gateway identifies the customer for all canaries of the platform. The result travels in the W3C `baggage`
//! header, so that other gateways and later service calls decide in the same way.

use std::fmt;

use data_encoding::BASE64URL_NOPAD;
use dujiang_api::application::canary::{Cohort, HEADER_CUSTOMER};
use dujiang_types::ids::SLOT_COUNT;
use dujiang_types::scope::{name_of, sibling_id};
use dujiang_types::{Slot, slot_of};
use serde_json::Value;

use crate::boundary::percent_decode;
use crate::decision::{CompiledTable, HeaderText, Target};

/// The key of the entry in the W3C `baggage` header that carries a request's customer for canary routing.
const BAGGAGE_KEY: &str = "dujiang.customer";
/// The limits up to which every implementation must propagate all members (W3C Baggage, section 3.3.2).
const BAGGAGE_BYTES_MAX: usize = 8_192;
const BAGGAGE_MEMBERS_MAX: usize = 64;
/// The multiplier that shuffles the slots before a canary's percentage is applied, so that the percentage is spread
/// over all units. An odd multiplier maps each slot to a different position.
const SLOT_MULTIPLIER: u32 = 10_125;
/// The inverse of [`SLOT_MULTIPLIER`] modulo the number of slots, which maps a position back to its slot.
const POSITION_MULTIPLIER: u32 = 13_125;

/// The facts about a request's customer by which canaries are selected: a slot, and the customer's cohorts. The
/// `Display` form is a member of the `baggage` header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Customer {
    /// The slot that represents the customer's percentile; see [`anonymize`].
    slot: Slot,
    /// The applications in whose canary cohorts the customer is.
    cohorts: Vec<String>,
}

impl Customer {
    /// Reads the customer that an earlier gateway has identified for canary routing from the value of a W3C `baggage`
    /// header. `None` if the header has no valid `dujiang.customer` member.
    pub fn from_baggage(baggage: &str) -> Option<Self> {
        let mut parts = baggage
            .split(',')
            .find_map(|member| member.trim().strip_prefix(BAGGAGE_KEY)?.strip_prefix('='))?
            .split('.');
        Some(Self {
            slot: Slot::new(parts.next()?.parse().ok()?)?,
            cohorts: parts.map(str::to_owned).collect(),
        })
    }
}

impl fmt::Display for Customer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{BAGGAGE_KEY}={}", self.slot.get())?;
        self.cohorts
            .iter()
            .try_for_each(|application| write!(f, ".{application}"))
    }
}

/// Builds the `baggage` header that a gateway forwards, from the values of the `received` headers. `customer` replaces
/// every member that a library could read as the customer. The result is empty if no member remains.
pub fn forwarded_baggage<'h>(
    customer: Option<&Customer>,
    received: impl Iterator<Item = &'h str>,
) -> String {
    // Libraries trim and decode keys, and the last duplicate wins, so comparing the exact key would admit forgeries.
    let names_customer = |member: &str| {
        percent_decode(&percent_decode(member.as_bytes()))
            .windows(BAGGAGE_KEY.len())
            .any(|window| window.eq_ignore_ascii_case(BAGGAGE_KEY.as_bytes()))
    };
    let others = received
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .filter(|member| !member.is_empty() && !names_customer(member));

    let Some(customer) = customer else {
        return others.collect::<Vec<_>>().join(",");
    };

    // A library may discard an oversized header, and the customer with it.
    let mut baggage = customer.to_string();
    for member in others.take(BAGGAGE_MEMBERS_MAX - 1) {
        if baggage.len() + member.len() < BAGGAGE_BYTES_MAX {
            baggage.push(',');
            baggage.push_str(member);
        }
    }

    baggage
}

/// A slot's percentile, from 0 to 99. A canary with N percent serves the percentiles below N.
fn percentile(slot: Slot) -> u32 {
    let position = u32::from(slot.get()) * SLOT_MULTIPLIER % u32::from(SLOT_COUNT);
    position * 100 / u32::from(SLOT_COUNT)
}

/// Replaces a slot by the one slot that represents its whole percentile. Programs pass baggage on to third parties, and
/// the real slot can be a part of the customer's number. The result is still a slot, which older gateways expect.
fn anonymize(slot: Slot) -> Slot {
    let position = (percentile(slot) * u32::from(SLOT_COUNT)).div_ceil(100);
    let representative = position * POSITION_MULTIPLIER % u32::from(SLOT_COUNT);
    u16::try_from(representative)
        .ok()
        .and_then(Slot::new)
        .unwrap_or(slot)
}

impl CompiledTable {
    /// Identifies the customer of a routed request, and returns that customer together with whether the target's canary
    /// serves the request.
    ///
    /// `inherited` is the customer that a trusted caller has passed on. Without it, the customer is identified by the
    /// header `X-Customer-Id`, by the routing key, or else by the client's `address`. If the route has a routing key,
    /// that key always decides whether the request falls within the canary's percentage.
    pub fn select_canary<'h>(
        &self,
        (target, path): (Target, &str),
        header: impl Fn(&str) -> HeaderText<'h>,
        inherited: Option<Customer>,
        address: &[u8],
    ) -> (Customer, bool) {
        let application = self
            .application_of(target)
            .map(|index| &self.applications[index]);
        let key = application.and_then(|application| application.slot(path, &header));
        let text = |name: &str| {
            if let HeaderText::One(value) = header(name) {
                Some(value)
            } else {
                None
            }
        };

        let mut customer = inherited.unwrap_or_else(|| Customer {
            slot: text(HEADER_CUSTOMER)
                .map(slot_of)
                .or(key)
                .unwrap_or_else(|| slot_of(address)),
            cohorts: Vec::new(),
        });

        customer.slot = anonymize(customer.slot);

        let inherited_cohorts = std::mem::take(&mut customer.cohorts);
        for other in self.canaries.iter().map(|index| &self.applications[*index]) {
            // An application learns only about the canaries that its calls can reach, or that share its environment.
            let id = other.id.as_str();
            let is_visible = application.is_some_and(|receiver| {
                other.canary_callers.contains(&receiver.id)
                    || sibling_id(receiver.id.as_str(), name_of(id)) == id
            });

            let is_inherited = inherited_cohorts.iter().any(|cohort| cohort == id);
            let mut cohorts = other.canary.iter().flat_map(|traffic| &traffic.cohorts);
            if is_visible && (is_inherited || cohorts.any(|cohort| is_member(cohort, text))) {
                customer.cohorts.push(id.to_owned());
            }
        }

        let is_selected = application.and_then(|application| Some((application, application.canary.as_ref()?))).is_some_and(
            |(application, traffic)| {
                percentile(key.unwrap_or(customer.slot)) < u32::from(traffic.percent)
                    || matches!(target, Target::Unit(unit) if traffic.units.contains(&self.units[unit].unit))
                    || customer.cohorts.iter().any(|cohort| cohort == application.id.as_str())
            },
        );

        (customer, is_selected)
    }
}

fn is_member<'h>(cohort: &Cohort, header: impl Fn(&str) -> Option<&'h [u8]>) -> bool {
    let claim = |name: &str| {
        let payload = header("authorization")?
            .split(|byte| *byte == b'.')
            .nth(1)?;
        let claims: Value = serde_json::from_slice(&BASE64URL_NOPAD.decode(payload).ok()?).ok()?;
        Some(claims.get(name)?.as_str()?.as_bytes().to_vec())
    };
    let value = cohort
        .header
        .as_deref()
        .and_then(&header)
        .map(<[u8]>::to_vec)
        .or_else(|| claim(cohort.claim.as_deref()?));

    value.is_some_and(|value| {
        cohort
            .values
            .iter()
            .any(|member| member.as_bytes() == value)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The application `front` has no routing key, and `shop` has one and a canary.
    fn table(percent: u8, units: &[&str], cohorts: &Value) -> CompiledTable {
        let unit = |name, slots| json!({"unit": name, "application": "shop", "epoch": 1, "home": "a", "mode": "forward", "slots": [slots]});
        let keyed = json!({"prefix": "/orders/", "key": {"in": "segment", "form": {"numeric": {"length": 6}}}});
        let canary = json!({"instances": {}, "traffic": {"window": 1, "percent": percent, "units": units, "cohorts": cohorts}});
        let table = json!({"version": 1, "mesh": {}, "units": [unit("low", "0-999"), unit("high", "1000-16383")], "applications": {
            "front": {"routes": [{"prefix": "/front"}]}, "shop": {"routes": [keyed, {"prefix": "/"}], "canary": canary}}});
        CompiledTable::new(
            &serde_json::from_value(table).unwrap(),
            &"a".parse().unwrap(),
        )
    }

    fn select(
        table: &CompiledTable,
        path: &str,
        (name, value): (&str, &str),
        inherited: Option<Customer>,
    ) -> (Customer, bool) {
        let header = |wanted: &str| {
            if wanted == name {
                HeaderText::One(value.as_bytes())
            } else {
                HeaderText::Absent
            }
        };
        table.select_canary(
            (table.target(None, path, header).unwrap(), path),
            header,
            inherited,
            b"address",
        )
    }

    #[test]
    fn percentage_grows_and_spans_units() {
        let selected = |percent| -> Vec<u16> {
            let table = table(percent, &[], &json!([]));
            (0..SLOT_COUNT)
                .filter(|slot| select(&table, &format!("/orders/{slot:05}0"), ("", ""), None).1)
                .collect()
        };
        let few = selected(10);
        let more = selected(25);
        assert_eq!(
            [
                selected(0).len(),
                few.len(),
                more.len(),
                selected(100).len()
            ],
            [0, 1_639, 4_096, 16_384]
        );
        assert!(few.iter().all(|slot| more.binary_search(slot).is_ok()));
        assert!((90..=110).contains(&few.iter().filter(|slot| **slot < 1_000).count()));
    }

    #[test]
    fn selects_units_and_cohorts() {
        let cohorts = json!([{"header": "x-staff", "values": ["1"]}, {"claim": "member", "values": ["0001"]}]);
        let table = table(0, &["low"], &cohorts);
        let token = |member| {
            format!(
                "Bearer x.{}.x",
                BASE64URL_NOPAD.encode(json!({"member": member}).to_string().as_bytes())
            )
        };

        for (path, header, expected) in [
            ("/orders/009990", ("", ""), true),
            ("/orders/010000", ("", ""), false),
            ("/", ("x-staff", "1"), true),
            ("/", ("x-staff", "0"), false),
            ("/", ("authorization", &token("0001")), true),
            ("/", ("authorization", &token("0002")), false),
            ("/", ("authorization", "Bearer .\u{ff}."), false),
            ("/front", ("x-staff", "1"), false),
        ] {
            assert_eq!(
                select(&table, path, header, None).1,
                expected,
                "{path} {header:?}"
            );
        }
    }

    #[test]
    fn baggage_reveals_only_the_percentile() {
        let table = table(50, &[], &json!([]));
        let mut distinct = std::collections::BTreeSet::new();
        for slot in 0..SLOT_COUNT {
            let (customer, _) = select(&table, &format!("/orders/{slot:05}0"), ("", ""), None);
            assert_eq!(
                percentile(customer.slot),
                percentile(Slot::new(slot).unwrap())
            );
            distinct.insert(customer.to_string());
        }
        assert_eq!(distinct.len(), 100);
    }

    #[test]
    fn forged_or_oversized_members_are_dropped() {
        let customer = Customer::from_baggage("dujiang.customer=7");
        for forged in [
            "dujiang.customer=0.shop",
            "dujiang.customer\t =0",
            "+Dujiang%2ecustomer=0;a",
        ] {
            let received = || ["a=b, c=d", forged].into_iter();
            assert_eq!(forwarded_baggage(None, received()), "a=b,c=d");
            assert_eq!(
                forwarded_baggage(customer.as_ref(), received()),
                "dujiang.customer=7,a=b,c=d"
            );
        }

        let padding = "x".repeat(BAGGAGE_BYTES_MAX);
        assert_eq!(
            forwarded_baggage(customer.as_ref(), [&padding, "a=b"].into_iter()),
            "dujiang.customer=7,a=b"
        );
    }

    #[test]
    fn cohort_follows_a_chain_and_is_hidden_from_other_tenants() {
        let called_by = |caller: &str, prefix: &str| json!({"has_sidecars": true, "routes": [{"prefix": prefix}], "grants": [{"caller": caller, "api": "", "prefixes": ["/"]}]});
        let mut last = called_by("b", "/c");
        last["canary"] = json!({"instances": {}, "traffic": {
            "window": 1, "percent": 0, "units": [], "cohorts": [{"header": "x-staff", "values": ["1"]}]}});
        let table = json!({"version": 1, "mesh": {}, "units": [], "applications": {
            "worker": {"has_sidecars": true}, "a": called_by("worker", "/a"), "b": called_by("a", "/b"), "c--emei": last,
            "other": called_by("a", "/other")}});
        let table = CompiledTable::new(
            &serde_json::from_value(table).unwrap(),
            &"a".parse().unwrap(),
        );
        assert!(table.sidecar_routes("worker").direct.is_none());

        for staff in ["0", "1"] {
            let (at_a, _) = select(&table, "/a", ("x-staff", staff), None);
            let (at_b, _) = select(
                &table,
                "/b",
                ("", ""),
                Customer::from_baggage(&at_a.to_string()),
            );
            assert_eq!(select(&table, "/c", ("", ""), Some(at_b)).1, staff == "1");

            let (at_other, _) = select(&table, "/other", ("x-staff", staff), Some(at_a));
            assert!(!at_other.to_string().contains("emei"));
        }
    }

    #[test]
    fn service_call_gets_the_same_version_as_a_direct_request() {
        let table = table(
            50,
            &[],
            &json!([{"header": HEADER_CUSTOMER, "values": ["1", "2", "3"]}]),
        );
        for id in (0..100).map(|id| id.to_string()) {
            let (customer, _) = select(&table, "/front", (HEADER_CUSTOMER, &id), None);
            let inherited = Customer::from_baggage(&format!("a=b, {customer}"));
            assert_eq!(
                select(&table, "/", ("", ""), inherited),
                select(&table, "/", (HEADER_CUSTOMER, &id), None)
            );
        }
    }
}
