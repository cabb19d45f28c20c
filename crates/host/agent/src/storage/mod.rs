//! Runs the host's share of the object store: an S3 gateway, and SeaweedFS unless an existing service is used.

mod seaweedfs;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use dujiang_api::object_store::{LIVENESS_PATH, OBJECT_STORE, ports};
use dujiang_api::report::InstanceReport;
use dujiang_assignment::{StorageAssignment, StorageReport};
use dujiang_pki::Role;
use dujiang_service::files::{self, FileVersion};
use dujiang_service::process::{Priority, Spec};

use crate::cache::ResourceCache;
use crate::options::Options;
use crate::supervised::{DesiredProcess, ProcessSet};

const GATEWAY: &str = "dujiang-storage-gateway";

#[derive(Debug)]
pub(crate) struct Storage {
    options: Options,
    dir: PathBuf,
    processes: ProcessSet,
    /// The assignment whose files have been written.
    prepared: Option<Arc<StorageAssignment>>,
    /// Why those of the current one have not.
    failure: Option<String>,
}

impl Storage {
    /// Resumes with the last assignment, so that buckets are served while the control plane is down.
    pub(crate) fn new(options: Options, client: reqwest::Client) -> Self {
        let dir = options.dir().join("storage");
        Self {
            prepared: files::read_json(&dir.join(StorageAssignment::FILE)).unwrap_or_default(),
            processes: ProcessSet::new(client),
            failure: None,
            options,
            dir,
        }
    }

    /// Starts and stops processes to match the assignment of the host at `address`. It never removes data.
    pub(crate) async fn apply(&mut self, resources: &ResourceCache, address: IpAddr) {
        let assigned = resources.object_stores.get(OBJECT_STORE);
        let has_failed = self.failure.take().is_some();
        if resources.synced && assigned != self.prepared.as_ref() {
            // Another key restarts all servers. The gateway first finishes its requests, and sidecars turn to other hosts.
            let versions = assigned.zip(self.prepared.as_ref());
            if versions.is_some_and(|(new, old)| new.key != old.key) && !has_failed {
                self.processes.stop_until_applied(GATEWAY).await;
            }

            let result = match assigned {
                Some(assignment) => self.prepare(assignment, address),
                None => files::remove_file(&self.dir.join(StorageAssignment::FILE)),
            };
            match result {
                Ok(()) => self.prepared = assigned.cloned(),
                Err(error) => self.failure = Some(error.to_string()),
            }
        }

        let mut servers = Vec::new();
        if let Some(assignment) = &self.prepared {
            servers.push((self.gateway(assignment, address), ports::GATEWAY));
            if assignment.s3.is_none() {
                servers.extend(seaweedfs::servers(
                    &self.options,
                    &self.dir.join(&assignment.uid),
                    assignment,
                    address,
                ));
            }

            // SeaweedFS and etcd read their CAs only when they start.
            for (spec, _) in &mut servers {
                spec.env.insert(
                    "DUJIANG_STORAGE_KEYS".to_owned(),
                    format!("{:?}", assignment.key.numbers()),
                );
            }
        }

        let desired = servers
            .into_iter()
            .map(|(spec, port)| DesiredProcess {
                spec,
                address: SocketAddr::new(address, port),
                can_start: true,
                revision: 0,
            })
            .collect();
        self.processes.apply(desired).await;
    }

    fn prepare(&self, assignment: &StorageAssignment, address: IpAddr) -> io::Result<()> {
        files::create_private_dir(&self.dir)?;
        if assignment.s3.is_none() {
            seaweedfs::prepare(&self.dir.join(&assignment.uid), assignment, address)?;
        }

        seaweedfs::update_file(
            &self.dir.join(StorageAssignment::FILE),
            &serde_json::to_vec(assignment)?,
        )
    }

    fn gateway(&self, assignment: &StorageAssignment, address: IpAddr) -> Spec {
        let options = &self.options;
        let listen = SocketAddr::new(address, ports::GATEWAY);
        let args = vec![
            "s3-gateway".to_owned(),
            format!("--listen={listen}"),
            format!(
                "--identity={}",
                options.role_identity_file(Role::Gateway).display()
            ),
            format!("--dir={}", self.dir.display()),
        ];
        let probe = format!("https://{listen}{LIVENESS_PATH}");
        let mut spec = options.process(
            GATEWAY,
            options.program.clone(),
            args,
            probe,
            Priority::Serving,
        );

        // The gateway reloads its buckets, but must restart for another store or other credentials.
        let service = assignment
            .s3
            .as_ref()
            .map(|service| (service, FileVersion::of(&service.credentials_file)));
        spec.env.insert(
            "DUJIANG_STORAGE_VERSION".to_owned(),
            format!("{} {service:?}", assignment.uid),
        );
        spec
    }

    /// The status of each process.
    pub(crate) fn processes(&self) -> BTreeMap<String, InstanceReport> {
        self.processes.report()
    }

    /// The gateway's report, which counts only while all processes run. `None` on a host outside the store.
    pub(crate) fn report(&self) -> Option<StorageReport> {
        let stopped = self
            .processes()
            .into_iter()
            .find(|(_, process)| !process.ready);
        let stopped = stopped
            .map(|(name, process)| format!("{name}: {}", process.failure.unwrap_or(process.note)));
        if let Some(cause) = self.failure.clone().or(stopped) {
            return Some(StorageReport::failed(cause));
        }

        self.prepared.as_ref()?;
        let report = files::read_json(&self.dir.join(StorageReport::FILE)).unwrap_or_default();
        report.or_else(|| {
            Some(StorageReport::failed(
                "the S3 gateway has not reported".to_owned(),
            ))
        })
    }

    pub(crate) async fn stop(&mut self) {
        self.processes.apply(Vec::new()).await;
    }
}
