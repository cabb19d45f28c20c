//! Logging setup for applications.

/// Logs to stderr, as text on a terminal and as JSON lines otherwise. `RUST_LOG` sets the filter. Request
/// logs include the unit and trace ID.
pub fn log_to_stderr() {
    // Always log sampled spans, so that traces are complete.
    dujiang_service::logging::to_stderr_with("RUST_LOG", "span=debug");
}
