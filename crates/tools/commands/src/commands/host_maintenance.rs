//! `dujiang host maintain`: takes each host out of service in turn, runs a command that patches it, and checks it.
//!
//! The command runs on the operator's machine, and usually reaches the host over SSH. The control plane thus never gets
//! a way to run programs as root on its hosts. The first failure stops the run, and leaves that one host in maintenance.
//! A second run begins with that host.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use dujiang_api::host::{HostPhase, HostSpec};
use dujiang_api::operation::{
    CordonHost, DrainHost, Failback, OperationState, Params, UncordonHost,
};
use dujiang_api::postgres::health::ReplayMode;
use dujiang_api::protocol::report::{ReplicaReport, ReplicaState};
use dujiang_api::status::diagnosis::{HostDiagnosis, Outcome};
use dujiang_api::status::{Status, UnitView};
use dujiang_api::unit::Phase;
use dujiang_client::Client;
use dujiang_service::retry::Retry;
use dujiang_types::{Failure, HostId};

use crate::context::Context;
use crate::format::{join, parse_duration};
use crate::operations::{self, FollowOptions};
use crate::output::{self, Format};
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long received WAL may wait on a healthy standby. The value is well below the default of `--min-ready`.
const REPLAY_LAG_MS_MAX: u64 = 10_000;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The hosts, in this order
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    hosts: Vec<HostId>,
    /// Maintain every host
    #[arg(long)]
    all: bool,
    /// Copy each host's replicas to other hosts first, so that no unit lacks a replica during the reboot
    #[arg(long)]
    evacuate: bool,
    /// How long to wait for each step, including an approval
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = parse_duration)]
    timeout: Duration,
    /// How long a patched host must stay healthy before it returns to service
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = parse_duration)]
    min_ready: Duration,
    /// The command that patches and reboots one host. It gets DUJIANG_HOST and DUJIANG_HOST_ADDRESS, and must not return
    /// before the reboot
    #[arg(last = true, required = true, value_name = "COMMAND")]
    #[allow(clippy::doc_markdown, reason = "this is help text")]
    command: Vec<String>,
}

pub(super) fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = context.client()?.unscoped();
    let maintenance = Maintenance { args, client };

    context.block_on(async {
        let status = maintenance.client.platform_status().await?;
        let mut hosts = if args.all {
            status.hosts.keys().cloned().collect()
        } else {
            args.hosts.clone()
        };
        if let Some(unknown) = hosts.iter().find(|host| !status.hosts.contains_key(*host)) {
            return Err(Failure::usage(format!("there is no host {unknown}"))
                .hint("see `dujiang get hosts`"));
        }

        hosts.sort_by_key(|host| status.hosts[host].phase != HostPhase::Maintenance);
        for (index, host) in hosts.iter().enumerate() {
            output::line(format_args!("== {host} ({} of {})", index + 1, hosts.len()))?;
            let result = maintenance.maintain(host).await;
            result.map_err(|failure| {
                let remaining = join(&hosts[index..]);
                let mut hint =
                    format!("remove the cause, and run the command again for {remaining}");

                // The phase `maintenance` has replaced `cordoned`, so the next run would return the host to service.
                if status.hosts[host].phase == HostPhase::Cordoned {
                    hint = format!("{hint}; then run `dujiang host cordon {host}` again");
                }
                failure.hint(hint)
            })?;
        }

        maintenance.operate(&Failback { region: None }).await?;
        output::line(format_args!("maintained {}", join(&hosts)))
    })
}

struct Maintenance<'a> {
    args: &'a Args,
    client: Client,
}

