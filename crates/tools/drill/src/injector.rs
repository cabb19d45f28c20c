//! Injects a drill's fault: by signals on a platform of this machine, and through the hosts' agents on any other platform.

use std::io;
use std::time::Duration;

use dujiang_api::operation::Operation;
use dujiang_api::operation::drill::HostFault;
use dujiang_client::Method;
use dujiang_hooks::journal::now_us;
use dujiang_local::processes;
use dujiang_types::{DcId, Failure, UnitId};
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep_until};

use crate::context::DrillContext;
use crate::faults::{PowerFailure, is_local};

/// Allowance for an agent to restart and kill its host's processes, which a remote drill cannot observe.
const KILL_TIME: Duration = Duration::from_millis(500);

/// Simulates a power failure of `data_centers`, which the drill's events call `place`. Returns the time at which the
/// fault takes effect.
pub(crate) async fn power_off(
    context: &mut DrillContext<'_>,
    operation: &mut Operation,
    place: &str,
    data_centers: Vec<DcId>,
) -> Result<Instant, Failure> {
    if is_local(&context.environment.data) {
        return power_off_locally(context, operation, data_centers);
    }

    context.event(
        operation,
        "injected",
        &format!("killing the processes on the hosts of {place}"),
    );
    ask_agents(context, operation, HostFault::POWER_OFF_DELAY).await
}

/// Kills the postmaster of `unit` in its data center `home`.
pub(crate) async fn kill_primary(
    context: &mut DrillContext<'_>,
    operation: &mut Operation,
    unit: &UnitId,
    home: &DcId,
) -> Result<(), Failure> {
    context.event(
        operation,
        "injected",
        &format!("killing the primary of {unit} in {home}"),
    );
    if !is_local(&context.environment.data) {
        return ask_agents(context, operation, Duration::ZERO)
            .await
            .map(drop);
    }

    let failed = |error: io::Error| {
        Failure::because(
            format!("cannot kill the primary of {unit} in {home}"),
            &error,
        )
    };
    let postmaster =
        processes::postmaster(&context.environment.data, home, unit).map_err(failed)?;
    let postmaster = postmaster.ok_or_else(|| failed(io::Error::other("it is not running")))?;
    context.fault.injected_us = now_us();
    postmaster.signal(Signal::SIGKILL).map_err(failed)
}

/// Asks the agents to end the operation's fault. A local fault ends when the drill drops its `power_failure` instead.
pub(crate) async fn withdraw(
    context: &DrillContext<'_>,
    operation: &Operation,
) -> Result<(), Failure> {
    if !is_local(&context.environment.data) {
        let request = context
            .client
            .request(Method::DELETE, &fault_path(operation));
        request.send().await?;
    }
    Ok(())
}

fn fault_path(operation: &Operation) -> String {
    format!("/v1/operations/{}/fault", operation.name())
}

/// Asks the agents to inject the fault that the operation describes. Returns the time at which the fault takes effect,
/// `delay` after the request.
async fn ask_agents(
    context: &mut DrillContext<'_>,
    operation: &Operation,
    delay: Duration,
) -> Result<Instant, Failure> {
    context.fault.injected_us = now_us();
    let request = context.client.request(Method::POST, &fault_path(operation));
    request.send().await?;

    let injected_at = Instant::now() + delay;
    if !delay.is_zero() {
        sleep_until(injected_at + KILL_TIME).await;
    }

    context.fault.dead_us = now_us();
    Ok(injected_at)
}

/// Kills the processes of data centers on a local platform, and returns the time of the injection. The data centers
/// stay off until the context's `power_failure` is dropped.
fn power_off_locally(
    context: &mut DrillContext<'_>,
    operation: &mut Operation,
    data_centers: Vec<DcId>,
) -> Result<Instant, Failure> {
    let data = &context.environment.data;
    let names = data_centers
        .iter()
        .map(DcId::as_str)
        .collect::<Vec<_>>()
        .join(" and ");
    let failed = |error| Failure::because(format!("cannot power off {names}"), &error);

    // Count the processes before the power-off, because the supervisor then starts killing them too.
    for dc in &data_centers {
        context.report.killed += processes::find(data, Some(dc)).map_err(failed)?.len();
    }

    context.event(
        operation,
        "injected",
        &format!("killing the {} processes of {names}", context.report.killed),
    );

    let injected_at = Instant::now();
    context.fault.injected_us = now_us();
    context.power_failure = Some(PowerFailure::inject(data, data_centers).map_err(failed)?);
    context.fault.dead_us = now_us();
    Ok(injected_at)
}
