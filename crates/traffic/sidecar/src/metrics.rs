//! The metrics that the sidecar exports on behalf of its program.

use dujiang_service::metrics::MetricFamily;
use prometheus_client::metrics::counter::Counter;

const RESERVED_METRICS: [&str; 6] = ["dujiang_", "etcd_", "node_", "pg_", "process_", "ALERTS"];

/// Whether `text` starts with a metric name that a program may use, which has no prefix that is reserved for the platform.
pub(crate) fn is_own_metric(text: &str) -> bool {
    text.starts_with(char::is_alphabetic)
        && !RESERVED_METRICS
            .iter()
            .any(|prefix| text.starts_with(prefix))
}

/// Keeps the samples of a program's metrics whose names have no prefix that is reserved for the platform.
pub(crate) fn own_metrics(text: &str) -> String {
    text.lines()
        .filter(|line| is_own_metric(line))
        .flat_map(|line| [line, "\n"])
        .collect()
}

/// The Prometheus metrics that a sidecar exports for its program: the responses by status class, and the CPU time.
#[derive(Debug, Clone, Default)]
pub(crate) struct Metrics {
    /// The numbers of responses by status class: index 0 counts 1xx, and index 4 counts 5xx.
    responses: [Counter; 5],
    nacos_errors: Counter,
    standby_errors: Counter,
    /// Whether the sidecar runs in a Pod. There, every visible process belongs to the instance; elsewhere, only the
    /// sidecar's descendants do.
    is_in_pod: bool,
}

impl Metrics {
    pub(crate) fn new(is_in_pod: bool, nacos_errors: Counter) -> Self {
        Self {
            nacos_errors,
            is_in_pod,
            ..Self::default()
        }
    }

    pub(crate) fn with_standby_errors(self, standby_errors: Counter) -> Self {
        Self {
            standby_errors,
            ..self
        }
    }

    pub(crate) fn record_responses(&self, status: u16, count: u64) {
        self.responses[usize::from(status / 100).clamp(1, 5) - 1].inc_by(count);
    }

    #[expect(clippy::cast_precision_loss, reason = "the counters fit in 53 bits")]
    pub(crate) fn collect(&self) -> Vec<MetricFamily> {
        let mut responses = MetricFamily::counter(
            "dujiang_sidecar_responses",
            "Responses of the application, by status class",
        );
        for (class, counter) in (1..).zip(&self.responses) {
            responses.add(vec![("class", format!("{class}xx"))], counter.get() as f64);
        }

        let mut cpu = MetricFamily::counter(
            "dujiang_sidecar_cpu_seconds",
            "CPU time of the application's processes",
        );
        cpu.add(
            Vec::new(),
            self.cpu_ticks() as f64 / procfs::ticks_per_second() as f64,
        );

        let mut nacos_errors = MetricFamily::counter(
            "dujiang_sidecar_nacos_errors",
            "Requests of the application's Nacos clients that were refused",
        );
        nacos_errors.add(Vec::new(), self.nacos_errors.get() as f64);

        let mut standby_errors = MetricFamily::counter(
            "dujiang_sidecar_standby_errors",
            "Read-only sessions that found no fresh standby, or that their standby has ended",
        );
        standby_errors.add(Vec::new(), self.standby_errors.get() as f64);

        vec![responses, cpu, nacos_errors, standby_errors]
    }

    fn cpu_ticks(&self) -> u64 {
        let own = nix::unistd::getpid().as_raw();
        let descendants = dujiang_service::proc::descendants_of(own).unwrap_or_default();
        let all = procfs::process::all_processes()
            .into_iter()
            .flatten()
            .filter_map(|process| process.ok()?.stat().ok());
        let program = all
            .filter(|stat| stat.pid != own && (self.is_in_pod || descendants.contains(&stat.pid)));
        program
            .map(|stat| (stat.utime + stat.stime).saturating_add_signed(stat.cutime + stat.cstime))
            .sum()
    }
}
