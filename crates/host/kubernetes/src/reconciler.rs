//! The task that applies a host's objects, removes outdated ones, and observes its Pods.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dujiang_api::application::process::{ProcessType, WORKER_MIN_READY};
use dujiang_api::bindings::BINDINGS_FILE;
use dujiang_api::protocol::report::InstanceReport;
use futures_util::future::{OptionFuture, join_all};
use kube::ResourceExt as _;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::cluster::{Cluster, ClusterError, text};
use crate::command;
use crate::garbage::remove_outdated;
use crate::logs::{Follower, LogSource};
use crate::manifests::{
    APPLICATION_LABEL, DesiredState, PROCESS_LABEL, REVISION_LABEL, namespace_of,
};
use crate::number_grants::{self, Grants};
use crate::pods::{self, Pod, SingletonPod};
use crate::probes::{RecentlyReady, Reports, probe, reports_without_cluster};
use crate::stateful::{Member, would_shrink};
use crate::watcher::PodWatcher;
use crate::workload::Workload;

/// How often Pods are probed for readiness, and a failed request is repeated.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How often unchanged objects are applied again, which reverts manual edits.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The annotation of a Pod with a hash of its bindings.
const BINDINGS_ANNOTATION: &str = "dujiang/bindings";

/// A handle of the background task that reconciles this host's Kubernetes objects. Dropping the handle leaves the Pods
/// running for the next agent.
#[derive(Debug)]
pub struct KubernetesRuntime {
    desired: watch::Sender<DesiredState>,
    reports: watch::Receiver<Reports>,
    is_applied: watch::Receiver<bool>,
    singleton_pods: watch::Receiver<BTreeSet<SingletonPod>>,
    task: JoinHandle<()>,
}

impl KubernetesRuntime {
    /// Starts a background task that keeps the host's Kubernetes objects equal to `state`. `client` probes the
    /// readiness of Pods, and the Pods' output is copied to the directory `logs`.
    pub fn start(state: DesiredState, client: reqwest::Client, logs: PathBuf) -> Self {
        let (desired, states) = watch::channel(state);
        let (sender, reports) = watch::channel(Reports::new());
        let (applied, is_applied) = watch::channel(false);
        let (singletons, singleton_pods) = watch::channel(BTreeSet::new());
        let reconciler = Reconciler {
            client,
            logs,
            started_at: Instant::now(),
            cluster: None,
            watcher: None,
            applied: None,
            errors: BTreeMap::new(),
            followers: BTreeMap::new(),
            running_since: BTreeMap::new(),
            singletons,
            grants: Grants::default(),
        };

        Self {
            desired,
            reports,
            is_applied,
            singleton_pods,
            task: tokio::spawn(reconciler.run(states, sender, applied)),
        }
    }

    /// Sets what the host should run on Kubernetes. The background task applies the new state later, and is not woken
    /// if the state is unchanged.
    pub fn update(&self, state: &DesiredState) {
        self.desired.send_if_modified(|old| {
            *old != *state && std::mem::replace(old, state.clone()) != *state
        });
    }

    /// Whether the last reconciliation succeeded, and the Kubernetes cluster accepted all of this host's objects. False
    /// until the first reconciliation has finished.
    pub fn is_applied(&self) -> bool {
        *self.is_applied.borrow()
    }

    /// The last observed status of each application instance that this host runs as a Pod, by instance name.
    pub fn report(&self) -> Reports {
        self.reports.borrow().clone()
    }

    /// Subscribes to the host's Pods that run singletons. While Kubernetes is unreachable, the last known Pods are kept.
    pub fn singleton_pods(&self) -> watch::Receiver<BTreeSet<SingletonPod>> {
        self.singleton_pods.clone()
    }

    /// Ends the background task, and deletes the host's objects except the volumes of members.
    /// After a failure or five seconds, only logs a warning.
    pub async fn stop(self) {
        let Self { desired, task, .. } = self;
        let state = DesiredState {
            workloads: Vec::new(),
            ..desired.borrow().clone()
        };
        drop(desired);

        let remove = async {
            task.await.ok()?;
            let cluster = Cluster::connect(&state.cluster.kubeconfig).await.ok()?;
            remove_outdated(&cluster, &state).await.ok()
        };
        if timeout(STOP_TIMEOUT, remove).await.ok().flatten().is_none() {
            tracing::warn!("cannot delete this host's Deployments");
        }
    }
}

