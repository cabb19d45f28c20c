//! Validation of an application's process types.

use dujiang_types::FieldErrors;
use dujiang_types::ids::check_name;
use jiff::Timestamp;

use crate::application::ApplicationSpec;
use crate::application::features::next_tick;
use crate::application::instances::INSTANCES_MAX;
use crate::application::process::{ProcessSpec, RELEASE, START_TIMEOUT_S_MAX, TIMEOUT_S_MAX, WEB};
use crate::config::refers_to_setting;

const PROCESSES_MAX: usize = 16;
/// The longest grace period of a stopping process, in seconds. A rollout may wait for the instances of the last but one
/// revision to stop, and the rollout's steps time out after ten minutes.
const GRACE_PERIOD_S_MAX: u64 = 500;
const SETTING_IN_ARGUMENT: &str =
    "an argument cannot refer to a secret or to the configuration; map it to a variable in `env`";

pub(super) fn validate(spec: &ApplicationSpec, errors: &mut FieldErrors) {
    errors.range(
        "spec.grace_period_s",
        spec.grace_period_s.unwrap_or(1),
        1..=GRACE_PERIOD_S_MAX,
    );
    errors.require(
        !spec.args.iter().any(|arg| refers_to_setting(arg)),
        "spec.args",
        SETTING_IN_ARGUMENT,
    );

    errors.range(
        "spec.start_timeout_s",
        spec.start_timeout_s.unwrap_or(1),
        1..=START_TIMEOUT_S_MAX.into(),
    );

    errors.length("spec.processes", spec.processes.len(), 0..=PROCESSES_MAX);
    for (name, process) in spec.processes.iter().take(PROCESSES_MAX) {
        validate_process(name, process, errors);
    }

    errors.require(
        spec.worker_count() <= u64::from(INSTANCES_MAX),
        "spec.processes",
        format!("at most {INSTANCES_MAX} workers can run on each host"),
    );
    errors.require(
        spec.worker_count() == 0
            || spec.runs_on_one_host()
            || spec.cache.is_none_or(|cache| cache.durable != Some(false)),
        "spec.cache",
        "each host has its own ordinary cache, so the workers would not share one queue; set `durable: true`",
    );
    errors.require(
        spec.release.is_some() || !spec.processes.contains_key(RELEASE),
        "spec.processes.release",
        "runs only in the rollout of a release; use `dujiang app deploy`",
    );

    if spec.command.is_empty() && !spec.is_placeholder() {
        let has_process = spec.processes.keys().any(|name| name != RELEASE);
        let takes_requests =
            !spec.routes.is_empty() || !spec.jobs.is_empty() || spec.autoscale.is_some();
        errors.require(
            has_process && !takes_requests,
            "spec.command",
            "must not be empty, unless there are workers or scheduled processes, and no routes, jobs or autoscaling",
        );
    }
}

fn validate_process(name: &str, process: &ProcessSpec, errors: &mut FieldErrors) {
    let field = &format!("spec.processes.{name}");
    errors.check(field, check_name(name));
    errors.require(name != WEB, field, "the web process is `command`");

    let command = &process.command;
    errors.require(
        command.first().is_some_and(|program| !program.is_empty())
            && !command.iter().any(|word| word.contains('\0')),
        field,
        "the command must not be empty or contain NUL",
    );
    errors.require(
        !command.iter().any(|word| refers_to_setting(word)),
        field,
        SETTING_IN_ARGUMENT,
    );

    errors.require(
        !process.is_singleton() || process.worker_count(name) == 1,
        field,
        "only a worker with one instance can be a singleton; if several may run at once, add `singleton: false` to this process",
    );
    if process.is_worker(name) {
        errors.require(
            process.timeout_s.is_none(),
            field,
            "a worker has no `timeout_s`",
        );
    } else {
        errors.require(
            process.instances.is_none(),
            field,
            "only a worker has `instances`",
        );
        errors.range(
            &format!("{field}.timeout_s"),
            process.timeout_s.unwrap_or(1),
            1..=TIMEOUT_S_MAX.into(),
        );
    }

    if let Some(schedule) = &process.schedule {
        errors.require(
            name != RELEASE,
            field,
            "the release command has no `schedule`",
        );
        errors.check(
            &format!("{field}.schedule"),
            next_tick(schedule, Timestamp::UNIX_EPOCH).map(drop),
        );
    }
}
