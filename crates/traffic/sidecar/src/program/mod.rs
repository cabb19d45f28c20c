//! Starts the application's program with its own directory, environment, user and limits.

pub(crate) mod launcher;
pub(crate) mod paths;
pub(crate) mod pod_lease;

use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::application::member_set::binding_variables;
use dujiang_api::bindings::{CONFIG_FILE, SECRETS_FILE};
use dujiang_program::environment::Ports;
use dujiang_program::variables::{Invocation, SettingValues, Variables, expand};
use dujiang_service::process::OutputRelay;
use dujiang_service::{files, proc, sandbox};
use dujiang_types::scope::name_of;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgrp, getpid};
use tokio::process::{Child, Command};

use crate::bucket::mount::BucketMount;
use crate::context::Context;
use crate::program::launcher::LaunchedProgram;
use crate::services;
use crate::session::DumpKeeper;

/// The directories and the isolation with which the sidecar starts the program.
#[derive(Debug, Clone)]
pub struct Launch {
    /// The directory in which the sidecar starts the program. With a sandbox, it is emptied and filled with the
    /// release's files first.
    pub workdir: PathBuf,
    /// The directory with the application's configuration and secrets.
    pub settings: PathBuf,
    /// The program's isolation. With `None`, the program runs in place, with the caller's user and environment.
    pub sandbox: Option<Sandbox>,
}

/// The isolation of a program, which takes effect if the sidecar runs as root. The program's working directory is
/// emptied, and then filled with the template's files and with links to the files of its release.
#[derive(Debug, Clone)]
pub struct Sandbox {
    /// The user ID, which is also the group ID, under which the sandboxed program runs.
    pub uid: u32,
    /// The platform's data directory, of which the program sees only its settings and working directory.
    pub data: PathBuf,
    /// The directory with the files of the application's volume, which the program sees at `/volume`.
    pub volume: Option<PathBuf>,
}

/// A program that the sidecar has started. Dropping this value kills the program.
pub(crate) enum Program {
    /// A child process of the sidecar.
    Local(Box<LocalProgram>),
    /// A process in the Pod's other container.
    Launched(LaunchedProgram),
}

impl Program {
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        match self {
            Self::Local(program) => program.wait().await,
            Self::Launched(program) => program.wait().await,
        }
    }

    /// The first paths that the program could not write.
    pub(crate) fn refused_writes(&self) -> Vec<String> {
        match self {
            Self::Local(program) => program
                .sandbox
                .as_deref()
                .map_or_default(sandbox::Sandbox::refused_writes),
            Self::Launched(_) => Vec::new(),
        }
    }

    /// Sends SIGTERM to the program's main process, and SIGKILL if that process has not exited after `grace`.
    pub(crate) async fn stop(&mut self, grace: Duration) -> io::Result<()> {
        match self {
            Self::Local(program) => program.stop(grace).await,
            Self::Launched(program) => program.stop(grace).await,
        }
    }
}

pub(crate) struct LocalProgram {
    child: Child,
    bucket_mount: Option<BucketMount>,
    sandbox: Option<Arc<sandbox::Sandbox>>,
    /// Present if the program is a JVM that dumps its heap.
    pub(crate) dumps: Option<DumpKeeper>,
    /// The relay of a sandboxed program's output; `None` without a sandbox. It is the last field, so that it is dropped
    /// after the program's processes have been killed.
    _output: Option<OutputRelay>,
}

impl LocalProgram {
    pub(crate) fn start(
        launch: &Launch,
        sandbox: Option<Arc<sandbox::Sandbox>>,
        bucket_mount: Option<BucketMount>,
        program: &str,
        Invocation { args, env }: Invocation,
    ) -> io::Result<Self> {
        let mut command = if let Some(sandbox) = &sandbox {
            Command::from(sandbox.command(program, &env))
        } else {
            let mut command = Command::new(program);
            command.envs(&env);
            command
        };
        command.args(args);
        let output = sandbox
            .as_ref()
            .map(|sandbox| sandbox.relay_output(command.as_std_mut()))
            .transpose()?;

        let child = command
            .current_dir(&launch.workdir)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        child
            .map(|child| Self {
                child,
                bucket_mount,
                sandbox,
                dumps: None,
                _output: output,
            })
            .map_err(|error| io::Error::other(format!("cannot start {program}: {error}")))
    }