struct Reconciler {
    client: reqwest::Client,
    logs: PathBuf,
    started_at: Instant,
    /// The path of the kubeconfig file, and the Kubernetes client that was created from it. `None` before the first
    /// connection, and after an error.
    cluster: Option<(String, Cluster)>,
    /// The watch of this host's Pods. `None` while the host has no workloads, and after an error.
    watcher: Option<PodWatcher>,
    /// The objects that were last applied without an error, and when.
    applied: Option<(Vec<Value>, Instant)>,
    /// The errors with which Kubernetes rejected objects at the last attempt to apply them, by object name.
    errors: BTreeMap<String, ClusterError>,
    followers: BTreeMap<LogSource, Follower>,
    grants: Grants,
    /// When each running container of a worker was first seen, by container ID. A worker has no probe, so it counts as
    /// ready once its container has run for a minimum time.
    running_since: BTreeMap<String, Instant>,
    singletons: watch::Sender<BTreeSet<SingletonPod>>,
}

impl Reconciler {
    async fn run(
        mut self,
        mut states: watch::Receiver<DesiredState>,
        reports: watch::Sender<Reports>,
        is_applied: watch::Sender<bool>,
    ) {
        let mut last_error = None;
        let mut recent = RecentlyReady::default();
        loop {
            let state = states.borrow_and_update().clone();
            let result = self.reconcile(&state).await;
            is_applied.send_replace(result.is_ok() && self.errors.is_empty());
            if let Some(error) = result
                .as_ref()
                .err()
                .filter(|error| last_error.as_ref() != Some(*error))
            {
                tracing::warn!(%error, "cannot reconcile this host's Pods");
            }

            last_error = result.as_ref().err().cloned();
            let current = match result {
                Ok(current) => current,
                Err(error) => {
                    self.cluster = None;
                    self.watcher = None;
                    reports_without_cluster(&self.client, &state, &recent, &error).await
                }
            };
            recent.record(&current);
            reports.send_replace(current);

            let pods_changed = OptionFuture::from(self.watcher.as_mut().map(PodWatcher::changed));
            tokio::select! {
                Some(()) = pods_changed => {}
                changed = timeout(PROBE_INTERVAL, states.changed()) => if let Ok(Err(_)) = changed {
                    return;
                },
            }
        }
    }

    async fn cluster(&mut self, state: &DesiredState) -> Result<Cluster, ClusterError> {
        let path = &state.cluster.kubeconfig;
        if let Some((_, cluster)) = self.cluster.as_ref().filter(|(loaded, _)| loaded == path) {
            return Ok(cluster.clone());
        }

        self.applied = None;
        self.watcher = None;
        let cluster = Cluster::connect(path).await?;
        command::remove_matching(&cluster, &state.abandoned_selector()).await?;

        self.cluster = Some((path.clone(), cluster.clone()));
        Ok(cluster)
    }

    /// Applies the objects that have changed, and deletes the objects that are no longer desired.
    async fn apply(&mut self, cluster: &Cluster, state: &DesiredState) -> Result<(), ClusterError> {
        let objects = state.objects();
        let applied = self
            .applied
            .take()
            .filter(|(_, at)| at.elapsed() < RESYNC_INTERVAL);

        if applied
            .as_ref()
            .is_some_and(|(applied, _)| *applied == objects)
        {
            self.applied = applied;
        } else {
            remove_outdated(cluster, state).await?;
            let (known, at) = applied.unwrap_or_else(|| (Vec::new(), Instant::now()));
            self.errors.clear();

            // One application's invalid object must not hold up the others.
            for object in objects.iter().filter(|object| !known.contains(object)) {
                if let Err(error) = apply_object(cluster, state, object).await {
                    self.errors
                        .insert(text(object, "/metadata/name").to_owned(), error);
                }
            }

            self.applied = self.errors.is_empty().then_some((objects, at));
        }

        Ok(())
    }

