//! Obtains the database passwords of the host's replicas, and keeps them on disk for restarts during an outage.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use dujiang_client::{Client, Method};
use dujiang_pki::{Keyring, credential_name};
use dujiang_service::files;
use dujiang_service::retry::LastError;
use dujiang_types::error::chain;
use dujiang_types::keys::KeyName;
use dujiang_types::versioned_secret::HostKeys;
use dujiang_types::{HostId, Secret};
use uuid::Uuid;

use crate::assignment::ResourceCache;
use crate::options::Options;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the host's keys could not be obtained and stored.
#[derive(Debug, thiserror::Error)]
enum KeyringError {
    #[error("{}", chain(.0))]
    Control(Box<dujiang_client::Error>),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("{path}: {error}")]
    Store { path: PathBuf, error: io::Error },
    #[error(
        "the control server has only version {0} of the platform secret, which is older than this host's"
    )]
    Outdated(u32),
}

/// The host's keyring, which holds its database passwords and application keys, and the keyring's file, which
/// application instances also read.
#[derive(Debug)]
pub(crate) struct KeyringFile {
    path: PathBuf,
    keyring: Option<Keyring>,
    last_error: LastError,
}

impl KeyringFile {
    pub(crate) fn load(options: &Options) -> Self {
        let path = options.keyring_file();
        Self {
            keyring: Keyring::read(&path).ok(),
            path,
            last_error: LastError::default(),
        }
    }

    /// The host's keyring, or `None` if the agent has neither read one from disk nor fetched one yet.
    pub(crate) fn get(&self) -> Option<&Keyring> {
        self.keyring.as_ref()
    }

    /// Fetches a new keyring from the control plane, unless the current keyring has exactly the keys that the
    /// assignment needs. After a failure, the next call tries again.
    pub(crate) async fn ensure(
        &mut self,
        control: &Client,
        resources: &ResourceCache,
        host: &HostId,
    ) {
        // A new keyring would lack the keys for the records that the control plane cannot read.
        if resources.platform.is_incomplete && self.get().is_some() {
            return;
        }

        let is_current = |keyring: &Keyring| {
            has_current_versions(keyring, resources)
                && is_complete(keyring, resources, host)
                && !has_surplus(keyring, resources, host)
        };
        if self.get().is_some_and(is_current) {
            return;
        }

        match self.fetch(control).await.map_err(|error| error.to_string()) {
            Ok(keyring) => self.keyring = Some(keyring),
            Err(reason) if self.last_error.is_new(&reason) => {
                tracing::warn!(reason, "cannot obtain the database passwords");
            }
            Err(_) => {}
        }
    }

    async fn fetch(&self, control: &Client) -> Result<Keyring, KeyringError> {
        let request = control
            .request(Method::GET, "/v1/keyring")
            .timeout(RESPONSE_TIMEOUT);
        let keys: HostKeys = request
            .json()
            .await
            .map_err(|error| KeyringError::Control(Box::new(error)))?;

        // The databases may already have passwords that only this file knows.
        if self
            .get()
            .is_some_and(|keyring| keyring.secret_version() > keys.secret_version)
        {
            return Err(KeyringError::Outdated(keys.secret_version));
        }

        let path = self.path.clone();
        let write = tokio::task::spawn_blocking(move || {
            files::write_durably(&path, &serde_json::to_vec(&keys)?, files::MODE_SECRET)?;
            Keyring::read(&path)
        });

        write.await?.map_err(|error| KeyringError::Store {
            path: self.path.clone(),
            error,
        })
    }
}

/// Reads or creates the secret from which the credentials between the host's programs and their sidecars are derived.
///
/// The secret never leaves the host and grants no access elsewhere, so no key rotation has to restart a program.
pub(crate) fn instance_key(options: &Options) -> io::Result<Secret> {
    let path = options.dir().join("instance.key");
    if let Some(key) = files::if_exists(std::fs::read_to_string(&path))? {
        return Ok(Secret(key));
    }

    let key = format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple());
    files::write_durably(&path, key.as_bytes(), files::MODE_SECRET)?;
    Ok(Secret(key))
}

/// Whether the keyring has the versions of the platform secret that the assignment announces. Also true while the
/// assignment is not synced, because the announced versions are then unknown.
pub(crate) fn has_current_versions(keyring: &Keyring, resources: &ResourceCache) -> bool {
    let announced = resources.platform.key_stamps.get(&KeyName::PlatformSecret);
    !resources.synced || keyring.listed().map(|keys| &keys.stamp) == announced
}

/// Whether the keyring has the keys of the host's applications, and the passwords of its replicas and sidecars.
fn is_complete(keyring: &Keyring, resources: &ResourceCache, host: &HostId) -> bool {
    let has_keys = resources
        .applications_with_processes_on(host)
        .all(|(_, application)| {
            keyring
                .application_keys(&application.metadata.uid)
                .is_some()
        });
    let covers_replicas = resources
        .units_on(host)
        .all(|(name, _)| keyring.covers(name));

    let has_passwords = resources.application_units.iter().all(|(name, unit)| {
        let application = resources.applications.get(&unit.application);
        let serves_bindings = application.is_some_and(|application| {
            application.spec.workload().has_bindings() && application.runs_on(host)
        });
        let is_needed = serves_bindings || resources.unit_on(name, host).is_some();
        let role = credential_name(unit.application.as_str(), unit.password_generation);

        !is_needed || !keyring.password(name, &role).is_empty()
    });

    has_keys && covers_replicas && has_passwords
}

/// Whether the keyring still has keys or passwords for an application or a unit that has left the host.
fn has_surplus(keyring: &Keyring, resources: &ResourceCache, host: &HostId) -> bool {
    if !resources.synced {
        return false;
    }
    let Some(keys) = keyring.listed() else {
        return false;
    };

    let runs = |uid: &String| {
        resources
            .applications_with_processes_on(host)
            .any(|(_, application)| application.metadata.uid == *uid)
    };
    let uses = |name| {
        resources.unit_on(name, host).is_some()
            || resources.application_units.contains_key(name) && !keyring.covers(name)
    };

    !keys.application_keys.keys().all(runs) || !keys.passwords.keys().all(uses)
}