impl Maintenance<'_> {
    /// Maintains one host. A host that was cordoned or drained before stays so.
    async fn maintain(&self, host: &HostId) -> Result<(), Failure> {
        let before = self.wait(|status| obstacle(status, host, false)).await?;
        let phase = before.hosts.get(host).map(|view| view.phase);
        let is_drained = phase == Some(HostPhase::Drained);

        let drain = |keep_replicas| DrainHost {
            host: host.clone(),
            keep_replicas,
        };
        if !is_drained {
            if self.args.evacuate {
                self.operate(&drain(false)).await?;
            }
            // This drain marks the host, so that a second run after a failure begins with it.
            self.operate(&drain(true)).await?;
        }

        // The drain may have waited long for its approval, and another operator may have changed something since.
        let drained = self
            .wait(|status| obstacle(status, host, false).or_else(|| work_on(status, host)))
            .await?;
        self.run_command(host).await?;

        // The first statuses may describe the host before the command, because an agent needs seconds to notice a hung process.
        self.wait_until_stable(self.args.min_ready, |status| {
            obstacle(status, host, true).or_else(|| broken_instance(&drained, status, host))
        })
        .await?;
        self.check(host).await?;

        if is_drained {
            return output::line(format_args!("{host} stays drained, as it was before"));
        }
        self.operate(&UncordonHost { host: host.clone() }).await?;
        if phase == Some(HostPhase::Cordoned) {
            self.operate(&CordonHost { host: host.clone() }).await?;
        }
        Ok(())
    }

    /// Repeats a request while the control plane elects a leader, as it does after the reboot of a control host.
    async fn send<T, F: Future<Output = Result<T, dujiang_client::Error>>>(
        &self,
        request: impl FnMut() -> F,
    ) -> Result<T, Failure> {
        let retry = Retry::every(POLL_INTERVAL).within(self.args.timeout);
        let answer = retry.run(request, |error| {
            error.is_connect() || error.status() == Some(503)
        });
        Ok(answer.await?)
    }

    async fn operate(&self, params: &impl Params) -> Result<(), Failure> {
        let operation = self.send(|| self.client.submit(params)).await?;
        if operation.status.state == OperationState::Awaiting {
            let name = operation.name();
            output::line(format_args!(
                "another user must run: dujiang approve {name}"
            ))?;
        }

        let options = FollowOptions {
            timeout: self.args.timeout,
            output: Format::Table,
        };
        operations::follow(&self.client, operation, &options).await
    }

    /// Polls the platform's status until `obstacle` finds none, and returns that status.
    async fn wait(&self, obstacle: impl Fn(&Status) -> Option<String>) -> Result<Status, Failure> {
        self.wait_until_stable(Duration::ZERO, obstacle).await
    }

    /// Polls the platform's status until `obstacle` has found none for a whole `period`, and returns the last status. The
    /// control plane may be electing a leader meanwhile. The period then starts again, because nobody has watched the hosts.
    async fn wait_until_stable(
        &self,
        period: Duration,
        obstacle: impl Fn(&Status) -> Option<String>,
    ) -> Result<Status, Failure> {
        let progress = Progress::new();
        let mut retry = Retry::every(POLL_INTERVAL).within(self.args.timeout);
        let mut healthy_since = None;

        loop {
            let observed = match self.client.platform_status().await {
                Ok(status) => obstacle(&status).map_or(Ok(status), Err),
                Err(error) if matches!(error.status(), Some(401 | 403)) => return Err(error.into()),
                Err(_) => Err("the control plane does not answer".to_owned()),
            };

            let reason = match observed {
                Ok(status) => {
                    if healthy_since.get_or_insert_with(Instant::now).elapsed() >= period {
                        progress.clear();
                        return Ok(status);
                    }
                    "the host has not stayed healthy for long enough".to_owned()
                }
                Err(reason) => {
                    healthy_since = None;
                    reason
                }
            };

            progress.update(format!("waiting: {reason}"));
            if !retry.pause().await {
                return Err(Failure::failed(reason));
            }
        }
    }

    async fn run_command(&self, host: &HostId) -> Result<(), Failure> {
        let hosts = self.client.resources::<HostSpec>();
        let resource = self.send(|| hosts.get(host.as_str())).await?;
        let address = resource.spec.address;
        let program = &self.args.command[0];

        let status = Command::new(program)
            .args(&self.args.command[1..])
            .env("DUJIANG_HOST", host.as_str())
            .env("DUJIANG_HOST_ADDRESS", address.to_string())
            .status()
            .map_err(|error| Failure::because(format!("cannot run {program}"), &error))?;
        if status.success() {
            Ok(())
        } else {
            Err(Failure::failed(format!(
                "{program} has failed for {host} ({status}); the host stays out of service"
            )))
        }
    }

    /// Runs the checks of `dujiang doctor` on the host, until none fails. A check can fail while the host is still busy
    /// with its start.
    async fn check(&self, host: &HostId) -> Result<(), Failure> {
        const ATTEMPTS: u32 = 5;

        let path = format!("/v1/hosts/{host}/diagnosis");
        let mut retry = Retry::every(5 * POLL_INTERVAL).attempts(ATTEMPTS);
        let problem = loop {
            let problem = match self.client.get::<HostDiagnosis>(&path).await {
                Ok(HostDiagnosis { mut findings, .. }) => {
                    findings.retain(|finding| finding.outcome == Outcome::Failed);
                    if findings.is_empty() {
                        return output::line(format_args!("{host} has passed its checks"));
                    }
                    join(findings.iter().map(|finding| &finding.detail))
                }
                Err(error) => error.to_string(),
            };
            if !retry.pause().await {
                break problem;
            }
        };

        Err(Failure::failed(format!(
            "{host} fails its checks, and stays out of service: {problem}"
        )))
    }
}

