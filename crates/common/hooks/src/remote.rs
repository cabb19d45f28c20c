//! Builds an application's environment from the API, so that hooks can run on an operator's own machine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::postgres::access::{DatabaseCredentials, DatabaseCredentialsRequest};
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_client::Client;
use dujiang_pki::{Bundle, READ_ONLY_DATABASE_ROLE, SigningRequest, read_token_credential};
use dujiang_types::auth::AppToken;
use dujiang_types::{Failure, UnitId};

use crate::environment::{
    Credentials, Environment, Gateway, ReplicaEndpoint, SUBJECT, Secret, UnitEndpoints, not_found,
    resolve,
};

impl Environment {
    /// Builds the environment of the application `name` from the control API. Without a name, uses the first
    /// application that declares a workload.
    ///
    /// The database credentials are read-only, and there is no access token until [`Self::with_token`] adds one.
    /// Journals and evidence go to `data`.
    pub async fn fetch(client: &Client, data: &Path, name: Option<&str>) -> Result<Self, Failure> {
        let application = find_application(client, name).await?;
        let name = application.id();
        let spec = &application.spec;
        let failed = |error| Failure::because("cannot create the database certificate", &error);
        let key = SigningRequest::new().map_err(failed)?;
        let request = DatabaseCredentialsRequest {
            request: key.pem().to_owned(),
            secret_version: None,
        };
        let DatabaseCredentials {
            certificate,
            ca_certificate,
            passwords,
        } = client
            .post(
                &format!("/v1/applications/{name}/database-credentials"),
                &request,
            )
            .await?;
        let dir = tempfile::tempdir()
            .map_err(|error| Failure::because("cannot create a temporary directory", &error))?;
        let ca_file = dir.path().join("ca.pem");
        let identity = dir.path().join("database.pem");
        std::fs::write(&ca_file, &ca_certificate).map_err(Failure::file("write", &ca_file))?;
        Bundle::from_response(&key, certificate, ca_certificate)
            .and_then(|issued| issued.write(&identity))
            .map_err(failed)?;

        let hosts = client.resources::<HostSpec>().list(None).await?;
        let mut gateways = Vec::new();
        for dc in client.resources::<DataCenterSpec>().list(None).await? {
            let local = hosts.iter().filter(|host| {
                host.spec.dc.as_str() == dc.name() && host.status.phase.accepts_clients()
            });
            gateways.extend(local.map(|host| Gateway {
                dc: host.spec.dc.clone(),
                url: host.spec.gateway_url(&dc.spec.gateway),
            }));
        }
        let addresses: BTreeMap<_, _> = hosts
            .iter()
            .map(|host| (host.name(), host.spec.address))
            .collect();
        let endpoints = |unit: Unit| {
            let (id, password) = passwords.get_key_value(&UnitId::new(unit.id()).ok()?)?;
            let replicas = unit
                .status
                .placement
                .into_iter()
                .filter_map(|(dc, placement)| {
                    let replica = ReplicaEndpoint {
                        host: addresses.get(placement.host.as_str())?.to_string(),
                        port: placement.port,
                        database: name.to_owned(),
                        user: READ_ONLY_DATABASE_ROLE.to_owned(),
                        password: Secret(password.0.clone()),
                        certificate: identity.clone(),
                    };
                    Some((dc, replica))
                });

            let slots = Some(unit.spec.slots).filter(|slots| !slots.is_empty())?;
            Some((
                id.clone(),
                UnitEndpoints {
                    slots,
                    replicas: replicas.collect(),
                },
            ))
        };
        let cli = std::env::current_exe().unwrap_or_default();
        let token_file = spec
            .auth
            .as_ref()
            .and_then(|auth| auth.drill_token_file.as_ref())
            .map(PathBuf::from);
        Ok(Self {
            application: name.to_owned(),
            command: resolve(&cli, &spec.command),
            cli,
            data: data.to_owned(),
            credentials: Credentials {
                ca_file,
                token: None,
                token_file,
            },
            gateways,
            units: client
                .resources::<UnitSpec>()
                .list(None)
                .await?
                .into_iter()
                .filter_map(endpoints)
                .collect(),
            hooks: spec.hooks.clone().unwrap_or_default(),
            _credentials_dir: Some(Arc::new(dir)),
        })
    }

    /// Fetches from the control plane what a hook needs to reach the application that owns `unit`. See [`Self::fetch`].
    pub async fn fetch_for(client: &Client, data: &Path, unit: &UnitId) -> Result<Self, Failure> {
        let resource = client.get_opt::<Unit>(&format!("/v1/units/{unit}")).await?;
        let resource = resource.ok_or_else(|| not_found(format_args!("unit {unit}")))?;
        Self::fetch(client, data, Some(resource.spec.application.as_str())).await
    }

    /// Adds the access token that a workload needs: from the OIDC provider's token file, or else issued by the platform.
    pub async fn with_token(mut self, client: &Client) -> Result<Self, Failure> {
        let token = if let Some(file) = &self.credentials.token_file {
            read_token_credential(file)
                .map_err(|error| Failure::because("cannot read auth.drill_token_file", &error))?
        } else {
            let path = format!("/v1/applications/{}/tokens", self.application);
            let issued = client
                .post::<AppToken>(&path, &self.hooks.token.request(SUBJECT))
                .await;
            let hint = "with an OIDC provider, set auth.drill_token_file to a file with its token";
            issued
                .map_err(|error| Failure::from(error).hint(hint))?
                .access_token
        };

        self.credentials.token = Some(Secret(token));
        Ok(self)
    }
}

async fn find_application(client: &Client, name: Option<&str>) -> Result<Application, Failure> {
    let mut all = client
        .resources::<ApplicationSpec>()
        .list(None)
        .await?
        .into_iter();
    match name {
        Some(name) => all
            .find(|application| application.id() == name)
            .ok_or_else(|| not_found(format_args!("application {name}"))),
        None => all
            .find(|application| {
                application
                    .spec
                    .hooks
                    .as_ref()
                    .is_some_and(|hooks| !hooks.workload.is_empty())
            })
            .ok_or_else(|| Failure::usage("no application declares hooks.workload")),
    }
}