    async fn reconcile(&mut self, state: &DesiredState) -> Result<Reports, ClusterError> {
        let cluster = self.cluster(state).await?;
        self.apply(&cluster, state).await?;

        let pods = self.pods(&cluster, state).await?;
        self.singletons
            .send_replace(pods.iter().filter_map(pods::singleton).collect());

        let mut instances = Vec::new();
        for workload in &state.workloads {
            let revision = workload.set.revision.to_string();
            let member_name = state.member_of(workload).map(Member::name);
            let own = pods.iter().filter(|pod| {
                let label = |name: &str| pod.labels().get(name).map(String::as_str);
                pods::is_live(pod)
                    && member_name
                        .as_ref()
                        .is_none_or(|name| pod.name_any() == format!("{name}-0"))
                    && label(PROCESS_LABEL) == Some(workload.process.as_str())
                    && label(APPLICATION_LABEL) == Some(workload.name.as_str())
                    && label(REVISION_LABEL) == Some(revision.as_str())
            });
            instances.extend(
                workload
                    .instance_names()
                    .zip(own.map(Some).chain(std::iter::repeat(None)))
                    .map(|(name, pod)| (name, pod, workload)),
            );
        }

        self.follow_logs(&cluster, &instances, &pods);
        self.grants.retain(&pods);
        let mut numbered = Vec::new();
        for (_, pod, workload) in &instances {
            numbered.push(match pod {
                Some(pod) => {
                    self.renew_number(&cluster, state, workload, pod, &pods)
                        .await
                }
                None => false,
            });
        }

        let running_since = std::mem::take(&mut self.running_since);
        let mut reports = Vec::new();
        for ((name, pod, workload), has_number) in instances.into_iter().zip(numbered) {
            let mut report = match pod {
                Some(pod) => pods::report(pod, workload.set.revision),
                None => self.missing_pod(state, workload),
            };

            if let Some(pod) = pod {
                if !has_number {
                    let pod = pod.name_any();
                    report.note = format!(
                        "Pod {pod} waits until a terminating Pod frees its instance number"
                    );
                }
                self.add_refused_writes(pod, &mut report.refused_writes);

                // After a failed update of the Secret, the kubelet would refresh the Pod with the old contents.
                match self.errors.get(&state.name_of(workload)) {
                    Some(error) => report.settings_failure = Some(error.to_string()),
                    None => refresh_bindings(&cluster, pod, workload).await,
                }
            }
            if workload.process_type == ProcessType::Worker {
                report.address.set_port(0);
                if let Some(id) = pod
                    .filter(|pod| pods::is_ready(pod))
                    .and_then(pods::running_program)
                {
                    let since = running_since.get(id).copied().unwrap_or_else(Instant::now);
                    self.running_since.insert(id.clone(), since);
                    report.ready = since.elapsed() >= WORKER_MIN_READY;
                    report.failure.take_if(|_| report.ready);
                }
            }

            // For example, the storage class may not allow the member's volume to grow.
            let member = state.member_of(workload);
            let refusal = member.and_then(|member| self.errors.get(&member.name()));
            reports.push(probe(&self.client, name, report, refusal.cloned()));
        }

        Ok(join_all(reports).await.into_iter().collect())
    }

    /// Lets a waiting Pod start with a free number, and deletes a Pod whose number the host has lost. Returns false if the
    /// Pod must go on waiting.
    async fn renew_number(
        &mut self,
        cluster: &Cluster,
        state: &DesiredState,
        workload: &Workload,
        pod: &Pod,
        all: &[Pod],
    ) -> bool {
        let Some(placement) = workload.application.status.placement.get(&state.host) else {
            return true;
        };

        let result = if number_grants::is_revoked(pod, &placement.numbers) {
            cluster
                .delete("Pod", &json!({"metadata": pod.metadata}))
                .await
        } else if number_grants::is_waiting(pod) {
            let application = pod.labels().get(APPLICATION_LABEL);
            let siblings = all
                .iter()
                .filter(|other| other.labels().get(APPLICATION_LABEL) == application);
            match self
                .grants
                .grant(pod, workload.numbers.clone(), &placement.numbers, siblings)
            {
                Some(patch) => cluster.patch(pod, patch).await,
                None => return false,
            }
        } else {
            Ok(())
        };

        // The next reconciliation tries again, unless the Pod has vanished.
        if let Err(error) = result {
            tracing::warn!(pod = pod.name_any(), %error, "cannot renew the number of a Pod");
        }
        true
    }

