//! Rates one month of 100,000 machines in 100 tenants from their stored form, and prints the time as JSON.

#![expect(clippy::print_stdout, reason = "a benchmark")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use dujiang_api::Resource;
use dujiang_api::platform::Empty;
use dujiang_iaas::billing::Month;
use dujiang_iaas::billing::metering::Interval;
use dujiang_iaas::billing::rating::Tariff;
use dujiang_iaas::inventory::Table;
use dujiang_iaas::kinds::{Meter, PriceListSpec};
use dujiang_iaas::money::{Decimal, Money};
use serde_json::json;

const MACHINES: u64 = 100_000;
const TENANTS: u64 = 100;
/// Each machine is resized once.
const INTERVALS: i64 = 2;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let month: Month = "2026-11".parse()?;
    let prices = Meter::ALL
        .map(|meter| (meter, Decimal(Decimal::ONE.0 / 7)))
        .into();
    let list = PriceListSpec {
        effective_from: jiff::Timestamp::UNIX_EPOCH,
        currency: "EUR".to_owned(),
        prices,
    };
    let mut lists = Table::<PriceListSpec>::default();
    lists.insert(Arc::new(Resource::new("first", list, Empty {})));
    let tariff = Tariff::new(&lists);
    let start = month.seconds().start;
    let length = (month.seconds().end - month.seconds().start) / INTERVALS;
    let mut stored = Vec::new();
    for (machine, part) in
        (0..MACHINES).flat_map(|machine| (0..INTERVALS).map(move |part| (machine, part)))
    {
        let payer = format!("t{}", machine % TENANTS);
        let scope = format!("{payer}/project/e{}", machine % 1009 % 20);
        let quantities = [
            (Meter::Cpu, 1 + part.unsigned_abs()),
            (Meter::Memory, 2048),
            (Meter::Storage, 40),
        ]
        .into();
        let resource = format!("machines/m{machine}");
        let start = start + part * length;
        stored.push(serde_json::to_vec(&Interval {
            payer,
            resource,
            scope,
            quantities,
            start,
            end: Some(start + length),
        })?);
    }

    let started = Instant::now();
    let intervals: Vec<Interval> = stored
        .iter()
        .map(|bytes| serde_json::from_slice(bytes))
        .collect::<Result<_, _>>()?;
    let report = tariff.report(&intervals, &month.seconds());
    let mut by_payer: BTreeMap<String, Vec<Interval>> = BTreeMap::new();
    for interval in intervals {
        by_payer
            .entry(interval.payer.clone())
            .or_default()
            .push(interval);
    }
    let invoices = by_payer
        .values()
        .filter_map(|intervals| tariff.invoice(intervals, month, BTreeMap::new()));
    let invoiced: Money = invoices.map(|invoice| invoice.total).sum();
    println!(
        "{}",
        json!({"seconds": started.elapsed().as_secs_f64(), "cost": report.total, "invoiced": invoiced})
    );
    Ok(())
}
