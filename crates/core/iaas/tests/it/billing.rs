//! Metering under restarts and clock jumps, and the additivity of costs.

use std::collections::BTreeMap;

use dujiang_api::Resource;
use dujiang_api::resource::Empty;
use dujiang_iaas::billing::Month;
use dujiang_iaas::billing::focus::Export;
use dujiang_iaas::billing::metering::{BillingClock, Interval, Metering, ScanTime};
use dujiang_iaas::billing::rating::Tariff;
use dujiang_iaas::kinds::{AdjustmentSpec, Meter};
use dujiang_iaas::money::Decimal;
use jiff::SignedDuration;
use proptest::prelude::*;
use serde_json::json;

use crate::fixture::{Cloud, machine};

const VOLUME: &str = "emei/web/dev/data";

/// The metering controller with a simulated store and clocks. `cloud.now` is the wall clock.
struct Simulation {
    cloud: Cloud,
    stored: BTreeMap<String, Interval>,
    stored_time: i64,
    metering: Metering,
    clock: BillingClock,
    elapsed_s: u32,
    previous: i64,
}

impl Simulation {
    fn new() -> Self {
        let cloud = Cloud::new();
        let clock = BillingClock::start(cloud.now, 0);
        Self {
            cloud,
            stored: BTreeMap::new(),
            stored_time: 0,
            metering: Metering::default(),
            clock,
            elapsed_s: 0,
            previous: 0,
        }
    }

    fn now(&self) -> i64 {
        self.clock.now(u64::from(self.elapsed_s) * 1000)
    }

    fn advance(&mut self, seconds: u32) {
        self.elapsed_s += seconds;
        self.cloud.now += SignedDuration::from_secs(seconds.into());
    }

    fn scan(&mut self) {
        let time = ScanTime {
            previous: self.previous,
            now: self.now(),
            wall: self.cloud.now,
        };
        for transition in self.metering.scan(&self.cloud.inventory, time) {
            for (key, interval) in transition.writes() {
                match interval {
                    Some(interval) => self.stored.insert(key, interval.clone()),
                    None => self.stored.remove(&key),
                };
            }
            self.stored_time = time.now;
        }

        self.previous = time.now;
    }

    /// Starts a new term that knows only what was stored.
    fn restart(&mut self) {
        self.metering = Metering::resume(self.intervals());
        (self.clock, self.elapsed_s, self.previous) = (
            BillingClock::start(self.cloud.now, self.stored_time),
            0,
            self.stored_time,
        );
    }

    fn resize(&mut self, size_gib: u32) {
        self.cloud
            .put("Volume", VOLUME, json!({"size_gib": size_gib}));
        self.cloud.provision("Volume", VOLUME);
    }

    fn intervals(&self) -> Vec<Interval> {
        self.stored.values().cloned().collect()
    }

    fn tariff(&self) -> Tariff {
        Tariff::new(&self.cloud.inventory.price_lists)
    }

    fn gib_seconds(&self) -> i64 {
        let usage = |interval: &Interval| {
            (interval.end.unwrap_or(self.now()) - interval.start)
                * i64::try_from(interval.quantities[&Meter::Storage]).unwrap()
        };
        self.stored.values().map(usage).sum()
    }
}

#[test]
fn resized_and_deleted_volume_is_billed_once_at_each_size() {
    let mut simulation = Simulation::new();
    for (size_gib, seconds) in [(10, 100), (15, 0), (20, 200), (30, 300)] {
        simulation.resize(size_gib);
        simulation.scan();
        simulation.advance(seconds);
    }

    simulation.cloud.mark_deleted("Volume", VOLUME);
    // The control plane is down from the deletion on.
    simulation.advance(5000);
    simulation.restart();
    simulation.scan();
    assert_eq!(simulation.gib_seconds(), 10 * 100 + 20 * 200 + 30 * 300);
    assert!(
        simulation
            .stored
            .values()
            .all(|interval| interval.end.is_some())
    );
}

