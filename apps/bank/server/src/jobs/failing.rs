//! The gauge that the platform's alert `BackgroundJobFailing` reads.

use dujiang_types::UnitId;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type Labels = [(&'static str, String); 2];

/// 1 for each unit and task whose last attempt has failed, and otherwise 0. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct FailingJobs(Family<Labels, Gauge>);

/// The gauge of one task in one unit. Dropping it removes the gauge, which would otherwise keep an alert firing after
/// the unit has moved.
pub(crate) struct FailingJob<'a> {
    jobs: &'a FailingJobs,
    labels: Labels,
}

impl FailingJobs {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "job_failing",
            "1 while the last attempt of a background job has failed",
            self.0.clone(),
        );
    }

    pub(crate) fn track(&self, unit: &UnitId, task: &str) -> FailingJob<'_> {
        FailingJob {
            jobs: self,
            labels: [("unit", unit.to_string()), ("task", task.to_owned())],
        }
    }
}

impl FailingJob<'_> {
    pub(crate) fn set(&self, is_failing: bool) {
        self.jobs
            .0
            .get_or_create(&self.labels)
            .set(i64::from(is_failing));
    }
}

impl Drop for FailingJob<'_> {
    fn drop(&mut self) {
        self.jobs.0.remove(&self.labels);
    }
}
