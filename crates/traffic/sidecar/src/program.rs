//! Starts the application's program with its own directory, environment, user and limits.

use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use dujiang_api::bindings::Ports;
use dujiang_api::instances::InstanceTemplate;
use dujiang_service::sandbox;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgrp, getpid};
use tokio::process::{Child, Command};

use crate::context::Context;

/// Time between SIGTERM and SIGKILL. With the drain of requests, it fits within the agent's grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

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

pub(crate) struct Program {
    child: Child,
    sandbox: Option<sandbox::Sandbox>,
}

impl Program {
    pub(crate) fn start(
        context: &Context,
        launch: &Launch,
        sandbox: Option<sandbox::Sandbox>,
        template: &InstanceTemplate,
        ports: Ports,
    ) -> io::Result<Self> {
        let token = context.key.token();
        let settings = launch.settings.to_string_lossy();
        let mut variables = template.env.clone();
        variables.extend(ports.environment(&context.name, &template.services, &token, &settings));
        if template.bucket.is_some() {
            variables
                .extend(ports.bucket_environment(&context.name, &context.key.bucket_secret().0));
        }

        let mut command = if let Some(sandbox) = &sandbox {
            Command::from(sandbox.command(&template.command, &variables))
        } else {
            let mut command = Command::new(&template.command);
            command.envs(&variables);
            command
        };
        command.args(
            template
                .args
                .iter()
                .map(|arg| arg.replace("$(PORT)", &ports.program.to_string())),
        );

        let child = command
            .current_dir(&launch.workdir)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        child.map(|child| Self { child, sandbox }).map_err(|error| {
            io::Error::other(format!("cannot start {}: {error}", template.command))
        })
    }

    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait().await;
        terminate_group();
        status
    }

    pub(crate) async fn stop(&mut self) -> io::Result<()> {
        if let Some(pid) = self.child.id() {
            if let Some(sandbox) = &self.sandbox {
                sandbox.terminate(pid);
            } else {
                // It fails only if the program has already exited.
                let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM);
            }
        }

        let result = match tokio::time::timeout(STOP_TIMEOUT, self.child.wait()).await {
            Ok(status) => status.map(drop),
            Err(_) => self.child.kill().await,
        };

        // Not earlier, because bubblewrap is in the group, and takes the program along when it dies.
        terminate_group();
        result
    }
}

/// Sends SIGTERM to the program and its descendants, if they are in a process group that this process leads.
fn terminate_group() {
    if getpgrp() == getpid() {
        // It cannot fail, because the group contains this process.
        let _ = killpg(getpid(), Signal::SIGTERM);
    }
}