#[test]
fn stopped_machine_pays_for_its_disk_and_unknown_one_keeps_paying() {
    let mut simulation = Simulation::new();
    let name = "emei/web/dev/web";
    simulation.cloud.put("Machine", name, machine("small"));

    let mut meters = |change: fn(&mut Cloud, &str)| {
        simulation.advance(10);
        change(&mut simulation.cloud, name);
        simulation.scan();
        simulation
            .stored
            .values()
            .filter(|interval| interval.end.is_none())
            .map(|interval| interval.quantities.len())
            .sum::<usize>()
    };
    assert_eq!(meters(|_, _| ()), 0, "it does not exist yet");
    assert_eq!(meters(|cloud, name| cloud.provision("Machine", name)), 3);
    assert_eq!(
        meters(
            |cloud, name| cloud.edit("Machine", name, |machine| machine.status["state"] =
                json!("unknown"))
        ),
        3
    );
    assert_eq!(
        meters(|cloud, name| cloud.edit(
            "Machine",
            name,
            |machine| machine.status["provisioned"] = json!({"storage_gib": 1})
        )),
        1
    );
    assert_eq!(
        meters(|cloud, _| cloud.mark_deleted("Environment", "emei/web/dev")),
        0
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Each step resizes the volume, may crash before metering it, and may be followed by a jump of the wall clock that is
    /// corrected before the next term.
    #[test]
    fn each_second_is_billed_once(steps in prop::collection::vec((1_u32..10_000, any::<bool>(), -100_000_i64..100_000), 1..8)) {
        let mut simulation = Simulation::new();
        let mut expected = 0;
        let mut offset = SignedDuration::ZERO;
        for (size, (seconds, crashes, jump)) in (1..).zip(steps) {
            if crashes {
                simulation.cloud.now -= std::mem::take(&mut offset);
            }
            simulation.resize(size);
            if crashes {
                simulation.advance(seconds / 2);
                simulation.restart();
            }
            simulation.scan();
            simulation.advance(if crashes { seconds - seconds / 2 } else { seconds });
            simulation.cloud.now += SignedDuration::from_secs(jump);
            offset += SignedDuration::from_secs(jump);
            expected += i64::from(size * seconds);
        }
        prop_assert_eq!(simulation.gib_seconds(), expected);
    }

    /// A leader whose wall clock is behind cannot know how long the outage was, but bills nothing twice.
    #[test]
    #[ignore = "extended: many generated cases"]
    fn intervals_never_overlap(jumps in prop::collection::vec((0_u32..100, -1000_i64..1000), 1..8)) {
        let mut simulation = Simulation::new();
        for (size, (seconds, jump)) in (1..).zip(jumps) {
            simulation.cloud.now += SignedDuration::from_secs(jump);
            simulation.resize(size);
            simulation.restart();
            simulation.scan();
            simulation.advance(seconds);
        }
        prop_assert!(simulation.intervals().windows(2).all(|pair| pair[0].end == Some(pair[1].start)));
    }

    #[test]
    #[ignore = "extended: many generated cases"]
    fn windows_and_shares_add_up(offset in 0_i64..200_000, first in 1_u8..60, second in 1_u8..40) {
        let mut simulation = Simulation::new();
        simulation.cloud.add_application();
        let mut whole = Metering::default();
        let time = ScanTime { previous: 0, now: simulation.now(), wall: simulation.cloud.now };
        let whole: Vec<_> = whole.scan(&simulation.cloud.inventory, time).into_iter().filter_map(|change| change.opened).collect();
        simulation.cloud.put("Tenant", "emei", json!({"shares": {"shop": first}}));
        simulation.cloud.put("Tenant", "leshan", json!({"shares": {"shop": second}}));
        simulation.scan();
        let tariff = simulation.tariff();
        let intervals = simulation.intervals();
        let start = simulation.now() + offset;
        let hour = tariff.report(&intervals, &(start..start + 3600));
        let parts = (0..6).map(|part| tariff.report(&intervals, &(start + part * 600..start + part * 600 + 600)).total);
        prop_assert_eq!(hour.total, "1.25".parse::<Decimal>().unwrap());
        let rated = hour.lines.iter().map(|line| line.amount.0);
        prop_assert!(rated.sum::<i128>().abs_diff(125) <= hour.lines.len() as u128 / 2);
        prop_assert_eq!(parts.sum::<Decimal>(), hour.total);
        prop_assert_eq!(tariff.report(&whole, &(start..start + 3600)).unallocated, hour.total);
        prop_assert_eq!(hour.tenants.values().copied().sum::<Decimal>() + hour.unallocated, hour.total);
        prop_assert_eq!(hour.days.values().flat_map(BTreeMap::values).copied().sum::<Decimal>(), hour.total);
    }
}

#[test]
fn invoice_follows_price_changes_and_matches_its_export() {
    let mut simulation = Simulation::new();
    let month = "2026-11".parse::<Month>().unwrap();
    let mut list = simulation.cloud.document("PriceList", "first").spec;
    list["effective_from"] = json!("2026-11-21T00:00:00+08:00");
    list["prices"]["storage"] = json!("0.001");
    simulation.cloud.put("PriceList", "second", list);
    simulation.resize(7);
    simulation.scan();
    let credit = AdjustmentSpec {
        invoice: "emei-2026-10".to_owned(),
        amount: "-0.50".parse().unwrap(),
        reason: "outage".to_owned(),
    };
    let tariff = simulation.tariff();
    let intervals = simulation.intervals();
    let spec = tariff
        .invoice(&intervals, month, [("credit".to_owned(), credit)].into())
        .unwrap();
    // 11 days of 7 GiB at 0.0007 are 1.2936, and 10 days at 0.001 are 1.68.
    let lines: Vec<_> = spec
        .lines
        .iter()
        .map(|line| format!("{} {} {}", line.price_list, line.quantity, line.amount))
        .collect();
    assert_eq!(lines, ["first 1848.00 1.29", "second 1680.00 1.68"]);
    assert_eq!(spec.total.to_string(), "2.47");
    assert_eq!(
        tariff.invoice(&intervals, "2026-10".parse().unwrap(), BTreeMap::new()),
        None
    );

    let invoice = Resource::new("emei-2026-11", spec, Empty {});
    let mut billed = Decimal(0);
    let export = Export {
        provider: "test",
        tenant: "emei",
        display: "",
        month,
        invoice: Some(&invoice),
    };
    export.rows(&tariff, &intervals, i64::MAX, |row| {
        billed += json!(row)["BilledCost"].as_str().unwrap().parse().unwrap();
    });
    assert_eq!(billed, invoice.spec.total.into());
}

#[test]
fn external_addresses_and_load_balancers_are_metered() {
    let mut simulation = Simulation::new();
    let cloud = &mut simulation.cloud;
    let path = "emei/web/dev/default";
    cloud.put("Machine", "emei/web/dev/web", machine("small"));
    cloud.put("FloatingAddress", path, json!({"machine": "web"}));
    cloud.put(
        "LoadBalancer",
        path,
        json!({"machines": ["web"], "ports": [80]}),
    );
    for kind in ["FloatingAddress", "LoadBalancer", "VirtualNetwork"] {
        cloud.provision(kind, path);
    }

    simulation.scan();
    let usage: Vec<_> = simulation
        .intervals()
        .into_iter()
        .flat_map(|interval| interval.quantities)
        .collect();
    assert_eq!(
        usage,
        [
            (Meter::Address, 1),
            (Meter::Balancer, 1),
            (Meter::Address, 1)
        ]
    );
}
