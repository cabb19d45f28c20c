//! `dujiang control`: entry point of the control server (API server and controllers).

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use dujiang_apiserver::{Options, Trust};
use dujiang_applications::ApplicationCredentials;
use dujiang_archive::StoreBackupKeys;
use dujiang_cloud::CloudKeys;
use dujiang_commands::context::Context;
use dujiang_control_core::Extensions;
use dujiang_databases::DatabaseKeys;
use dujiang_delivery::{ArtifactStore, DeliveryKeys};
use dujiang_failover::EvidenceKey;
use dujiang_hosts::AssignmentKeys;
use dujiang_local::data_dir::REDB_FILE;
use dujiang_pki::{Identity, KeyName, KeyStore, Role, SpiffeId};
use dujiang_service::logging;
use dujiang_types::{DcId, Failure};
use dujiang_waves::MigrationCredentials;

use crate::precedence;

/// Run a control server (started by `up`)
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  dujiang control --data /var/lib/dujiang --listen 127.0.1.1:7000"
)]
pub struct Args {
    /// Server name, unique among the control servers
    #[arg(long, default_value = "control")]
    name: String,
    /// The server's data center, if any
    #[arg(long)]
    dc: Option<DcId>,
    /// Listen address of the API
    #[arg(long, value_name = "ADDR")]
    listen: SocketAddr,
    /// Listen address of the console; must be loopback without a certificate [default: as in the platform's settings]
    #[arg(long, value_name = "ADDR")]
    console: Option<SocketAddr>,
    /// PEM file with the console's TLS certificate, chain and key [default: plain HTTP]
    #[arg(long, value_name = "FILE", requires = "console")]
    console_certificate: Option<PathBuf>,
    /// Control store: redb:PATH or etcd:https://ADDRESS:PORT,... [default: redb in --data]
    #[arg(long)]
    store: Option<String>,
}

/// Returns the URL of the redb store in the data directory, after making the store's directory private, because the
/// store holds password hashes.
fn default_store(context: &Context) -> Result<String, Failure> {
    let file = context.data().join(REDB_FILE);
    dujiang_service::files::restrict_dir(dujiang_service::files::parent(&file))
        .map_err(Failure::file("create", &file))?;
    Ok(format!("redb:{}", file.display()))
}

/// Loads the platform's CAs and issues the server's own certificate.
fn trust(args: &Args, context: &Context) -> Result<Trust, dujiang_pki::Error> {
    let keys = KeyStore::open(context.data())?;
    let ca = keys.platform_ca();
    let name = match &args.dc {
        Some(dc) => SpiffeId::in_dc(ca.platform(), dc, Role::Control),
        None => SpiffeId::control(ca.platform()),
    };
    let identity = Identity::from_keys(&keys, KeyName::PlatformCa, &name, &[args.listen.ip()])?;

    Ok(Trust { identity, keys })
}

/// Combines the API server's own extensions with the extensions of all control plane services, such as failover,
/// billing and delivery. Each service gets only its own restricted handle to the root keys.
fn extensions(trust: &Trust, data: &Path) -> Extensions {
    let keys = || trust.keys.clone();
    let migration = MigrationCredentials::new(keys(), trust.identity.clone());
    let artifacts = ArtifactStore::new(data.join("artifacts"), DeliveryKeys::new(keys()));

    let mut extensions = dujiang_apiserver::extensions();
    dujiang_hosts::register(&mut extensions, AssignmentKeys::new(keys()));
    dujiang_failover::register(&mut extensions, EvidenceKey::new(keys()));
    dujiang_cloud::register(&mut extensions, CloudKeys::new(keys()));
    dujiang_applications::register(&mut extensions, ApplicationCredentials::new(keys()));
    dujiang_services::register(&mut extensions, dujiang_services::ServiceKeys::new(keys()));
    dujiang_databases::register(&mut extensions, DatabaseKeys::new(keys()));
    dujiang_archive::register(&mut extensions, StoreBackupKeys::new(keys()));
    dujiang_billing::register(&mut extensions);
    dujiang_waves::register(&mut extensions, migration);
    dujiang_delivery::register(&mut extensions, artifacts);
    extensions
}

/// Runs a control server: loads the root keys, registers all services, and serves the API.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    logging::to_stderr();
    logging::abort_on_panic();
    precedence::raise_session();

    let store = args
        .store
        .clone()
        .map_or_else(|| default_store(context), Ok)?;
    let trust = trust(args, context)
        .map_err(|error| Failure::because("cannot load the platform CA", &error))?;
    let extensions = extensions(&trust, context.data());

    let options = Options {
        trust,
        name: args.name.clone(),
        listen: args.listen,
        console: args.console,
        certificate: args.console_certificate.clone(),
        store,
    };

    context.block_on(async {
        dujiang_apiserver::serve(options, extensions)
            .await
            .map_err(|error| Failure::because("the control server failed", &error))
    })
}
