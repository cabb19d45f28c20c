//! Runs the host's share of the object store: an S3 gateway, and SeaweedFS unless an existing service is used.

mod filer_identity;
mod metadata;
mod regrowth;
mod seaweedfs;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use dujiang_api::protocol::report::InstanceReport;
use dujiang_api::storage::object_store::{LIVENESS_PATH, OBJECT_STORE, ports};
use dujiang_assignment::{StorageAssignment, StorageReport};
use dujiang_pki::Role;
use dujiang_service::files::{self, FileVersion};
use dujiang_service::process::{Priority, Spec};
use futures_util::future::join_all;
use tokio::task::{JoinHandle, JoinSet};

use crate::assignment::ResourceCache;
use crate::options::Options;
use crate::process_set::{DesiredProcess, GRACE, ProcessSet};
use crate::volume::MountStatus;

const GATEWAY: &str = "dujiang-storage-gateway";

#[derive(Debug)]
pub(crate) struct Storage {
    options: Options,
    dir: PathBuf,
    processes: ProcessSet,
    /// The object storage assignment whose configuration files have been written, and from which the storage processes
    /// are started. `None` if there is no such assignment.
    pub(crate) prepared: Option<Arc<StorageAssignment>>,
    /// The reason why the files of the current storage assignment are not written yet.
    failure: Option<String>,
    /// The background task that stops the storage servers after a change of their key or their hosts. Stopping takes seconds, for
    /// which the main loop must not wait.
    stopping: Option<JoinHandle<()>>,
    background: Option<Background>,
}

/// The tasks that belong to one configuration of SeaweedFS.
#[derive(Debug)]
struct Background {
    assignment: Arc<StorageAssignment>,
    /// The work that must have finished before the filer starts.
    preparation: JoinSet<()>,
    _copying: JoinSet<()>,
}

/// Whether the servers of `old` must stop before the servers of `new` start.
fn needs_restart(old: &StorageAssignment, new: &StorageAssignment) -> bool {
    old.key != new.key || old.recovery != new.recovery
}

impl Storage {
    /// Creates the host's storage manager from the last assignment saved on disk, so that buckets are served while the
    /// control plane is down.
    pub(crate) fn new(options: Options, client: reqwest::Client) -> Self {
        let dir = options.storage_dir();
        Self {
            prepared: files::read_json(&dir.join(StorageAssignment::FILE)).unwrap_or_default(),
            processes: ProcessSet::new(client),
            failure: None,
            stopping: None,
            background: None,
            options,
            dir,
        }
    }

    /// Starts and stops the storage processes to match the assignment. `address` is the host's own address. Stored data
    /// is never removed.
    pub(crate) async fn apply(&mut self, resources: &ResourceCache, address: IpAddr) {
        if self
            .stopping
            .as_ref()
            .is_some_and(|task| !task.is_finished())
        {
            return;
        }
        self.stopping = None;

        let assigned = resources.object_stores.get(OBJECT_STORE);
        // Servers whose new files cannot be written are not stopped again and again.
        let is_retry = self.failure.take().is_some();
        if resources.synced && assigned != self.prepared.as_ref() {
            let versions = assigned.zip(self.prepared.as_ref());
            if versions.is_some_and(|(new, old)| needs_restart(old, new)) && !is_retry {
                self.begin_restart();
                return;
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
                if let Some(recovery) = &assignment.recovery {
                    let stage = format!("{:?}", recovery.stage);
                    spec.env.insert("DUJIANG_STORAGE_STAGE".to_owned(), stage);
                }
            }
        }

        let is_prepared = self.is_prepared(address);
        let desired = servers
            .into_iter()
            .map(|(spec, port)| DesiredProcess {
                spec,
                address: SocketAddr::new(address, port),
                can_start: is_prepared || port != ports::FILER,
                revision: 0,
            })
            .collect();
        self.processes.apply(desired).await;
    }

