//! Runs a Redis or Valkey server for each application that declares a cache.
//!
//! A server is restarted, and thus emptied, when its generation or its certificate changes.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::path::Path;

use dujiang_api::AppId;
use dujiang_api::bindings::cache_generation;
use dujiang_api::report::InstanceReport;
use dujiang_api::workload::CacheSpec;
use dujiang_service::files::MODE_PUBLIC;
use dujiang_service::process::{Priority, Spec};
use nix::unistd::geteuid;

use super::HostView;
use super::dependencies::cache_process;
use super::processes::{UID_BASE, create_group_dir, remove_others, update_file};
use crate::supervised::{DesiredProcess, ProcessSet};

const SERVERS: [&str; 2] = ["/usr/bin/valkey-server", "/usr/bin/redis-server"];

#[derive(Debug)]
pub(crate) struct Caches(ProcessSet);

impl Caches {
    pub(crate) fn new(client: reqwest::Client) -> Self {
        Self(ProcessSet::new(client))
    }

    pub(crate) async fn apply(&mut self, view: &HostView<'_>) {
        let root = view.options.dir().join("caches");
        let mut desired = Vec::new();
        let caches = || {
            view.applications().filter_map(|(name, application)| {
                Some((
                    name,
                    view.placement(name)?.cache_port,
                    application.spec.cache?,
                ))
            })
        };

        for (name, port, cache) in caches() {
            match prepare(view, &root.join(name.as_str()), name, port, cache) {
                Ok(process) => desired.extend(process),
                Err(error) => {
                    tracing::error!(application = %name, %error, "cannot write the cache's files");
                }
            }
        }

        self.0.apply(desired).await;
        remove_others(&root, |dir| caches().any(|(name, ..)| name.as_str() == dir));
    }

    pub(crate) fn report(&self) -> BTreeMap<String, InstanceReport> {
        self.0.report()
    }

    pub(crate) async fn stop(&mut self) {
        self.0.apply(Vec::new()).await;
    }
}

/// Writes the server's files. Returns `None` until the host has the application's keys.
fn prepare(
    view: &HostView<'_>,
    dir: &Path,
    name: &AppId,
    port: u16,
    cache: CacheSpec,
) -> io::Result<Option<DesiredProcess>> {
    let Some((key, identity)) = view.keys(name) else {
        return Ok(None);
    };

    let host = &view.options.host;
    let address = view.host.socket(port);
    let units = view.resources.units.iter().filter(|(_, unit)| {
        unit.spec.application == *name && unit.status.host_in(&unit.status.home) == Some(host)
    });
    let generation = cache_generation(host, units.map(|(id, unit)| (id, unit.status.epoch)));
    let config = format!(
        "bind {}\nport 0\ntls-port {}\ntls-protocols TLSv1.3\n\
         tls-cert-file identity.pem\ntls-key-file identity.pem\ntls-ca-cert-file identity.pem\n\
         maxmemory {}mb\nmaxmemory-policy allkeys-lru\nsave \"\"\nset-proc-title no\nloglevel warning\n\
         user default on >{} ~* &* +@all -@admin -migrate\nuser sidecar on >{} -@all\n",
        address.ip(),
        address.port(),
        cache.memory_mib,
        key.token(),
        key.cache_password(&generation),
    );

    // The server has a user of its own, because the program must not read the certificate's key.
    let uid = UID_BASE + u32::from(address.port());
    create_group_dir(dir, uid)?;
    update_file(&dir.join("identity.pem"), &identity.0, MODE_PUBLIC)?;
    update_file(&dir.join("server.conf"), &config, MODE_PUBLIC)?;

    let mut args = vec!["--no-new-privs".to_owned()];
    if geteuid().is_root() {
        args.extend([
            format!("--reuid={uid}"),
            format!("--regid={uid}"),
            "--clear-groups".to_owned(),
        ]);
    }

    let server = SERVERS
        .into_iter()
        .find(|path| Path::new(path).exists())
        .unwrap_or(SERVERS[1]);
    args.extend(["--", server, "server.conf"].map(str::to_owned));

    let mut process = view.options.process(
        &cache_process(name),
        "/usr/bin/setpriv".into(),
        args,
        String::new(),
        Priority::Serving,
    );
    let mut version = DefaultHasher::new();
    (config, identity.0).hash(&mut version);
    process.env.insert(
        "DUJIANG_CACHE_VERSION".to_owned(),
        version.finish().to_string(),
    );

    Ok(Some(DesiredProcess {
        spec: Spec {
            dir: dir.to_owned(),
            ready: None,
            ..process
        },
        address,
        can_start: true,
        revision: 0,
    }))
}
