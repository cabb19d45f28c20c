//! A sandbox's network namespace, and the supervisor's sockets in it.
//!
//! A socket stays in the namespace in which it was created. A thread therefore enters only for that one system call, and no
//! proxy stands between the supervisor and the program.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::process::{Command, Stdio};
use std::sync::Arc;

use nix::sched::{CloneFlags, setns, unshare};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::spec::Machine;

const CURRENT_NAMESPACE: &str = "/proc/thread-self/ns/net";
/// The `ip` commands that set up the namespace's network. They make every address local, so a connection that no rule
/// redirects is refused immediately.
const INTERFACES: &str = "link set lo up\nroute add local default dev lo src 127.0.0.1\n";
const FIRST_OPEN_PORT: &str = "/proc/sys/net/ipv4/ip_unprivileged_port_start";
const BACKLOG: u32 = 1_024;

/// A handle to the network of a sandboxed program: a private network namespace or, by default, the host's network.
#[derive(Debug, Clone, Default)]
pub struct Network(Option<Arc<Namespaces>>);

#[derive(Debug)]
struct Namespaces {
    host: File,
    private: File,
    own_address: Option<Ipv4Addr>,
}

/// Returns the thread to the host's namespace when dropped.
struct Restore<'a>(&'a File);

impl Drop for Restore<'_> {
    fn drop(&mut self) {
        if let Err(error) = setns(self.0, CloneFlags::CLONE_NEWNET) {
            // The thread's later connections would go to the untrusted program.
            tracing::error!(%error, "cannot leave a sandbox's network namespace");
            std::process::abort();
        }
    }
}

impl Network {
    /// Creates a namespace, which ends with its last process, socket and handle.
    pub(super) fn create(machine: Option<&Machine>) -> io::Result<Self> {
        let host = File::open(CURRENT_NAMESPACE)?;
        // The root of a user namespace may be allowed to leave, but not to return.
        setns(&host, CloneFlags::CLONE_NEWNET)?;

        let private = {
            let _restore = Restore(&host);
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open(CURRENT_NAMESPACE)?
        };

        let network = Self(Some(Arc::new(Namespaces {
            host,
            private,
            own_address: machine.map(|machine| machine.address),
        })));
        network.configure("ip", "-batch", INTERFACES)?;
        // A program from an image expects to listen on port 80, although it is not root here.
        if let Err(error) = network.within(|| std::fs::write(FIRST_OPEN_PORT, "0")) {
            tracing::debug!(%error, "the sandbox cannot listen below port 1024");
        }
        if let Some(machine) = machine
            && let Err(error) = network.add_interface(machine)
        {
            tracing::warn!(%error, "the sandbox has only a loopback interface");
        }
        Ok(network)
    }

    /// Whether the program has its own network namespace, in which fixed ports cannot collide.
    pub fn is_private(&self) -> bool {
        self.0.is_some()
    }

    /// The address of the program's host name; `None` if that name is `localhost`.
    pub fn own_address(&self) -> Option<Ipv4Addr> {
        self.0.as_ref()?.own_address
    }

    /// Adds an interface that leads nowhere. Libraries derive ids from its addresses, and some fail on a machine with
    /// only a loopback interface. For example, Dubbo then logs a stack trace with every message.
    fn add_interface(&self, machine: &Machine) -> io::Result<()> {
        let address = machine.address;
        let mac = machine.mac.map(|byte| format!("{byte:02x}")).join(":");
        // More kernels have the driver `veth` than the driver `dummy`. Both ends stay in this namespace.
        let script = format!(
            "link add eth0 address {mac} type veth peer name eth1\n\
             address add {address}/32 dev eth0\n\
             link set eth0 up\n\
             link set eth1 up\n"
        );
        self.configure("ip", "-batch", &script)
    }

    /// The `/proc` path by which a child process can enter the sandbox's network namespace; `None` if the sandbox uses
    /// the host's network.
    pub(super) fn path(&self) -> Option<String> {
        let descriptor = self.0.as_ref()?.private.as_raw_fd();
        Some(format!("/proc/{}/fd/{descriptor}", std::process::id()))
    }