    /// Whether the filer may start. Otherwise the work of [`regrowth`] and [`filer_identity`] begins or continues.
    fn is_prepared(&mut self, address: IpAddr) -> bool {
        let Some(assignment) = self
            .prepared
            .clone()
            .filter(|assignment| assignment.s3.is_none())
        else {
            self.background = None;
            return false;
        };

        self.background.take_if(|known| {
            known.assignment.uid != assignment.uid || needs_restart(&known.assignment, &assignment)
        });
        let background = self.background.get_or_insert_with(|| {
            let dir = self.dir.join(&assignment.uid);
            let copying = regrowth::copy_volumes(&self.options, &dir, &assignment, address);
            let own = Arc::clone(&assignment);
            let prepare = async move {
                regrowth::join(&own, &dir, address).await;
                filer_identity::establish(&own, address).await;
            };
            Background {
                assignment,
                preparation: JoinSet::from_iter([prepare]),
                _copying: JoinSet::from_iter(copying),
            }
        });
        background.preparation.try_join_next();
        background.preparation.is_empty()
    }

    /// Stops all storage processes in the background, so that a later `apply` starts them with a new configuration. The S3
    /// gateway stops first, so that it finishes its requests while sidecars turn to other hosts.
    fn begin_restart(&mut self) {
        let mut servers = self.processes.take_outdated(&[]);
        let gateway = servers.remove(GATEWAY).map(|(_, supervisor)| supervisor);
        let others: Vec<_> = servers
            .into_values()
            .map(|(_, supervisor)| supervisor)
            .collect();

        self.failure = Some("restarting with another configuration".to_owned());
        self.stopping = Some(tokio::spawn(async move {
            if let Some(gateway) = gateway {
                gateway.stop(GRACE).await;
            }

            let stops: Vec<_> = others
                .into_iter()
                .map(|supervisor| supervisor.stop(GRACE))
                .collect();
            join_all(stops).await;
        }));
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

    /// The status of each object storage process on this host, such as the S3 gateway, by process name.
    pub(crate) fn processes(&self) -> BTreeMap<String, InstanceReport> {
        self.processes.report()
    }

    /// The host's object storage report: a failure if any storage process is not ready, and otherwise the S3 gateway's
    /// own report, each with the state of the disk. `None` if the host is not part of the object store.
    pub(crate) fn report(&self) -> Option<StorageReport> {
        let stopped = self
            .processes()
            .into_iter()
            .find(|(_, process)| !process.ready);
        let stopped = stopped
            .map(|(name, process)| format!("{name}: {}", process.failure.unwrap_or(process.note)));
        let mut report = match self.failure.clone().or(stopped) {
            Some(cause) => StorageReport::failed(cause),
            None if self.prepared.is_none() => return None,
            None => files::read_json(&self.dir.join(StorageReport::FILE))
                .unwrap_or_default()
                .unwrap_or_else(|| {
                    StorageReport::failed("the S3 gateway has not reported".to_owned())
                }),
        };

        report.disk_failure = self
            .prepared
            .as_ref()
            .filter(|assignment| assignment.s3.is_none())
            .and_then(|assignment| seaweedfs::disk_failure(&self.dir.join(&assignment.uid)));

        let buckets = self
            .prepared
            .iter()
            .flat_map(|assignment| &assignment.buckets);
        report.mountable = buckets
            .filter(|(_, bucket)| {
                let owner = bucket
                    .volume_of
                    .as_ref()
                    .or(bucket.application_uid.as_ref());
                owner.is_some_and(|owner| !owner.is_empty())
            })
            .map(|(uid, _)| uid.clone())
            .chain(MountStatus::mounted_buckets(&self.options.data))
            .collect();
        Some(report)
    }

    pub(crate) async fn stop(&mut self) {
        if let Some(task) = self.stopping.take() {
            let _ = task.await;
        }
        self.processes.apply(Vec::new()).await;
    }
}
