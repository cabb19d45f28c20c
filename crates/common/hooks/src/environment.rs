//! The endpoints and credentials of one application. This module reads them from a local platform's data directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs, io};

use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_local::RunState;
use dujiang_local::data_dir::key_dir;
use dujiang_pki::{
    Connector, KeyStore, Keyring, anonymous_http_client, ca_file, read_token_credential,
};
use dujiang_service::files::{parent, read_json};
use dujiang_types::hooks::HooksSpec;
use dujiang_types::units_file::UnitsFile;
use dujiang_types::{DcId, Failure, Slot, SlotRange, UnitId};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

/// The `sub` claim of the access tokens that hooks use. Idempotency keys are scoped to the subject, so this value must
/// never change.
pub const SUBJECT: &str = "dujiang-load";
/// The name of the PostgreSQL superuser role, which hooks use because it can read every table.
const SUPERUSER: &str = "dujiang";
/// How long the HTTP client keeps an idle connection. Closing before the gateway does ensures that no request is sent
/// just as the gateway closes (RFC 9112, section 9.5). The pool also holds spare connections that have carried no request
/// yet, and a gateway waits only 10 s for a connection's first request.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Everything a hook needs to reach its application and the application's databases.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Environment {
    /// The application's name.
    pub application: String,
    /// The application's executable.
    pub command: PathBuf,
    /// The `dujiang` executable that runs the platform.
    pub cli: PathBuf,
    /// The directory for journals and evidence: the data directory of a local platform.
    pub data: PathBuf,
    /// The CA certificate and access token with which the hook calls the gateways as a client.
    pub credentials: Credentials,
    /// The gateways through which a hook sends requests to the application, one per host.
    pub gateways: Vec<Gateway>,
    /// The slots and the database connection settings of each of the application's units.
    pub units: BTreeMap<UnitId, UnitEndpoints>,
    /// The hooks that the application declares. Not sent to the hooks themselves.
    #[serde(skip)]
    pub hooks: HooksSpec,
    /// The temporary directory with the credential files that were fetched from the API. Dropping the last clone
    /// deletes the directory.
    #[serde(skip)]
    pub(crate) _credentials_dir: Option<Arc<TempDir>>,
}

/// The address at which a hook reaches one gateway as a client, with the gateway's data center.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gateway {
    /// The data center in which the gateway runs.
    pub dc: DcId,
    /// The base URL to which clients send requests for this gateway, such as `https://host:port`.
    pub url: String,
}

/// Tells a hook which slots a unit owns, and how to connect to the unit's database replicas.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct UnitEndpoints {
    /// The slot ranges that the unit owns.
    pub slots: Vec<SlotRange>,
    /// The connection settings of the unit's PostgreSQL replicas, by data center.
    pub replicas: BTreeMap<DcId, ReplicaEndpoint>,
}

impl UnitEndpoints {
    /// Whether the unit owns `slot`.
    pub fn owns(&self, slot: Slot) -> bool {
        self.slots.iter().any(|range| range.contains(slot))
    }
}

/// PostgreSQL connection settings of a replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReplicaEndpoint {
    /// The host name or IP address at which the replica's PostgreSQL server listens.
    pub host: String,
    /// The TCP port on which the replica's PostgreSQL server listens.
    pub port: u16,
    /// The name of the PostgreSQL database that holds the application's data.
    pub database: String,
    /// The PostgreSQL role as which the hook logs in.
    pub user: String,
    /// The password of the database role with which the hook connects to the replica.
    pub password: Secret,
    /// PEM file with the client certificate, its key and the CA.
    pub certificate: PathBuf,
}

/// A password or token whose `Debug` output is redacted, so that the value does not appear in logs.
#[derive(Clone, Serialize, Deserialize)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

/// The CA certificate and access token of a client.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Credentials {
    /// PEM file with the platform's CA certificate.
    pub ca_file: PathBuf,
    /// Bearer token; one issued by the platform is valid for 24 hours. `None` if an OIDC provider's token is not available.
    pub token: Option<Secret>,
    /// File in which the operator keeps an OIDC provider's token up to date.
    pub token_file: Option<PathBuf>,
}

