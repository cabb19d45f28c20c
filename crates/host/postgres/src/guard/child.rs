//! The guard's child process: joins its cgroup, drops privileges, sets the parent-death signal and executes `postgres`.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use dujiang_service::process::Priority;
use dujiang_service::sandbox::Cgroup;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{Gid, Pid, Uid, getppid, setgid, setgroups, setuid};
use rustix::process::nice;

use super::protocol::{ENV_CGROUP_FILES, GuardError, Spec, system};
use crate::environment::remove_libpq_variables;

/// Replaces this process with PostgreSQL; returns only on failure.
///
/// `guard` is the parent's PID. Must run on the main thread of a single-threaded process.
pub fn exec(spec: &Path, guard: i32) -> Result<!, GuardError> {
    let spec = Spec::read(spec)?;
    if let Some(files) = env::var_os(ENV_CGROUP_FILES) {
        for file in env::split_paths(&files) {
            Cgroup::join(&file).map_err(system("join the application's cgroup"))?;
        }
    }

    if let Some(user) = spec.user {
        setgroups(&[Gid::from_raw(user.gid)]).map_err(system("drop supplementary groups"))?;
        setgid(Gid::from_raw(user.gid)).map_err(system("change the group"))?;
        setuid(Uid::from_raw(user.uid)).map_err(system("change the user"))?;
    }

    // Must follow `setuid`, which clears the parent-death signal.
    set_pdeathsig(Signal::SIGQUIT).map_err(system("set the parent-death signal"))?;

    // If the guard has already died, the signal will never be delivered.
    if getppid() != Pid::from_raw(guard) {
        return Err(GuardError::Orphaned);
    }

    SigSet::empty()
        .thread_set_mask()
        .map_err(system("unblock signals"))?;

    // PostgreSQL must not starve the guard of CPU time.
    nice(Priority::Serving as i32).map_err(system("lower the priority"))?;

    let mut command = Command::new(&spec.program);
    remove_libpq_variables(&mut command);

    if let Some(memory) = spec.memory {
        let bytes = u64::from(memory.process_mib) << 20;
        setrlimit(Resource::RLIMIT_DATA, bytes, bytes).map_err(system("limit the memory"))?;
    }

    if spec.budget.as_ref().is_some_and(|budget| budget.is_tenant) {
        // The postmaster's children raise their own score, so the kernel kills one of them and not the postmaster.
        // See "Linux Memory Overcommit" in PostgreSQL's manual.
        command
            .env("PG_OOM_ADJUST_FILE", "/proc/self/oom_score_adj")
            .env("PG_OOM_ADJUST_VALUE", Cgroup::TENANT_OOM_SCORE);
    }

    let error = command.args(&spec.args).exec();
    Err(system("start PostgreSQL")(error))
}
