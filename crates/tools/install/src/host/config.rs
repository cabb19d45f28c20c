//! An installed host's configuration file, and the agent service that runs from it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

use dujiang_agent::{ETCD, IdentityDir, Options};
use dujiang_api::host::HostSpec;
use dujiang_api::protocol::Secret;
use dujiang_api::{DcId, HostId, PlatformId};
use dujiang_pki::{Identity, Role, SpiffeId};
use serde::{Deserialize, Serialize};

use crate::data_dir::{
    ACCESS_FILE, DataDir, HOST_FILE, OIDC_FILE, RUN_STATE_FILE, RunState, VERSION, children,
};
use crate::failure::Failure;
use crate::identities::{Issuer, RENEWAL_INTERVAL};

/// The data directory in the packaged systemd unit.
const SERVICE_DATA: &str = "/var/lib/dujiang";

/// Content of `host.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostConfig {
    /// The installation that the host belongs to.
    pub platform: PlatformId,
    /// The host's name.
    pub name: HostId,
    /// The host's spec at installation.
    pub spec: HostSpec,
    /// URLs of the control servers, nearest first.
    pub control: Vec<String>,
    /// Address of each data center's control host.
    pub(super) members: BTreeMap<DcId, IpAddr>,
    /// On a control host, the members of the etcd cluster when it was added.
    pub(super) initial_members: Option<BTreeMap<DcId, IpAddr>>,
    /// PEM file with the console's certificate.
    pub(super) console_certificate: Option<PathBuf>,
}

impl HostConfig {
    pub(super) fn new(
        platform: PlatformId,
        name: HostId,
        spec: HostSpec,
        members: BTreeMap<DcId, IpAddr>,
    ) -> Self {
        let mut nearest_first = Vec::from_iter(&members);
        nearest_first.sort_by_key(|(dc, _)| **dc != spec.dc);

        let url = |(_, address): (_, &IpAddr)| {
            format!(
                "https://{}",
                SocketAddr::new(*address, HostSpec::PORT_CONTROL)
            )
        };
        let control = nearest_first.into_iter().map(url).collect();

        Self {
            platform,
            name,
            spec,
            control,
            members,
            initial_members: None,
            console_certificate: None,
        }
    }

    /// Reads the configuration; `None` unless `init` or `join` has written it.
    pub(super) fn find(data: &DataDir) -> Result<Option<Self>, Failure> {
        data.read(HOST_FILE)
    }

    pub(super) fn save(&self, data: &DataDir) -> Result<(), Failure> {
        data.write(HOST_FILE, self)
    }

    /// The certificate bundle of one of the host's roles.
    pub(super) fn identity_file(&self, data: &DataDir, role: Role) -> PathBuf {
        IdentityDir::of(data.path(), &self.spec.dc).file(&SpiffeId::in_dc(
            &self.platform,
            &self.spec.dc,
            role,
        ))
    }

    pub(super) fn identity(&self, data: &DataDir) -> Result<Identity, Failure> {
        let identity = Identity::from_file(&self.identity_file(data, Role::Agent));
        identity.map_err(|error| Failure::because("cannot load the agent's certificate", &error))
    }

    /// Checks that this machine has the host's address and, for a control host, etcd.
    pub(super) fn check_machine(&self) -> Result<(), Failure> {
        TcpListener::bind(self.spec.socket(0)).map_err(|error| {
            Failure::because(
                format!("this machine cannot listen on {}", self.spec.address),
                &error,
            )
            .hint(format!(
                "run this on {}, or configure that address here",
                self.name
            ))
        })?;

        if self.spec.control && !Path::new(ETCD).exists() {
            return Err(
                Failure::failed(format!("etcd is not installed: {ETCD} does not exist"))
                    .hint("install it with `apt-get install etcd-server etcd-client`"),
            );
        }

        Ok(())
    }
}

/// Who starts the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// The packaged systemd unit.
    Systemd,
    /// The user, with `dujiang agent`.
    External,
}

