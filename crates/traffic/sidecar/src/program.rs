//! Starts the application's program with its own directory, environment, user and limits.

use std::os::unix::fs::{chown, symlink};
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use std::{fs, io};

use dujiang_api::bindings::Ports;
use dujiang_api::instances::InstanceTemplate;
use dujiang_service::files;
use dujiang_service::process::sandbox;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, geteuid, getpgrp, getpid};
use tokio::process::{Child, Command};

use crate::context::Context;

/// Time between SIGTERM and SIGKILL. With the drain of requests, it fits within the agent's grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// Processes and threads of one application on a host.
const TASKS_MAX: u32 = 2_048;

/// Where and as whom the program runs.
#[derive(Debug, Clone)]
pub struct Launch {
    /// The working directory.
    pub workdir: PathBuf,
    /// The directory with the application's configuration and secrets.
    pub settings: PathBuf,
    /// `None` runs the program in place, with the caller's user and environment.
    pub sandbox: Option<Sandbox>,
}

/// The isolation of a program, which takes effect under root. Its working directory is emptied and gets the template's files,
/// or links to those of its release.
#[derive(Debug, Clone)]
pub struct Sandbox {
    /// The user and group ID.
    pub uid: u32,
    /// The platform's data directory, of which the program sees only its settings and working directory.
    pub data: PathBuf,
}

pub(crate) struct Program(Child);

impl Program {
    pub(crate) fn start(
        context: &Context,
        launch: &Launch,
        template: &InstanceTemplate,
        ports: Ports,
    ) -> io::Result<Self> {
        let mut command = if let Some(sandbox) = &launch.sandbox {
            isolated(launch, sandbox, template)?
        } else {
            let mut command = Command::new(&template.command);
            command.envs(&template.env);
            command
        };
        command.args(
            template
                .args
                .iter()
                .map(|arg| arg.replace("$(PORT)", &ports.program.to_string())),
        );

        let token = context.key.token();
        let settings = launch.settings.to_string_lossy();
        command.envs(ports.environment(&context.name, &template.services, &token, &settings));
        if template.bucket.is_some() {
            command.envs(ports.bucket_environment(&context.name, &context.key.bucket_secret().0));
        }

        let child = command
            .current_dir(&launch.workdir)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        child.map(Self).map_err(|error| {
            io::Error::other(format!("cannot start {}: {error}", template.command))
        })
    }

    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.0.wait().await;
        terminate_group();
        status
    }

    pub(crate) async fn stop(&mut self) -> io::Result<()> {
        if let Some(pid) = self
            .0
            .id()
            .and_then(|pid| i32::try_from(pid).ok())
            .filter(|_| getpgrp() != getpid())
        {
            // It fails only if the program has already exited.
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }

        terminate_group();
        match tokio::time::timeout(STOP_TIMEOUT, self.0.wait()).await {
            Ok(status) => status.map(drop),
            Err(_) => self.0.kill().await,
        }
    }
}

/// Prepares the working directory, and runs the command through `unshare`, `setpriv` and `prlimit` of util-linux.
fn isolated(
    Launch {
        workdir, settings, ..
    }: &Launch,
    Sandbox { uid, data }: &Sandbox,
    template: &InstanceTemplate,
) -> io::Result<Command> {
    files::remove_dir(workdir)?;
    files::create_private_dir(workdir)?;
    for (path, text) in &template.files {
        fs::create_dir_all(files::parent(&workdir.join(path)))?;
        fs::write(workdir.join(path), text)?;
    }

    if let Some(release) = &template.release {
        for entry in fs::read_dir(release.dir(settings))? {
            let entry = entry?;
            symlink(entry.path(), workdir.join(entry.file_name()))?;
        }
    }

    // The application's variables, such as LD_PRELOAD, must not reach a process that is still root.
    let mut command = sandbox::command();
    let mut limits = vec!["--core=0".to_owned()];
    limits.extend(
        template
            .memory_mib
            .map(|mib| format!("--data={}", u64::from(mib) << 20)),
    );

    if geteuid().is_root() {
        chown(workdir, Some(*uid), Some(*uid))?;
        if sandbox::is_available() {
            sandbox::enter_namespaces(&mut command, data, settings, workdir);
        } else {
            tracing::warn!(
                "cannot create namespaces, so the application can read the platform's logs and other public files"
            );
        }

        command
            .args([format!("--reuid={uid}"), format!("--regid={uid}")])
            .arg("--clear-groups");
        limits.push(format!("--nproc={TASKS_MAX}"));
    } else {
        tracing::warn!("the agent is not root, so the application runs as the platform's user");
    }

    command
        .args(["--no-new-privs", "--", "/usr/bin/prlimit"])
        .args(limits)
        .args(["--", "/usr/bin/env", "--"]);
    command
        .args(
            template
                .env
                .iter()
                .map(|(name, value)| format!("{name}={value}")),
        )
        .arg(&template.command);
    command
        .env("PATH", "/usr/local/bin:/usr/bin:/bin")
        .env("LANG", "C.UTF-8")
        .env("HOME", workdir)
        .env("TMPDIR", workdir);

    Ok(command.into())
}

/// Sends SIGTERM to the program and its descendants, if they are in a process group that this process leads.
fn terminate_group() {
    if getpgrp() == getpid() {
        // It cannot fail, because the group contains this process.
        let _ = killpg(getpid(), Signal::SIGTERM);
    }
}
