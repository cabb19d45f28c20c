//! The agent's configuration, and the layout of its host's data directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::application::member_set;
use dujiang_api::host::HostSpec;
use dujiang_local::processes::{ENV_DATA, ENV_DC};
use dujiang_pki::{AllowedPeers, Identity, Role, SpiffeId, http_client};
use dujiang_service::files;
use dujiang_service::process::{Priority, Spec};
use dujiang_service::trash::Trash;
use dujiang_types::{AppId, DcId, HostId};

use crate::error::AgentError;
use crate::etcd_admin::ConnectEtcd;

/// The timeout for connecting to another process over mutual TLS. The timeout allows for one SYN retransmission, which
/// takes a second, and for the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The agent's configuration.
#[derive(Debug, Clone)]
pub struct Options {
    /// The data center in which the agent's host is located.
    pub dc: DcId,
    /// The name of the host on which the agent runs, as given in the agent's certificate.
    pub host: HostId,
    /// The base URLs of the control servers at startup, nearest first. Later the agent follows the list that is saved
    /// in `data`.
    pub control: Vec<String>,
    /// The settings of the host's etcd member; `None` if the host runs no member.
    pub member: Option<MemberOptions>,
    /// The host's data directory, in which the agent keeps certificates, databases, logs and process records.
    pub data: PathBuf,
    /// The certificate and key with which the agent authenticates itself to control servers and other agents.
    pub identity: Identity,
    /// The `dujiang` executable, which runs the gateway, the collector and the guards.
    pub program: PathBuf,
}

/// What the agent of a control host or a witness needs before it has an assignment.
#[derive(Debug, Clone)]
pub struct MemberOptions {
    /// The spec of this host, which gives the addresses of its etcd member and control server, and says whether the
    /// host is a witness.
    pub host: HostSpec,
    /// The function that opens a connection to an etcd member.
    pub connect: ConnectEtcd,
}

impl Options {
    /// Creates the agent's configuration for a host without an etcd member. The current executable is used to start
    /// child processes. The host's name comes from `identity`, or from `dc` if the identity names no host.
    pub fn new(
        dc: DcId,
        control: Vec<String>,
        data: PathBuf,
        identity: Identity,
    ) -> io::Result<Self> {
        let program = std::env::current_exe()?;
        let host = identity
            .name()
            .host()
            .cloned()
            .unwrap_or_else(|| HostId::from(&dc));
        Ok(Self {
            dc,
            host,
            control,
            member: None,
            data,
            identity,
            program,
        })
    }

    /// The path of the host's data directory, in which the agent keeps certificates, databases, logs and process
    /// records.
    pub(crate) fn dir(&self) -> PathBuf {
        self.data.clone()
    }

    pub(crate) fn create_dirs(&self) -> Result<(), AgentError> {
        for path in ["run", "units"].map(|name| self.dir().join(name)) {
            std::fs::create_dir_all(&path).map_err(|source| AgentError::Dir(path, source))?;
        }

        // The logs and the gateway's response journal can contain users' data.
        for path in ["log", "gateway"].map(|name| self.dir().join(name)) {
            files::restrict_dir(&path).map_err(|source| AgentError::Dir(path, source))?;
        }

        Ok(())
    }

    pub(crate) fn identity_file(&self, name: &SpiffeId) -> PathBuf {
        IdentityDir::of(&self.data).file(name)
    }

    /// The path of the bundle that this host's process with `role`, such as the gateway, uses for mutual TLS. The
    /// bundle holds the certificate, the CA certificate and the private key.
    pub(crate) fn role_identity_file(&self, role: Role) -> PathBuf {
        self.identity_file(&SpiffeId::in_dc(
            self.identity.name().platform(),
            &self.dc,
            role,
        ))
    }

    /// The path of the certificate bundle that an application's instances on this host use for mutual TLS.
    pub(crate) fn application_identity_file(&self, name: &AppId) -> PathBuf {
        self.identity_file(&SpiffeId::application(
            self.identity.name().platform(),
            &self.dc,
            name,
        ))
    }

    /// The directory that holds the data of each durable cache, in a subdirectory named after the application's UID.
    pub(crate) fn durable_caches_dir(&self) -> PathBuf {
        self.dir().join("durable-caches")
    }

    /// The directory with the local volumes of the members of the application with this UID.
    pub(crate) fn member_volumes_dir(&self, uid: &str) -> PathBuf {
        self.dir().join(member_set::volumes_dir(uid))
    }

    /// The host's trash, which deletes directories in the background so that the agent's reconciliation is not delayed.
    pub(crate) fn trash(&self) -> Trash {
        Trash::within(&self.dir())
    }

    /// The directory of the host's share of the object store.
    pub(crate) fn storage_dir(&self) -> PathBuf {
        self.dir().join("storage")
    }

    /// Resolves a bare program name beside the agent's executable, falling back to `PATH`.
    pub(crate) fn resolve_program(&self, name: &str) -> PathBuf {
        let beside = files::parent(&self.program).join(name);
        if !name.contains('/') && beside.is_file() {
            beside
        } else {
            PathBuf::from(name)
        }
    }

    /// The path of `keyring.json`, the file with the host's database passwords and application keys.
    pub(crate) fn keyring_file(&self) -> PathBuf {
        self.dir().join("keyring.json")
    }

    /// The environment variables of every child process: the data directory and the data center. Drills use them to
    /// find a data center's processes.
    pub(crate) fn env(&self) -> BTreeMap<String, String> {
        BTreeMap::from([
            (ENV_DATA.to_owned(), self.data.display().to_string()),
            (ENV_DC.to_owned(), self.dc.to_string()),
        ])
    }

    /// Describes how to run a child process of the agent, with its log at `log/NAME.log` and its process record at
    /// `run/NAME.json`. `ready` is the URL of the readiness probe.
    pub(crate) fn process(
        &self,
        name: &str,
        program: PathBuf,
        args: Vec<String>,
        ready: String,
        priority: Priority,
    ) -> Spec {
        let dir = self.dir();
        let env = self.env();
        let log = dir.join(format!("log/{name}.log"));
        let record = dir.join(format!("run/{name}.json"));
        Spec {
            name: name.to_owned(),
            program,
            args,
            env,
            dir,
            log,
            record,
            ready: Some(ready),
            priority,
        }
    }
}

pub(crate) fn mtls_client(
    identity: &Identity,
    allowed: AllowedPeers,
) -> Result<reqwest::Client, AgentError> {
    Ok(http_client(identity, allowed)?
        .connect_timeout(CONNECT_TIMEOUT)
        .build()?)
}

/// The directory with a host's certificate bundles.
#[derive(Debug, Clone)]
pub struct IdentityDir(PathBuf);

impl IdentityDir {
    /// Locates the directory of certificate bundles, `identity`, within the host's data directory `data`. Creates
    /// nothing.
    pub fn of(data: &Path) -> Self {
        Self(data.join("identity"))
    }

    /// Creates the directory with mode 0700. Its ancestors stay accessible to PostgreSQL's user.
    pub fn create(&self) -> io::Result<()> {
        std::fs::create_dir_all(files::parent(&self.0))?;
        files::create_private_dir(&self.0)
    }

    /// The path of the file that holds the certificate bundle of the identity `name`: `ROLE.pem`, or `ROLE-SUBJECT.pem`
    /// if the identity has a subject.
    pub fn file(&self, name: &SpiffeId) -> PathBuf {
        let file = match name.subject() {
            Some(subject) => format!("{}-{subject}.pem", name.role()),
            None => format!("{}.pem", name.role()),
        };
        self.0.join(file)
    }
}
