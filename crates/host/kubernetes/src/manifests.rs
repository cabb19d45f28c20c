//! Builds the Kubernetes objects of a host's workloads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use dujiang_api::application::Application;
use dujiang_api::application::process::ProcessType;
use dujiang_api::application::workload::Connector;
use dujiang_api::datacenter::KubernetesSpec;
use dujiang_api::net::cidr::Network;
use dujiang_assignment::{PodQuota, Section};
use dujiang_types::{HostId, PlatformId, Scope, Secret};
use serde_json::{Value, json};

use crate::containers::{self, POD_PORT, PRE_STOP_S, SIDECAR_MEMORY_MIB, variable_key};
use crate::numbers;
use crate::stateful::{self, Member};
use crate::workload::{PodInvocation, Workload};

/// The annotation of a Pod with the UID of its application.
pub(crate) const APPLICATION_UID_ANNOTATION: &str = "dujiang/application-uid";
/// The label of the objects that belong to a singleton.
pub(crate) const SINGLETON_LABEL: &str = "dujiang.io/singleton";
pub(crate) const APPLICATION_LABEL: &str = "dujiang.io/application";
pub(crate) const REVISION_LABEL: &str = "dujiang.io/revision";
pub(crate) const PROCESS_LABEL: &str = "dujiang.io/process";
/// The label that names the host on a one-off command's objects, instead of `HOST_LABEL`. The reconciler therefore
/// ignores these objects, which the command's task manages.
const COMMAND_HOST_LABEL: &str = "dujiang.io/command-host";
const SESSION_LABEL: &str = "dujiang.io/session";
const HOST_LABEL: &str = "dujiang.io/host";
const PLATFORM_LABEL: &str = "dujiang.io/platform";
/// The name of the `ResourceQuota` and of the `NetworkPolicy`.
const POLICY_NAME: &str = "dujiang";
/// The factor by which a namespace's `ResourceQuota` exceeds the environment's quota. During a rollout, old, new and
/// terminating Pods all count.
const QUOTA_HEADROOM: u64 = 3;

/// The value of a label that identifies this run of the agent. The label tells the objects of current one-off commands
/// from the objects that an earlier agent has left behind.
static SESSION: LazyLock<String> = LazyLock::new(|| {
    UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_micros()
        .to_string()
});

/// Everything that a host runs on its data center's cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct DesiredState {
    /// The settings of the data center's Kubernetes cluster.
    pub cluster: KubernetesSpec,
    /// The installation that the host belongs to.
    pub platform: PlatformId,
    /// The host whose agent manages these workloads. The host's name labels their Kubernetes objects.
    pub host: HostId,
    /// The networks of all data centers, which Pods may talk to.
    pub networks: Vec<Network>,
    /// The limits on the Pods of each environment, summed over all hosts.
    pub quotas: Section<Scope, PodQuota>,
    /// The names of the tombstones of recently purged resources, such as the volumes of members.
    pub tombstones: BTreeSet<String>,
    /// The web processes, workers or one-off commands that this host should run as Pods.
    pub workloads: Vec<Workload>,
}

/// The Kubernetes namespace of an application. Each environment has one namespace, named `dujiang-` plus the
/// environment's ID; the built-in environment uses `dujiang-platform`.
pub(crate) fn namespace_of(application: &Application) -> String {
    let scope = application.scope();
    if scope.is_built_in() {
        "dujiang-platform".to_owned()
    } else {
        format!("dujiang-{}", scope.id_of(scope.name()))
    }
}

/// The Kubernetes label selector that matches the objects of a one-off command.
pub(crate) fn command_selector(command: &Workload) -> String {
    format!("{COMMAND_HOST_LABEL},{PROCESS_LABEL}={}", command.process)
}

impl DesiredState {
    /// The Kubernetes label selector that matches this host's objects, except the objects of one-off commands.
    pub(crate) fn selector(&self) -> String {
        format!(
            "{PLATFORM_LABEL}={},{HOST_LABEL}={}",
            self.platform, self.host
        )
    }

    /// The Kubernetes label selector that matches the objects of one-off commands that earlier runs of this host's
    /// agent have left behind, so that they can be deleted.
    pub(crate) fn abandoned_selector(&self) -> String {
        format!(
            "{PLATFORM_LABEL}={},{COMMAND_HOST_LABEL}={},{SESSION_LABEL}!={}",
            self.platform, self.host, *SESSION
        )
    }