/// Names an instance of `host` that was ready `before` and is not ready `now`. An instance that the host no longer has does
/// not count, because the drain moves instances to other hosts.
fn broken_instance(before: &Status, now: &Status, host: &HostId) -> Option<String> {
    let earlier = readiness(before, host);
    let mut instances = readiness(now, host).into_iter();

    let broken = instances.find(|(name, is_ready)| !is_ready && earlier.get(name) == Some(&true));
    broken.map(|(name, _)| format!("the instance {name} is not ready"))
}

/// Whether each of the host's application instances and gateways is ready, by name.
fn readiness(status: &Status, host: &HostId) -> BTreeMap<String, bool> {
    let view = status.hosts.get(host);
    let agent = view.and_then(|view| status.agents.get(&view.dc));
    // In a data center with several hosts, each name ends with its host.
    let is_local = |name: &str| {
        name.split_once('@')
            .is_none_or(|(_, own)| own == host.as_str())
    };

    let instances = agent.into_iter().flat_map(|agent| &agent.instances);
    let local = instances.filter(|(name, _)| is_local(name));
    local
        .map(|(name, report)| (name.clone(), report.ready))
        .collect()
}

/// Says what a reboot of `host` would interrupt, although the host has been drained; `None` if nothing.
fn work_on(status: &Status, host: &HostId) -> Option<String> {
    let phase = status.hosts.get(host).map(|view| view.phase);
    if !matches!(phase, Some(HostPhase::Maintenance | HostPhase::Drained)) {
        return Some(format!("{host} is in service again"));
    }

    let mut units = status.units.values().map(|view| &view.unit);
    let primary = units.find(|unit| unit.has_movable_primary_on(host));
    primary.map(|unit| format!("{host} has the primary of {} again", unit.path()))
}

/// Says why the platform could not do without `host` now; `None` if it could. With `includes_host`, says instead why the
/// platform is not back to full redundancy.
fn obstacle(status: &Status, host: &HostId, includes_host: bool) -> Option<String> {
    for (name, view) in &status.hosts {
        if name == host && !includes_host {
            continue;
        }

        // A drained host may be powered off, unless the control store needs it.
        let is_needed = name == host || view.phase != HostPhase::Drained || view.member.is_some();
        if is_needed && !view.reporting {
            return Some(format!("{name} does not report"));
        }
        if view
            .member
            .as_ref()
            .is_some_and(|member| !member.is_voting())
        {
            return Some(format!("the etcd member of {name} does not vote"));
        }
        if name != host && view.phase == HostPhase::Maintenance {
            return Some(format!("{name} is in maintenance"));
        }
    }

    status.units.values().find_map(|view| {
        let is_local = view.unit.status.placement_on(host).is_some();
        is_local.then(|| unit_obstacle(view, host, includes_host))?
    })
}

fn unit_obstacle(view: &UnitView, host: &HostId, includes_host: bool) -> Option<String> {
    let unit = &view.unit;
    if view.dev_test || unit.metadata.deleted_at.is_some() {
        return None;
    }
    if unit.status.phase != Phase::Serving {
        return Some(format!("{} is not serving", unit.path()));
    }

    let placements = unit.status.placement.iter();
    let mut needed = placements.filter(|(_, placement)| includes_host || placement.host != *host);
    needed.find_map(|(dc, _)| {
        let replica = view.replicas.get(dc).filter(|replica| replica.reporting);
        let problem = replica_problem(replica.and_then(|replica| replica.report.as_ref()))?;
        Some(format!("the replica of {} in {dc} {problem}", unit.path()))
    })
}

/// Says why a replica with this `report` could not take over promptly; `None` if it could.
fn replica_problem(report: Option<&ReplicaReport>) -> Option<&'static str> {
    let Some(report) = report else {
        return Some("does not report");
    };

    let is_working = matches!(
        report.state,
        ReplicaState::Primary { .. }
            | ReplicaState::Following {
                streaming: true,
                ..
            }
    );
    if !is_working {
        return Some("does not stream");
    }

    let replay = report.health.replay?;
    let is_behind = replay.mode == ReplayMode::Running && replay.lag_ms > REPLAY_LAG_MS_MAX;
    is_behind.then_some("lags in its replay")
}

#[cfg(test)]
mod tests;