    /// The PID of the command that runs the program; `None` after its exit.
    pub(crate) fn id(&self) -> Option<u32> {
        self.child.id()
    }

    async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = match self.bucket_mount.as_mut().zip(self.sandbox.as_deref()) {
            Some((mount, sandbox)) => tokio::select! {
                biased;
                error = mount.failure(sandbox) => Err(error),
                status = self.child.wait() => status,
            },
            None => self.child.wait().await,
        };
        // The group's signal also stops this sidecar.
        if let Some((dumps, sandbox)) = self.dumps.as_ref().zip(self.sandbox.as_ref())
            && status.as_ref().is_ok_and(|status| !status.success())
        {
            dumps.after_exit(sandbox).await;
        }
        terminate_group();
        status
    }

    /// Stops the program: sends SIGTERM to its main process, and SIGKILL if it has not exited after `grace`. Then sends
    /// SIGTERM to the rest of the process group, if the sidecar leads that group.
    async fn stop(&mut self, grace: Duration) -> io::Result<()> {
        if let Some(pid) = self.child.id() {
            if let Some(sandbox) = &self.sandbox {
                sandbox.terminate(pid);
            } else {
                // It fails only if the program has already exited.
                let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM);
            }
        }

        let result = match tokio::time::timeout(grace, self.child.wait()).await {
            Ok(status) => status.map(drop),
            Err(_) => self.child.kill().await,
        };

        // The group is signalled only now, because it contains bubblewrap, whose exit would kill the program.
        terminate_group();
        result
    }
}

impl Drop for LocalProgram {
    /// Kills the descendants of a program that is still running. Without a PID namespace, hung descendants would
    /// outlive the program.
    fn drop(&mut self) {
        let Some(pid) = self.child.id() else { return };

        for descendant in proc::descendants_of(pid.cast_signed()).unwrap_or_default() {
            // It fails only if the process has already exited.
            let _ = kill(Pid::from_raw(descendant), Signal::SIGKILL);
        }
    }
}

/// Computes the arguments and environment variables with which the program starts. It fills the template with the
/// addresses of the sidecar's endpoints, and with the current configuration and secrets from their files in `dir`. `own` has
/// the variables of this instance alone: its number, or those of a member.
pub(crate) fn invocation(
    context: &Context,
    dir: &Path,
    template: &InstanceTemplate,
    ports: &Ports,
    own: Option<Variables>,
) -> io::Result<Invocation> {
    let mut bindings =
        ports.environment(&context.name, &context.key.token(), &dir.to_string_lossy());
    bindings.extend(context.otlp.variables());
    if template.bucket.is_some() {
        bindings.extend(ports.bucket_environment(&context.name, &context.key.bucket_secret().0));
    }

    let settings = SettingValues {
        config: files::read_json(&dir.join(CONFIG_FILE))?.unwrap_or_default(),
        secrets: files::read_json(&dir.join(SECRETS_FILE))?.unwrap_or_default(),
    };
    let used = services::bindings(context, template)?;
    bindings.extend(binding_variables(
        name_of(&context.name),
        &used,
        &settings.secrets,
    ));
    bindings.extend(own.unwrap_or_default());

    expand(template, &bindings, &settings).map_err(io::Error::other)
}

/// Sends SIGTERM to the program and its descendants, if they are in a process group that this process leads.
fn terminate_group() {
    if getpgrp() == getpid() {
        // It cannot fail, because the group contains this process.
        let _ = killpg(getpid(), Signal::SIGTERM);
    }
}