    /// The Kubernetes labels that select a workload's application on this host. For a one-off command, the labels
    /// select only that command.
    fn labels(&self, workload: &Workload) -> Value {
        let mut labels = json!({PLATFORM_LABEL: self.platform, APPLICATION_LABEL: workload.name});
        if workload.process_type == ProcessType::Command {
            labels[COMMAND_HOST_LABEL] = self.host.as_str().into();
            labels[SESSION_LABEL] = SESSION.as_str().into();
            labels[PROCESS_LABEL] = workload.process.as_str().into();
        } else {
            labels[HOST_LABEL] = self.host.as_str().into();
        }

        labels
    }

    /// The name of a workload's Deployment, Secret and `ConfigMap`.
    pub(crate) fn name_of(&self, workload: &Workload) -> String {
        let revision = format!("{}-{}-r{}", workload.name, self.host, workload.set.revision);
        match workload.process_type {
            ProcessType::Web => revision,
            ProcessType::Worker => format!("{revision}-w{}", workload.numbers.start),
            ProcessType::Command => format!("command-{}", workload.process),
        }
    }

    /// The member that a workload runs on this host, if any.
    pub(crate) fn member_of<'a>(&self, workload: &'a Workload) -> Option<Member<'a>> {
        Member::of(workload, &self.host)
    }

    /// All Kubernetes objects of the host, in the order in which to apply them: dependencies first. Workloads without
    /// credentials are omitted.
    pub(crate) fn objects(&self) -> Vec<Value> {
        let workloads = || {
            self.workloads
                .iter()
                .filter(|workload| !workload.credentials.is_empty())
        };
        let namespaces: BTreeMap<String, PodQuota> = workloads()
            .filter_map(|workload| {
                let quota = self.quotas.get(workload.application.scope())?;
                Some((namespace_of(&workload.application), **quota))
            })
            .collect();
        let shared = namespaces
            .iter()
            .flat_map(|(namespace, quota)| self.namespace_objects(namespace, *quota));

        // Only the Pods' controller waits for a binding: running Pods still need their files renewed.
        let own = workloads().flat_map(|workload| {
            let can_start = workload.waits_for.is_none() && workload.invocation().is_ok();
            let may_apply = move |object: &Value| {
                can_start || !matches!(object["kind"].as_str(), Some("Deployment" | "StatefulSet"))
            };
            std::iter::once(self.workload_policy(workload))
                .chain(self.workload_objects(workload))
                .filter(may_apply)
        });
        shared.chain(own).collect()
    }

    /// Builds the Namespace, `ResourceQuota` and `NetworkPolicy` of an environment. `quota` is what admission granted
    /// to the environment's applications, so every host computes the same objects.
    fn namespace_objects(&self, namespace: &str, quota: PodQuota) -> [Value; 3] {
        let pods = QUOTA_HEADROOM * quota.pods;
        let memory_mib = quota
            .memory_mib
            .map(|programs| QUOTA_HEADROOM * programs + pods * SIDECAR_MEMORY_MIB);

        let mut hard = json!({"pods": pods.to_string()});
        if let Some(mib) = memory_mib {
            hard["limits.memory"] = format!("{mib}Mi").into();
        }

        let metadata = json!({"name": POLICY_NAME, "namespace": namespace});
        let hosts: Value = self
            .networks
            .iter()
            .map(|network| json!({"ipBlock": {"cidr": network}}))
            .collect();

        // Service calls within the environment go from Pod to Pod. That port requires a client certificate.
        let neighbors = json!([{"podSelector": {}}]);
        let sidecars = json!([{"port": POD_PORT}]);
        [
            json!({"apiVersion": "v1", "kind": "Namespace",
                "metadata": {"name": namespace, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}),
            json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": {"hard": hard}}),
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": {
                "podSelector": {}, "policyTypes": ["Ingress", "Egress"],
                "ingress": [{"from": hosts, "ports": sidecars}, {"from": neighbors, "ports": sidecars}],
                "egress": [{"to": hosts}, {"to": neighbors, "ports": sidecars}]}}),
        ]
    }

    /// Builds the `NetworkPolicy` that allows the application's egress flows and its connections with members, in
    /// addition to the policy of its namespace.
    fn workload_policy(&self, workload: &Workload) -> Value {
        let labels = self.labels(workload);
        let metadata = json!({"name": self.name_of(workload), "namespace": namespace_of(&workload.application), "labels": labels});

        let mut egress: Vec<Value> = stateful::egress_rules(workload).collect();
        for rule in &workload.application.status.flows.egress {
            let mut port = json!({"protocol": "TCP"});
            if let Some(number) = rule.port {
                port["port"] = number.into();
            }
            egress.push(json!({"to": [{"ipBlock": {"cidr": rule.network}}], "ports": [port]}));
        }

        let ingress = Vec::from_iter(workload.has_launcher().then(stateful::ingress_rule));
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": {
            "podSelector": {"matchLabels": labels}, "policyTypes": ["Ingress", "Egress"], "ingress": ingress, "egress": egress}})
    }

    /// Builds a workload's Secret and `ConfigMap`, and the objects that run the workload.
    fn workload_objects(&self, workload: &Workload) -> Vec<Value> {
        let application = &workload.application;
        let mut labels = self.labels(workload);
        labels[REVISION_LABEL] = workload.set.revision.to_string().into();
        labels[PROCESS_LABEL] = workload.process.as_str().into();
        if workload.template.singleton {
            labels[SINGLETON_LABEL] = "true".into();
        }
        let metadata = json!({"name": self.name_of(workload), "namespace": namespace_of(application), "labels": labels});

        let invocation = workload.pod_invocation().unwrap_or_default();
        let variables = invocation
            .secret
            .iter()
            .map(|(name, value)| (variable_key(name), value));
        let secrets: BTreeMap<String, &String> = workload
            .credentials
            .iter()
            .chain(&workload.settings)
            .map(|(file, content)| ((*file).to_owned(), &content.0))
            .chain(variables)
            .collect();
        let data: BTreeMap<_, _> = file_keys().zip(workload.template.files.values()).collect();
        let mut objects = vec![
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": secrets}),
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}),
        ];

        let mut pod = self.pod_spec(workload, &invocation);
        if workload.process_type == ProcessType::Command {
            pod["restartPolicy"] = "Never".into();
            objects.push(
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod}),
            );
            return objects;
        }

        if workload.has_numbers() {
            pod["schedulingGates"] = numbers::gates();
        }

        // A later application with the same name and template must not adopt these Pods.
        let annotations = json!({APPLICATION_UID_ANNOTATION: application.metadata.uid});
        let template =
            json!({"metadata": {"labels": labels, "annotations": annotations}, "spec": pod});
        if workload.template.members.is_none() {
            objects.push(json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {
                "replicas": workload.numbers.len(), "selector": {"matchLabels": labels}, "template": template}}));
        } else if let Some(member) = self.member_of(workload) {
            objects.extend(member.objects(&metadata, &self.labels(workload), &template));
        }
        objects
    }

    fn pod_spec(&self, workload: &Workload, invocation: &PodInvocation) -> Value {
        let template = &workload.template;
        let name = self.name_of(workload);
        let secret_volume = |volume: &str, files: &BTreeMap<&str, Secret>| {
            let items: Value = files
                .keys()
                .map(|file| json!({"key": file, "path": file}))
                .collect();
            json!({"name": volume, "secret": {"secretName": name, "items": items}})
        };
        let items: Value = file_keys()
            .zip(template.files.keys())
            .map(|(key, path)| json!({"key": key, "path": path}))
            .collect();

        let mut pod = json!({
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            // The sidecar reports the program's CPU time.
            "shareProcessNamespace": true,
            "terminationGracePeriodSeconds": template.grace_period().as_secs() + PRE_STOP_S,
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [containers::program(workload, invocation, &name)],
            "volumes": [secret_volume("credentials", &workload.credentials), secret_volume("settings", &workload.settings),
                {"name": "files", "configMap": {"name": name, "items": items}}, {"name": "tmp", "emptyDir": {"sizeLimit": "1Gi"}}],
        });

        let sidecar = containers::sidecar(workload, &self.cluster.sidecar_image);
        if workload.has_launcher() {
            stateful::add_launcher(&mut pod, workload, sidecar);
        } else if workload.connector() == Connector::Sidecar {
            pod["initContainers"] = json!([containers::native(sidecar)]);
        }
        if let Some(member) = self.member_of(workload) {
            member.extend_pod(&mut pod, workload.application.name());
        }

        pod
    }
}

/// The keys of a template's files in its `ConfigMap`. The paths cannot be the keys, because a key cannot contain a slash.
fn file_keys() -> impl Iterator<Item = String> {
    (0..usize::MAX).map(|index| index.to_string())
}
