//! `dujiang traffic set`: creates a traffic policy, or changes the settings that the command names.

use std::time::Duration;

use dujiang_api::traffic::policy::TrafficPolicySpec;
use dujiang_client::Client;
use dujiang_types::{AppId, Failure};

use crate::edit::{self, edit};
use crate::format::parse_duration;
use crate::output::Format;

#[derive(Debug, clap::Args)]
pub(super) struct SetArgs {
    /// The policy
    name: String,
    /// The application that receives the requests; required for a new policy
    #[arg(long, value_name = "NAME")]
    application: Option<AppId>,
    /// Only this caller: an application, an API key's subscription, or `_client` for other external clients
    #[arg(long, value_name = "NAME")]
    caller: Option<String>,
    /// Only this path and the paths below it; /INTERFACE or /INTERFACE/METHOD for gRPC and Dubbo
    #[arg(long, value_name = "PATH")]
    prefix: Option<String>,
    /// Requests per second, at each gateway
    #[arg(long, value_name = "N")]
    rate: Option<u32>,
    /// Requests at the same time, at each gateway
    #[arg(long, value_name = "N")]
    concurrency: Option<u32>,
    /// Time within which the response must begin, such as 800ms
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// Open a circuit breaker when this percentage of requests fails
    #[arg(long, value_name = "PERCENT")]
    breaker: Option<u8>,
    /// Requests in the window below which the breaker stays closed; initially 20
    #[arg(long, value_name = "N")]
    breaker_requests: Option<u32>,
    /// The window in which the breaker counts requests; initially 10s
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    breaker_window: Option<Duration>,
    /// Time until an open breaker admits a trial request; initially 5s
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    breaker_open: Option<Duration>,
    /// Remove a setting from the policy; repeatable
    #[arg(long, value_enum, value_name = "SETTING")]
    unset: Vec<Setting>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Setting {
    Caller,
    Prefix,
    Rate,
    Concurrency,
    Timeout,
    Breaker,
}

pub(super) async fn run(client: &Client, args: &SetArgs, format: Format) -> Result<(), Failure> {
    let response = edit::<TrafficPolicySpec>(client, &args.name, |old| {
        args.apply(old.map(|old| old.spec))
    })
    .await?;
    edit::print::<TrafficPolicySpec>(response, format)
}

impl SetArgs {
    fn apply(&self, old: Option<TrafficPolicySpec>) -> Result<TrafficPolicySpec, Failure> {
        let Some(mut spec) = old.or_else(|| self.application.clone().map(TrafficPolicySpec::new))
        else {
            return Err(
                Failure::usage(format!("trafficpolicies/{} does not exist", self.name))
                    .hint("add `--application NAME` to create the policy"),
            );
        };

        for setting in &self.unset {
            match setting {
                Setting::Caller => spec.caller = None,
                Setting::Prefix => spec.prefix = None,
                Setting::Rate => spec.requests_per_second = None,
                Setting::Concurrency => spec.concurrent_requests = None,
                Setting::Timeout => spec.timeout_ms = None,
                Setting::Breaker => spec.circuit_breaker = None,
            }
        }

        let mut breaker = spec.circuit_breaker;
        if let Some(percent) = self.breaker {
            breaker.get_or_insert_default().failure_percent = percent;
        }
        if let Some(requests) = self.breaker_requests {
            breaker.get_or_insert_default().minimum_requests = requests;
        }
        if let Some(window) = self.breaker_window {
            breaker.get_or_insert_default().window_s = milliseconds(window).div_ceil(1_000);
        }
        if let Some(open) = self.breaker_open {
            breaker.get_or_insert_default().open_s = milliseconds(open).div_ceil(1_000);
        }

        Ok(TrafficPolicySpec {
            application: self.application.clone().unwrap_or(spec.application),
            caller: self.caller.clone().or(spec.caller),
            prefix: self.prefix.clone().or(spec.prefix),
            requests_per_second: self.rate.or(spec.requests_per_second),
            concurrent_requests: self.concurrency.or(spec.concurrent_requests),
            timeout_ms: self.timeout.map(milliseconds).or(spec.timeout_ms),
            circuit_breaker: breaker,
        })
    }
}

/// Saturates, so that the server refuses an excessive duration and names the valid range.
fn milliseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