    /// Adds the paths that the output of `pod` names as not writable.
    fn add_refused_writes(&self, pod: &Pod, paths: &mut Vec<String>) {
        let followers = self.followers.iter();
        let own = followers.filter(|(source, _)| source.pod == pod.name_any());
        paths.extend(own.flat_map(|(_, follower)| follower.refused_writes()));
        paths.sort();
        paths.dedup();
    }

    /// The host's current Pods, oldest first. Starts a watch of the Pods if none is running. If the host has no
    /// workloads and no stopping singleton, ends the watch and returns an empty list.
    async fn pods(
        &mut self,
        cluster: &Cluster,
        state: &DesiredState,
    ) -> Result<Vec<Pod>, ClusterError> {
        let watcher = match self.watcher.take() {
            _ if state.workloads.is_empty() && self.singletons.borrow().is_empty() => {
                return Ok(Vec::new());
            }
            Some(watcher) => watcher,
            None => PodWatcher::start(cluster, state.selector()).await?,
        };

        let mut pods = self.watcher.insert(watcher).pods()?;

        pods.sort_by_key(|pod| (pod.creation_timestamp(), pod.name_any()));
        Ok(pods)
    }

    /// Explains why an instance has no Pod.
    fn missing_pod(&self, state: &DesiredState, workload: &Workload) -> InstanceReport {
        let error = self
            .errors
            .get(&state.name_of(workload))
            .or(self.errors.get(&namespace_of(&workload.application)));
        let note = error.map_or_else(
            || "Kubernetes has created no Pod for it; see `kubectl get events`".to_owned(),
            ToString::to_string,
        );
        let report = pods::without_pod(note, workload.set.revision);

        match workload.waits_for {
            Some(dependency) => {
                InstanceReport::waiting_for(dependency, report.address, report.revision)
            }
            None => InstanceReport {
                failure: workload
                    .invocation()
                    .err()
                    .map(|error| format!("cannot start: {error}")),
                ..report
            },
        }
    }

    fn follow_logs(
        &mut self,
        cluster: &Cluster,
        instances: &[(String, Option<&Pod>, &Workload)],
        all: &[Pod],
    ) {
        let mut outdated = std::mem::take(&mut self.followers);
        for (name, pod, _) in instances {
            let Some(pod) = *pod else { continue };

            for container in
                pods::containers(pod).filter(|container| container.container_id.is_some())
            {
                let source = LogSource {
                    namespace: pod.namespace().unwrap_or_default(),
                    pod: pod.name_any(),
                    container: container.name.clone(),
                };
                let follower = outdated.remove(&source).unwrap_or_else(|| {
                    let path = self.logs.join(format!("{name}.log"));
                    Follower::start(cluster.clone(), source.clone(), path, self.started_at)
                });

                self.followers.insert(source, follower);
            }
        }

        // A terminating Pod still works, for up to its grace period.
        outdated.retain(|source, _| all.iter().any(|pod| pod.name_any() == source.pod));
        self.followers.append(&mut outdated);
    }
}

/// Applies one object, but leaves a larger claim as it is.
async fn apply_object(
    cluster: &Cluster,
    state: &DesiredState,
    object: &Value,
) -> Result<(), ClusterError> {
    let kind = text(object, "/kind");
    if kind == "PersistentVolumeClaim" {
        let claims = cluster.list(kind, &state.selector()).await?;
        if claims.iter().any(|stored| would_shrink(object, stored)) {
            return Ok(());
        }
    }

    cluster.apply(object).await
}

/// Changes an annotation of a Pod whenever its bindings or settings change. The kubelet then updates the Pod's files at
/// once, instead of within a minute.
async fn refresh_bindings(cluster: &Cluster, pod: &Pod, workload: &Workload) {
    // The hash includes the random token, so that a reader of the annotation cannot test guesses of a secret.
    let settings: Vec<_> = workload.settings.values().map(|file| &file.0).collect();
    let bindings = workload.credentials.get(BINDINGS_FILE).map(|file| &file.0);
    let hash = BuildHasherDefault::<DefaultHasher>::default()
        .hash_one((&workload.token.0, bindings, settings))
        .to_string();
    if pod.annotations().get(BINDINGS_ANNOTATION) != Some(&hash) {
        // After a failure, the next reconciliation tries again.
        let patch = json!({"metadata": {"annotations": {BINDINGS_ANNOTATION: hash}}});
        let _ = cluster.patch(pod, patch).await;
    }
}
