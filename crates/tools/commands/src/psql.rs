//! Prepares psql for a unit's database, with short-lived credentials from the API.

use std::io;
use std::net::SocketAddr;

use dujiang_api::host::HostSpec;
use dujiang_api::postgres::access::{DatabaseCredentials, DatabaseCredentialsRequest};
use dujiang_api::unit::Unit;
use dujiang_client::Client;
use dujiang_pki::{Bundle, DBA_DATABASE_ROLE, READ_ONLY_DATABASE_ROLE, SigningRequest};
use dujiang_types::{DcId, Failure};
use tempfile::TempDir;
use tokio::process::Command;

/// What a psql session may do.
#[derive(Debug, Clone, Copy)]
pub enum Access {
    /// Read every row. A restored copy needs the version of the platform's secret from which its passwords derive.
    Read(Option<u32>),
    /// Write as the application, which needs an approved request.
    Write,
}

/// Returns a psql command that connects to the unit's database at `address`, and the temporary directory with its key.
/// `client` has the unit's scope.
pub async fn command(
    client: &Client,
    unit: &Unit,
    address: SocketAddr,
    access: Access,
) -> Result<(Command, TempDir), Failure> {
    let dir = tempfile::tempdir()
        .map_err(|error| Failure::because("cannot create a temporary directory", &error))?;
    let ca_file = dir.path().join("ca.pem");
    let identity = dir.path().join("database.pem");

    let application = &unit.spec.application;
    let (role, path, secret_version) = match access {
        Access::Read(version) => (
            READ_ONLY_DATABASE_ROLE,
            format!("/v1/applications/{application}/database-credentials"),
            version,
        ),
        Access::Write => (
            DBA_DATABASE_ROLE,
            format!("/v1/units/{}/write-credentials", unit.id()),
            None,
        ),
    };

    let failed = |error| Failure::because("cannot create the database certificate", &error);
    let key = SigningRequest::new().map_err(failed)?;
    let request = DatabaseCredentialsRequest {
        request: key.pem().to_owned(),
        secret_version,
    };
    let DatabaseCredentials {
        certificate,
        ca_certificate,
        passwords,
    } = client.post(&path, &request).await?;
    std::fs::write(&ca_file, &ca_certificate).map_err(Failure::file("write", &ca_file))?;
    Bundle::from_response(&key, certificate, ca_certificate)
        .and_then(|issued| issued.write(&identity))
        .map_err(failed)?;
    let password = passwords
        .into_iter()
        .find(|(id, _)| id.as_str() == unit.id());

    let mut psql = Command::new("psql");
    psql.env_remove("PGSERVICE").env_remove("PGHOSTADDR");
    psql.env("PGHOST", address.ip().to_string())
        .env("PGPORT", address.port().to_string());
    psql.env("PGDATABASE", application.as_str())
        .env("PGUSER", role);
    psql.env(
        "PGPASSWORD",
        password.map_or_default(|(_, secret)| secret.0),
    )
    .env("PGSSLMODE", "verify-full");
    psql.env("PGSSLROOTCERT", &ca_file)
        .env("PGSSLCERT", &identity)
        .env("PGSSLKEY", &identity);
    Ok((psql, dir))
}

/// The failure of a psql [`command`] that could not be started.
pub fn not_started(error: &io::Error) -> Failure {
    Failure::because("cannot run psql", error).hint("install the package postgresql-client")
}

/// The address of the unit's replica in a data center.
pub async fn replica_address(
    client: &Client,
    unit: &Unit,
    dc: &DcId,
) -> Result<SocketAddr, Failure> {
    let placement = unit.status.placement.get(dc);
    let placement = placement
        .ok_or_else(|| Failure::failed(format!("{} has no replica in {dc}", unit.name())))?;
    Ok(client
        .resources::<HostSpec>()
        .get(placement.host.as_str())
        .await?
        .spec
        .socket(placement.port))
}
