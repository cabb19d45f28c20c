//! Serves the sessions that the host's agent brings: a process in the sandbox, a port, or a dump of the JVM.

mod out_of_memory;
mod process;

use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Weak};

use dujiang_api::operation::session::{JvmDump, SessionPurpose};
use dujiang_members::read_message;
use dujiang_members::session::{answer, socket_name};
use dujiang_program::variables::Variables;
use dujiang_service::sandbox::{Entry, Sandbox};
use nix::unistd::geteuid;
use tokio::io::copy_bidirectional;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

pub(crate) use self::out_of_memory::DumpKeeper;
use self::process::{Prepared, Process};
use crate::context::RETRY_DELAY;

/// The access to one sandbox.
pub(crate) struct Sessions {
    /// The reference is weak, so that no session delays the end of the sandbox.
    pub(crate) sandbox: Weak<Sandbox>,
    pub(crate) variables: Variables,
    /// The PID of the command that runs the program, whose processes a session sees. `None` for a member, whose
    /// scripts must end with all their processes, and for a sandbox without a program.
    pub(crate) program: Option<u32>,
    /// For a member, the address from which its server expects clients, and the server's own address.
    pub(crate) member_addresses: Option<(Ipv4Addr, Ipv4Addr)>,
}

impl Sessions {
    /// Starts to accept the agent's connections, in a task of `endpoints`.
    pub(crate) fn listen(self: &Arc<Self>, endpoints: &mut JoinSet<()>) {
        let listener = match UnixListener::bind(socket_name(std::process::id())) {
            Ok(listener) => listener,
            Err(error) => return tracing::warn!(%error, "the instance cannot accept sessions"),
        };

        let sessions = Arc::clone(self);
        endpoints.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    accepted = listener.accept() => match accepted {
                        Ok((stream, _)) => drop(connections.spawn(Arc::clone(&sessions).serve(stream))),
                        Err(_) => sleep(RETRY_DELAY).await,
                    },
                    // The user learns of a failure from the answer, or from the closed connection.
                    Some(_) = connections.join_next() => {}
                }
            }
        });
    }

    async fn serve(self: Arc<Self>, mut stream: UnixStream) -> io::Result<()> {
        // An abstract socket has no file permissions.
        if stream.peer_cred()?.uid() != geteuid().as_raw() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        let started = match read_message(&mut stream).await? {
            SessionPurpose::Port(port) => return self.forward(stream, port).await,
            SessionPurpose::Process { command, terminal } => self.start(&command, terminal),
            SessionPurpose::Dump(kind) => self
                .dump_command(kind)
                .and_then(|prepared| Process::start(prepared, false, self.sandbox()?.owner())),
            SessionPurpose::SavedDump(_) => Err(io::ErrorKind::Unsupported.into()),
        };
        answer(&mut stream, started).await?.relay(stream).await
    }

    fn sandbox(&self) -> io::Result<Arc<Sandbox>> {
        let sandbox = self.sandbox.upgrade();
        sandbox.ok_or_else(|| io::Error::other("the instance is stopping"))
    }

    async fn forward(&self, mut stream: UnixStream, port: u16) -> io::Result<()> {
        let network = self.sandbox()?.network().clone();
        let connected = match self.member_addresses {
            // Without a namespace, the port would be one of the host.
            _ if !network.is_private() => Err(io::Error::other("the host's agent is not root")),
            Some((source, own)) => network.connect_from(source, own, port).await,
            None => network.connect(port).await,
        };
        let connected = connected.map_err(|error| {
            io::Error::other(format!(
                "cannot connect to port {port} of the instance: {error}"
            ))
        });

        let mut server = answer(&mut stream, connected).await?;
        copy_bidirectional(&mut stream, &mut server).await.map(drop)
    }

    fn prepare(
        &self,
        entry: Entry<'_>,
        program: &str,
        variables: &Variables,
    ) -> io::Result<Prepared> {
        let sandbox = self.sandbox()?;
        let namespace = match self.program {
            Some(pid) => sandbox.process_namespace(pid)?,
            None => None,
        };
        let entry = Entry {
            namespace: namespace.as_ref(),
            ..entry
        };
        Ok((sandbox.enter(entry, program, variables), namespace))
    }

    fn start(&self, words: &[String], has_terminal: bool) -> io::Result<Process> {
        let (program, args) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut variables = self.variables.clone();
        if has_terminal {
            variables.insert("TERM".to_owned(), "xterm-256color".to_owned());
        }

        let entry = Entry {
            has_terminal,
            ..Entry::default()
        };
        let mut prepared = self.prepare(entry, program, &variables)?;
        prepared.0.args(args);
        Process::start(prepared, has_terminal, self.sandbox()?.owner())
    }

    /// The command that prints a dump. It uses the host's programs, because an image may have a JRE without tools.
    fn dump_command(&self, kind: JvmDump) -> io::Result<Prepared> {
        let entry = Entry {
            is_tool: true,
            ..Entry::default()
        };
        let (mut command, namespace) = self.prepare(entry, "/bin/sh", &Variables::new())?;
        // Without a namespace, the script would find the JVM of any application.
        if namespace.is_none() {
            return Err(io::Error::other(
                "a dump needs a host whose agent runs as root",
            ));
        }

        command.args(["-ec", include_str!("jvm_dump.sh"), "dump", kind.as_str()]);
        Ok((command, namespace))
    }
}
