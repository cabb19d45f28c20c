//! Obtains the database passwords of the host's replicas, and keeps them on disk for restarts during an outage.

use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::error::chain;
use dujiang_api::protocol::HostKeys;
use dujiang_api::{DcId, HostId};
use dujiang_client::{Client, Method};
use dujiang_pki::{Keyring, credential_name};
use dujiang_service::files;

use crate::cache::ResourceCache;
use crate::options::Options;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The host's keyring and its file, which application instances also read.
#[derive(Debug)]
pub(crate) struct KeyringFile {
    path: PathBuf,
    keyring: Option<Keyring>,
    last_error: String,
}

impl KeyringFile {
    pub(crate) fn load(options: &Options) -> Self {
        let path = options.keyring_file();
        Self {
            keyring: Keyring::read(&path).ok(),
            path,
            last_error: String::new(),
        }
    }

    /// The keyring, once one was obtained.
    pub(crate) fn get(&self) -> Option<&Keyring> {
        self.keyring.as_ref()
    }

    /// Replaces the keyring unless it has the passwords of the host's replicas and sidecars. After a failure, the next call tries again.
    pub(crate) async fn ensure(
        &mut self,
        control: &Client,
        resources: &ResourceCache,
        (host, dc): (&HostId, &DcId),
    ) {
        let suffices = |keyring: &Keyring| {
            let mut local = resources
                .applications
                .iter()
                .filter(|(_, it)| it.spec.data_centers.contains(dc));
            local.all(|(name, _)| keyring.application_key(name).is_some())
                && resources.units.iter().all(|(name, unit)| {
                    let application = &unit.spec.application;
                    let has_sidecars = resources
                        .applications
                        .get(application)
                        .is_some_and(|application| application.spec.has_sidecars_in(dc));
                    let is_local = unit.status.placement_on(host).is_some();
                    let role =
                        credential_name(application.as_str(), unit.status.password_generation);

                    (!is_local || keyring.covers(name))
                        && !((is_local || has_sidecars) && keyring.password(name, &role).is_empty())
                })
        };

        if self.get().is_some_and(suffices) {
            return;
        }

        match self.fetch(control).await {
            Ok(keyring) => self.keyring = Some(keyring),
            Err(reason) if reason != self.last_error => {
                tracing::warn!(reason, "cannot obtain the database passwords");
                self.last_error = reason;
            }
            Err(_) => {}
        }
    }

    async fn fetch(&self, control: &Client) -> Result<Keyring, String> {
        let request = control
            .request(Method::GET, "/v1/keyring")
            .timeout(RESPONSE_TIMEOUT);
        let keys: HostKeys = request.json().await.map_err(|error| chain(&error))?;
        let path = self.path.clone();
        let write = tokio::task::spawn_blocking(move || {
            files::write_durably(&path, &serde_json::to_vec(&keys)?, files::MODE_SECRET)?;
            Keyring::read(&path)
        });

        write
            .await
            .map_err(|error| chain(&error))?
            .map_err(|error| format!("{}: {error}", self.path.display()))
    }
}