impl Credentials {
    /// Returns the access token to send to the application. If there is a token file, it is read again, so that a
    /// renewed token is used. Empty if there is no token.
    pub fn token(&self) -> String {
        let renewed = self
            .token_file
            .as_deref()
            .and_then(|file| read_token_credential(file).ok());
        renewed
            .or_else(|| Some(self.token.clone()?.0))
            .unwrap_or_default()
    }

    /// An HTTP client that trusts the platform's CA. The caller adds [`Self::token`]. Fails if there is no token.
    pub fn http_client(&self) -> Result<reqwest::ClientBuilder, Failure> {
        if self.token.is_none() {
            return Err(Failure::failed(
                "the application only accepts tokens from its OIDC provider; set auth.drill_token_file to a file that only you can read",
            ));
        }
        Ok(anonymous_http_client(&self.ca()?)
            .map_err(Failure::file("read", &self.ca_file))?
            .pool_idle_timeout(POOL_IDLE_TIMEOUT)
            .https_only(false))
    }

    /// A TLS connector that trusts the platform's CA.
    pub fn connector(&self) -> Result<Connector, Failure> {
        Connector::anonymous(&self.ca()?).map_err(Failure::file("read", &self.ca_file))
    }

    fn ca(&self) -> Result<String, Failure> {
        fs::read_to_string(&self.ca_file).map_err(Failure::file("read", &self.ca_file))
    }
}

impl Environment {
    /// Reads the endpoints and credentials of the application `name` from `data`, the data directory of a local
    /// platform that runs or has run. Unless the application has an OIDC provider, also issues an access token with the
    /// platform's key.
    pub fn open(data: &Path, name: &str) -> Result<Self, Failure> {
        let spec = applications(data)?.remove(name);
        Self::new(
            data,
            name,
            spec.ok_or_else(|| not_found(format_args!("application {name}")))?,
        )
    }

    pub(crate) fn new(data: &Path, name: &str, spec: ApplicationSpec) -> Result<Self, Failure> {
        let hooks = spec.hooks.unwrap_or_default();
        let token_file = spec
            .auth
            .as_ref()
            .and_then(|auth| auth.drill_token_file.as_ref())
            .map(PathBuf::from);
        let token = if spec.auth.is_some() {
            token_file
                .as_deref()
                .and_then(|file| read_token_credential(file).ok())
        } else {
            let issuer =
                KeyStore::open(&key_dir(data)).and_then(|keys| keys.current().token_issuer());
            let token = issuer.and_then(|issuer| issuer.issue(name, &hooks.token.request(SUBJECT)));
            Some(token.map_err(|error| Failure::because("cannot issue an access token", &error))?)
        };

        let cli = RunState::read(data).map_or_else(
            |_| std::env::current_exe().unwrap_or_default(),
            |state| state.program,
        );
        let files = units_files(data)?;
        Ok(Self {
            application: name.to_owned(),
            command: resolve(&cli, &spec.command),
            cli,
            data: data.to_owned(),
            credentials: Credentials {
                ca_file: ca_file(data),
                token: token.map(Secret),
                token_file,
            },
            gateways: files
                .iter()
                .map(|file| Gateway {
                    dc: file.dc.clone(),
                    url: file.gateway.clone(),
                })
                .collect(),
            units: units(data, name, files)?,
            hooks,
            _credentials_dir: None,
        })
    }
}

/// Resolves a command to a path. A bare name resolves to the file beside the `dujiang` executable if that file exists.
/// Any other command is returned unchanged, so that `PATH` applies.
pub(crate) fn resolve(cli: &Path, command: &str) -> PathBuf {
    let sibling = parent(cli).join(command);
    if !command.contains('/') && sibling.is_file() {
        sibling
    } else {
        command.into()
    }
}

fn units(
    data: &Path,
    application: &str,
    files: Vec<UnitsFile>,
) -> Result<BTreeMap<UnitId, UnitEndpoints>, Failure> {
    let mut units = BTreeMap::<UnitId, UnitEndpoints>::new();
    for file in files {
        for entry in file
            .units
            .into_iter()
            .filter(|entry| entry.application.as_str() == application)
        {
            let path = data.join(format!("dc/{}/keyring.json", file.dc));
            let keyring = Keyring::read(&path).map_err(Failure::file("read", &path))?;
            let replica = ReplicaEndpoint {
                host: entry.host,
                port: entry.port,
                database: entry.database,
                user: SUPERUSER.to_owned(),
                password: Secret(keyring.password(&entry.unit, SUPERUSER)),
                certificate: data.join(format!("dc/{}/identity/agent.pem", file.dc)),
            };
            let unit = units.entry(entry.unit).or_default();
            unit.slots = entry.slots;
            unit.replicas.insert(file.dc.clone(), replica);
        }
    }

    Ok(units)
}