impl Service {
    /// Checks that the agent would use `data`.
    pub(super) fn check(self, data: &Path) -> Result<(), Failure> {
        if self == Self::External || data == Path::new(SERVICE_DATA) {
            return Ok(());
        }
        Err(Failure::usage(format!(
            "the systemd unit uses {SERVICE_DATA}, not {}",
            data.display()
        ))
        .hint(
            "run this as root without --data, or pass --no-start and run `dujiang agent` yourself",
        ))
    }

    pub(super) fn start(self) -> Result<(), Failure> {
        if self == Self::External {
            return Ok(());
        }

        let hint =
            "install the dujiang package, or pass --no-start and run `dujiang agent` yourself";
        let output = Command::new("systemctl")
            .args(["enable", "--now", "dujiang.service"])
            .output();
        let output =
            output.map_err(|error| Failure::because("cannot run systemctl", &error).hint(hint))?;
        let reason = String::from_utf8_lossy(&output.stderr);
        let failed = || {
            Failure::failed(format!("cannot start dujiang.service: {}", reason.trim())).hint(hint)
        };

        output.status.success().then_some(()).ok_or_else(failed)
    }
}

/// Runs the agent of an installed host until `shutdown` or the host's removal.
pub async fn run_agent(data: &Path, shutdown: impl Future<Output = ()>) -> Result<(), Failure> {
    let not_installed = || {
        Failure::usage(format!(
            "{} does not belong to an installed host",
            data.display()
        ))
        .hint("run `dujiang init` or `dujiang join` first")
    };
    let data = DataDir::open(data).map_err(|failure| {
        if failure.is_unreachable() {
            not_installed()
        } else {
            failure
        }
    })?;

    let config = HostConfig::find(&data)?.ok_or_else(not_installed)?;
    let _lock = data
        .lock()?
        .map_err(|pid| Failure::failed(format!("the agent is already running (process {pid})")))?;

    // A control host needs no other server to renew its certificates, so the platform starts after any outage.
    let issuer = config
        .spec
        .control
        .then(|| Issuer::open(&data))
        .transpose()?;
    if let Some(issuer) = &issuer {
        issuer.renew_host(&data, &config.name, &config.spec)?;
    }

    let options = Options::new(
        config.spec.dc.clone(),
        config.control.clone(),
        data.path().to_owned(),
        config.identity(&data)?,
    );
    let mut options = options
        .map_err(|error| Failure::because("cannot locate the current executable", &error))?;

    if config.spec.control {
        options.members = config.members;
        options.initial_members = config.initial_members;
        options.console_certificate = config.console_certificate;
    }

    let state = RunState {
        version: VERSION.to_owned(),
        program: options.program.clone(),
        supervisor: std::process::id(),
        control: config.control,
        platform: config.platform.to_string(),
    };
    data.write(RUN_STATE_FILE, &state)?;

    let renew_operator = async {
        loop {
            if let Some(Err(error)) = issuer.as_ref().map(Issuer::renew_operator) {
                tracing::error!(%error, "certificate renewal failed");
            }
            tokio::time::sleep(RENEWAL_INTERVAL).await;
        }
    };

    tokio::select! {
        result = dujiang_agent::run(options, shutdown) => result.map_err(|error| Failure::because("the agent failed", &error)),
        never = renew_operator => never,
    }
}

/// Reads the files that every control host needs, by path within the data directory.
pub fn control_files(data: &Path) -> Result<BTreeMap<String, Secret>, Failure> {
    let single = ["secret", "evidence/key.pem", OIDC_FILE, ACCESS_FILE].map(|file| data.join(file));
    let paths = children(&data.join("ca"))
        .chain(children(&data.join("evidence/public")))
        .chain(single);
    let read = |path: PathBuf| {
        let text = std::fs::read_to_string(&path).map_err(Failure::file("read", &path))?;
        Ok((
            path.strip_prefix(data)
                .unwrap_or(&path)
                .display()
                .to_string(),
            Secret(text),
        ))
    };

    paths.filter(|path| path.is_file()).map(read).collect()
}
