//! Prometheus metrics of end-of-day processing.

use dujiang_api::UnitId;
use dujiang_bank_domain::end_of_day::{Step, UnitDay};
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

/// End-of-day metrics. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Metrics {
    closing: Family<UnitLabels, Gauge>,
    accounts: Family<StepLabels, Counter>,
    failures: Family<UnitLabels, Counter>,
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