/// Reads the applications' specs, by name, from the agents' cache files in the data directory of a local platform.
/// Where the caches differ, the newest spec wins.
fn applications(data: &Path) -> Result<BTreeMap<String, ApplicationSpec>, Failure> {
    #[derive(Deserialize)]
    struct ResourceCache {
        applications: Vec<Application>,
    }

    let caches = agent_files::<ResourceCache>(data, "resource-cache.json")?;
    let mut all: Vec<_> = caches
        .into_iter()
        .flat_map(|cache| cache.applications)
        .collect();
    all.sort_by_key(|application| {
        (
            application.metadata.created_at,
            application.metadata.generation,
        )
    });
    Ok(all
        .into_iter()
        .map(|application| (application.id().to_owned(), application.spec))
        .collect())
}

fn units_files(data: &Path) -> Result<Vec<UnitsFile>, Failure> {
    agent_files(data, "units.json")
}

/// Reads the JSON file `name` from the directory of each data center of a local platform, skipping those that lack it.
/// Fails if no agent has written the file.
fn agent_files<T: serde::de::DeserializeOwned>(data: &Path, name: &str) -> Result<Vec<T>, Failure> {
    let mut files = Vec::new();
    for dir in subdirs(&data.join("dc")).map_err(Failure::file("read", data))? {
        let path = dir.join(name);
        files.extend(read_json::<T>(&path).map_err(Failure::file("read", &path))?);
    }

    if files.is_empty() {
        return Err(no_platform(data));
    }

    Ok(files)
}

/// Subdirectories in name order; empty if `dir` does not exist.
pub fn subdirs(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<_>>()?,
    };
    paths.retain(|path| path.is_dir());
    paths.sort_unstable();

    Ok(paths)
}

/// The failure for a data directory in which no agent has written its files.
pub fn no_platform(data: &Path) -> Failure {
    Failure::failed(format!("no platform has run in {}", data.display()))
        .hint("start one with `dujiang up -f MANIFEST`, or select its directory with --data")
}

/// The failure for a unit, data center or application that does not exist.
pub fn not_found(object: impl fmt::Display) -> Failure {
    Failure::usage(format!("{object} was not found"))
        .hint("`dujiang status` lists units and data centers")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reads_replicas_from_data_dir() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        for (dc, host) in [("a", "127.0.11.1"), ("c", "127.0.13.1")] {
            let unit = json!({"unit": "unit-1", "application": "shop", "host": host, "port": 5401, "database": "shop",
                "role": "shop", "slots": ["0-5460"]});
            let file = json!({"dc": dc, "gateway": format!("http://{host}:8080"), "mesh": "", "units": [unit]});
            fs::create_dir_all(data.join("dc").join(dc)).unwrap();
            fs::write(data.join("dc").join(dc).join("keyring.json"), "s3cret\n").unwrap();
            fs::write(
                data.join("dc").join(dc).join("units.json"),
                file.to_string(),
            )
            .unwrap();
        }

        fs::create_dir(data.join("dc/b")).unwrap();

        let units = |application| units(data, application, units_files(data).unwrap()).unwrap();
        assert_eq!((units("shop").len(), units("other").len()), (1, 0));

        let replicas = units("shop").pop_first().unwrap().1.replicas;
        let replica = &replicas[&DcId::new("c").unwrap()];
        assert_eq!((replicas.len(), replica.host.as_str()), (2, "127.0.13.1"));

        // printf unit-1/dujiang | openssl dgst -sha256 -hmac s3cret
        assert_eq!(
            replica.password.0,
            "716dea9c26d2a7eb8fdf707a3f0aa4eabe96346112c2391bef886c479a67a218"
        );
        assert!(!format!("{replica:?}").contains(&replica.password.0));
    }

    #[test]
    fn rejects_dir_without_platform() {
        let dir = tempfile::tempdir().unwrap();
        assert!(
            Environment::open(dir.path(), "shop")
                .unwrap_err()
                .message()
                .starts_with("no platform has run")
        );
    }
}