    pub(super) fn within<T>(&self, create: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let Some(namespaces) = &self.0 else {
            return create();
        };

        setns(&namespaces.private, CloneFlags::CLONE_NEWNET)?;
        let _restore = Restore(&namespaces.host);
        create()
    }

    /// Runs `TOOL FLAG -` in the namespace, with `script` as its input. It never configures the host's network.
    pub(super) fn configure(&self, tool: &str, flag: &str, script: &str) -> io::Result<()> {
        if !self.is_private() {
            return Err(io::ErrorKind::Unsupported.into());
        }

        let mut command = Command::new(tool);
        command
            .args([flag, "-"])
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());

        let mut child = self
            .within(|| command.spawn())
            .map_err(|error| io::Error::other(format!("cannot run {tool}: {error}")))?;
        let written = child
            .stdin
            .take()
            .map(|mut stdin| stdin.write_all(script.as_bytes()));

        let output = child.wait_with_output()?;
        if !output.status.success() {
            let cause = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("{tool}: {}", cause.trim())));
        }
        written.unwrap_or(Ok(()))
    }

    /// Leads the program's connections to any port of each address to the given port of 127.0.0.1. The program can thus
    /// listen on the same port as its callee.
    pub fn redirect(&self, routes: &[(Ipv4Addr, u16)]) -> io::Result<()> {
        let mut script = "add table ip callees\n\
                          add chain ip callees output { type nat hook output priority -110; }\n"
            .to_owned();
        for (address, port) in routes {
            let _ = writeln!(
                script,
                "add rule ip callees output ip daddr {address} ip protocol tcp redirect to :{port}"
            );
        }
        self.configure("nft", "-f", &script)
    }

    /// The port to which the program has connected, if [`Self::redirect`] has led the connection to `stream`.
    pub fn redirected_port(stream: &TcpStream) -> Option<u16> {
        let original = SockRef::from(stream).original_dst_v4().ok()?.as_socket()?;
        (original != stream.local_addr().ok()?).then_some(original.port())
    }

    /// Listens on a port of the program's 127.0.0.1. Needs a Tokio runtime.
    pub fn listen(&self, port: u16) -> io::Result<TcpListener> {
        self.listen_at(Ipv4Addr::LOCALHOST, port)
    }

    /// Listens on a port of any loopback address in the program's network. Needs a Tokio runtime.
    pub fn listen_at(&self, address: Ipv4Addr, port: u16) -> io::Result<TcpListener> {
        let socket = self.within(TcpSocket::new_v4)?;
        socket.set_reuseaddr(true)?;
        socket.bind((address, port).into())?;
        socket.listen(BACKLOG)
    }

    /// Connects to a port of the program, with `TCP_NODELAY`. The program may listen on 127.0.0.1, or only on the
    /// address of its host name.
    pub async fn connect(&self, port: u16) -> io::Result<TcpStream> {
        let socket = self.within(TcpSocket::new_v4)?;
        let connected = socket.connect((Ipv4Addr::LOCALHOST, port).into()).await;

        match (connected, self.own_address()) {
            // The source stays 127.0.0.1, because programs accept `X-Forwarded-For` only from a proxy that they trust.
            (Err(error), Some(address)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                self.connect_from(Ipv4Addr::LOCALHOST, address, port).await
            }
            (connected, _) => {
                let stream = connected?;
                stream.set_nodelay(true)?;
                Ok(stream)
            }
        }
    }

    /// Connects from `source` to a port of `address`, with `TCP_NODELAY`. Both are loopback addresses in the program's
    /// network.
    pub async fn connect_from(
        &self,
        source: Ipv4Addr,
        address: Ipv4Addr,
        port: u16,
    ) -> io::Result<TcpStream> {
        let socket = self.within(TcpSocket::new_v4)?;
        socket.bind((source, 0).into())?;

        let stream = socket.connect((address, port).into()).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}
