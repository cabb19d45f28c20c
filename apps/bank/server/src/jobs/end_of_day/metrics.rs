//! Prometheus metrics of end-of-day processing.

use dujiang_bank_domain::end_of_day::{Step, UnitDay};
use dujiang_types::UnitId;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::common::business_day::step_name;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct UnitLabels {
    unit: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StepLabels {
    unit: String,
    step: &'static str,
}

/// The Prometheus metrics of end-of-day processing per unit: whether a day is closing, processed accounts, failures and
/// accounts set aside. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Metrics {
    closing: Family<UnitLabels, Gauge>,
    accounts: Family<StepLabels, Counter>,
    failures: Family<UnitLabels, Counter>,
    /// The platform's alert `RecordsSetAside` reads this gauge.
    set_aside: Family<UnitLabels, Gauge>,
}

impl Metrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "end_of_day_closing",
            "1 while a day is being closed",
            self.closing.clone(),
        );
        registry.register(
            "end_of_day_accounts",
            "Accounts processed by end-of-day steps",
            self.accounts.clone(),
        );
        registry.register(
            "end_of_day_failures",
            "Failed attempts of end-of-day processing",
            self.failures.clone(),
        );
        registry.register(
            "records_set_aside",
            "Accounts that end-of-day processing skips",
            self.set_aside.clone(),
        );
    }

    pub(crate) fn set_accounts_aside(&self, unit: &UnitId, accounts: i64) {
        let labels = UnitLabels {
            unit: unit.to_string(),
        };
        self.set_aside.get_or_create(&labels).set(accounts);
    }

    /// Returns a guard that removes the unit's gauges when this instance stops processing the unit. The stale gauges
    /// would otherwise keep an alert firing.
    pub(crate) fn track<'a>(&'a self, unit: &UnitId) -> UnitGauges<'a> {
        UnitGauges {
            metrics: self,
            labels: UnitLabels {
                unit: unit.to_string(),
            },
        }
    }

    pub(crate) fn set_closing(&self, unit: &UnitId, day: &UnitDay) {
        let labels = UnitLabels {
            unit: unit.to_string(),
        };
        self.closing
            .get_or_create(&labels)
            .set(i64::from(day.closing().is_some()));
    }

    pub(crate) fn record_accounts(&self, unit: &UnitId, step: Step, accounts: usize) {
        let labels = StepLabels {
            unit: unit.to_string(),
            step: step_name(step),
        };
        self.accounts.get_or_create(&labels).inc_by(accounts as u64);
    }

    pub(crate) fn record_failure(&self, unit: &UnitId) {
        self.failures
            .get_or_create(&UnitLabels {
                unit: unit.to_string(),
            })
            .inc();
    }
}

/// Removes a unit's end-of-day gauges when dropped. See [`Metrics::track`].
pub(crate) struct UnitGauges<'a> {
    metrics: &'a Metrics,
    labels: UnitLabels,
}

impl Drop for UnitGauges<'_> {
    fn drop(&mut self) {
        for gauges in [&self.metrics.closing, &self.metrics.set_aside] {
            gauges.remove(&self.labels);
        }
    }
}
