//! Builds the Kubernetes objects of a host's workloads.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use dujiang_api::bindings::{BINDINGS_FILE, CONFIG_FILE, POD_LIVENESS_PORT, Ports, SECRETS_FILE};
use dujiang_api::instances::{ENV_TEMPLATE, InstanceSet, InstanceTemplate};
use dujiang_api::member_set::binding_variables;
use dujiang_api::platform::{Application, KubernetesSpec, Network};
use dujiang_api::process::ProcessType;
use dujiang_api::report::Dependency;
use dujiang_api::variables::{ExpansionError, Invocation, SettingValues, Variables, expand};
use dujiang_assignment::{PodQuota, Section};
use dujiang_service::sandbox::EPHEMERAL_STORAGE_MIB;
use dujiang_types::headers::ENV_SUPERVISED;
use dujiang_types::{AppId, HostId, PlatformId, Scope, Secret};
use serde_json::{Value, json};

/// The name of the file among [`Workload::credentials`] that holds the application's certificate and private key.
pub const IDENTITY_FILE: &str = "identity.pem";
/// The file among [`Workload::credentials`] that holds the passwords of an application that uses the SDK.
pub const KEYRING_FILE: &str = "keyring.json";
/// The file among [`Workload::credentials`] that lists the units of an application that uses the SDK.
pub const UNITS_FILE: &str = "units.json";
pub(crate) const APPLICATION_LABEL: &str = "dujiang.io/application";
pub(crate) const REVISION_LABEL: &str = "dujiang.io/revision";
pub(crate) const PROCESS_LABEL: &str = "dujiang.io/process";
/// The label that names the host on a one-off command's objects, instead of `HOST_LABEL`. The reconciler therefore
/// ignores these objects, which the command's task manages.
const COMMAND_HOST_LABEL: &str = "dujiang.io/command-host";
const SESSION_LABEL: &str = "dujiang.io/session";
const HOST_LABEL: &str = "dujiang.io/host";
const PLATFORM_LABEL: &str = "dujiang.io/platform";
/// The port on which gateways connect to a Pod.
pub(crate) const POD_PORT: u16 = 18_443;
/// The name of the `ResourceQuota` and of the `NetworkPolicy`.
const POLICY_NAME: &str = "dujiang";
pub(crate) const PROGRAM_CONTAINER: &str = "program";
/// Seconds for which a web process still gets requests after its Pod is deleted.
const PRE_STOP_S: u64 = 3;
const SIDECAR_MEMORY_MIB: u64 = 128;
/// The user ID of the program's container. The sidecar has another ID, so the program cannot read the sidecar's files
/// through `/proc`.
const PROGRAM_UID: u32 = 10_001;
const SIDECAR_UID: u32 = 10_002;
/// A Pod's CPU request is its CPU limit divided by this number.
const CPU_OVERCOMMIT: u32 = 10;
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

/// One process type of one application revision on one host, such as the web server, a worker or a one-off command,
/// with everything that is needed to run its instances.
#[derive(Debug, Clone, PartialEq)]
pub struct Workload {
    /// The ID of the application to which the workload belongs. The names of the workload's instances begin with this
    /// ID.
    pub name: AppId,
    /// The application to which the workload belongs.
    pub application: std::sync::Arc<Application>,
    /// The set of instances of the revision that the workload runs.
    pub set: InstanceSet,
    /// Whether the process is a web server, a worker or a one-off command.
    pub process_type: ProcessType,
    /// The name of the process, or the ID of a command's task.
    pub process: String,
    /// The instance numbers of the workload. For example, `0..2` means the instances `shop-0` and `shop-1` of the
    /// application `shop`.
    pub numbers: Range<u16>,
    /// The command, image, variables and limits of the workload's instances.
    pub template: InstanceTemplate,
    /// The dependency that new instances must wait for, if any. Running instances are left alone meanwhile.
    pub waits_for: Option<Dependency>,
    /// The contents of the credential files for the sidecar or the SDK, such as the certificate, by file name. Empty
    /// until the host has the credentials.
    pub credentials: BTreeMap<&'static str, Secret>,
    /// The contents of the files with the application's configuration and secrets, which the program reads, by file
    /// name.
    pub settings: BTreeMap<&'static str, Secret>,
    /// The password with which the application's program authenticates to its own sidecar.
    pub token: Secret,
    /// The secret access key of the application's bucket.
    pub bucket_secret: Secret,
}

impl Workload {
    /// The Kubernetes label selector that matches the objects of this workload, which must be a one-off command.
    pub(crate) fn selector(&self) -> String {
        format!("{COMMAND_HOST_LABEL},{PROCESS_LABEL}={}", self.process)
    }

    /// The arguments and environment variables of the program in a Pod, with references to bindings, configuration and
    /// secrets expanded to their current values. An SDK application's values are not expanded.
    pub(crate) fn invocation(&self) -> Result<Invocation, ExpansionError> {
        let template = &self.template;
        if self.application.spec.sdk {
            let mut env = template.env.clone();
            env.insert(ENV_SUPERVISED.to_owned(), "1".to_owned());
            return Ok(Invocation {
                args: template.args.clone(),
                env,
            });
        }

        let name = self.name.as_str();
        let mut bindings =
            Ports::POD.environment(name, &template.services, &self.token.0, "/dujiang/settings");
        bindings.insert("HOME".to_owned(), "/tmp".to_owned());
        if template.bucket.is_some() {
            bindings.extend(Ports::POD.bucket_environment(name, &self.bucket_secret.0));
        }

        let values = |file: &str| -> Variables {
            self.settings
                .get(file)
                .and_then(|json| serde_json::from_str(&json.0).ok())
                .unwrap_or_default()
        };
        let settings = SettingValues {
            config: values(CONFIG_FILE),
            secrets: values(SECRETS_FILE),
        };

        let mut used = self.application.status.bindings.clone();
        used.retain(|name, _| template.uses.contains_key(name));
        bindings.extend(binding_variables(
            self.application.name(),
            &used,
            &settings.secrets,
        ));
        expand(template, &bindings, &settings)
    }

    /// The program's arguments and variables as they are passed to the kubelet. An argument that changed during
    /// expansion may hold a credential, so it is replaced by a reference to a variable from the Secret.
    fn pod_invocation(&self) -> Option<Invocation> {
        let Invocation { mut args, mut env } = self.invocation().ok()?;
        for (index, (arg, original)) in args.iter_mut().zip(&self.template.args).enumerate() {
            if *arg == *original {
                *arg = literal(original);
            } else {
                let variable = format!("DUJIANG_ARGUMENT_{index}");
                let value = std::mem::replace(arg, format!("$({variable})"));
                env.insert(variable, value);
            }
        }

        Some(Invocation { args, env })
    }
}

/// The key of an environment variable in the workload's Secret. The kubelet reads the Secret at each container start,
/// so changing a value does not replace any Pod.
fn variable_key(index: usize) -> String {
    format!("variable-{index}")
}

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

/// Escapes `$` as `$$`, so that the kubelet does not expand `$(NAME)` in the text.
fn literal(text: &str) -> String {
    text.replace('$', "$$")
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

        // Only the Deployment waits for a binding: running Pods still need their files renewed.
        let own = workloads().flat_map(|workload| {
            let can_start = workload.waits_for.is_none() && workload.invocation().is_ok();
            let may_apply = move |object: &Value| can_start || object["kind"] != "Deployment";
            std::iter::once(self.egress_policy(workload))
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

    /// Builds the `NetworkPolicy` that allows the application's egress flows, in addition to the policy of its
    /// namespace.
    fn egress_policy(&self, workload: &Workload) -> Value {
        let labels = self.labels(workload);
        let metadata = json!({"name": self.name_of(workload), "namespace": namespace_of(&workload.application), "labels": labels});

        let mut egress = Vec::new();
        for rule in &workload.application.status.flows.egress {
            let mut port = json!({"protocol": "TCP"});
            if let Some(number) = rule.port {
                port["port"] = number.into();
            }
            egress.push(json!({"to": [{"ipBlock": {"cidr": rule.network}}], "ports": [port]}));
        }

        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata,
            "spec": {"podSelector": {"matchLabels": labels}, "policyTypes": ["Egress"], "egress": egress}})
    }

    fn workload_objects(&self, workload: &Workload) -> [Value; 3] {
        let Workload {
            application,
            template,
            credentials,
            settings,
            ..
        } = workload;
        let mut labels = self.labels(workload);
        labels[REVISION_LABEL] = workload.set.revision.to_string().into();
        labels[PROCESS_LABEL] = workload.process.as_str().into();
        let name = self.name_of(workload);
        let metadata =
            json!({"name": name, "namespace": namespace_of(application), "labels": labels});

        let invocation = workload.pod_invocation().unwrap_or_default();
        let variables = invocation
            .env
            .values()
            .enumerate()
            .map(|(index, value)| (variable_key(index), value));
        let secrets: BTreeMap<String, &String> = credentials
            .iter()
            .chain(settings)
            .map(|(file, content)| ((*file).to_owned(), &content.0))
            .chain(variables)
            .collect();
        let secret_volume = |volume: &str, files: &BTreeMap<&str, Secret>| {
            let items: Value = files
                .keys()
                .map(|file| json!({"key": file, "path": file}))
                .collect();
            json!({"name": volume, "secret": {"secretName": name, "items": items}})
        };

        // A key cannot contain a slash.
        let files = || {
            template
                .files
                .iter()
                .enumerate()
                .map(|(index, file)| (index.to_string(), file))
        };
        let items: Value = files()
            .map(|(key, (path, _))| json!({"key": key, "path": path}))
            .collect();
        let data: BTreeMap<_, _> = files().map(|(key, (_, text))| (key, text)).collect();

        // A later application with the same name and template must not adopt these Pods.
        let annotations = BTreeMap::from([("dujiang/application-uid", &application.metadata.uid)]);
        let mut pod = json!({
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            // The sidecar reports the program's CPU time.
            "shareProcessNamespace": true,
            "terminationGracePeriodSeconds": template.grace_period().as_secs() + PRE_STOP_S,
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [self.program(workload, &invocation)],
            "volumes": [secret_volume("credentials", credentials), secret_volume("settings", settings),
                {"name": "files", "configMap": {"name": name, "items": items}}, {"name": "tmp", "emptyDir": {"sizeLimit": "1Gi"}}],
        });
        if !application.spec.sdk {
            pod["initContainers"] = json!([self.sidecar(template, workload.process_type)]);
        }

        let runner = if workload.process_type == ProcessType::Command {
            pod["restartPolicy"] = "Never".into();
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod})
        } else {
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {
                "replicas": workload.numbers.len(), "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels, "annotations": annotations}, "spec": pod}}})
        };

        [
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": secrets}),
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}),
            runner,
        ]
    }

    fn program(&self, workload: &Workload, invocation: &Invocation) -> Value {
        let template = &workload.template;
        let is_web = workload.process_type == ProcessType::Web;
        let mut command = vec![literal(&template.command)];
        let mut mounts = vec![json!({"name": "tmp", "mountPath": "/tmp"})];

        if workload.application.spec.sdk {
            let files = [
                ("units", UNITS_FILE),
                ("secret", KEYRING_FILE),
                ("identity", IDENTITY_FILE),
            ];
            command.extend(connection_flags(&files));
            mounts.push(mount("credentials"));
        } else {
            mounts.extend(["settings", "files"].map(mount));
        }

        command.extend_from_slice(&invocation.args);

        let secret = self.name_of(workload);
        let variable = |(index, name): (usize, &String)| json!({"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": variable_key(index)}}});
        let mut container = container(
            PROGRAM_CONTAINER,
            template.image.as_deref().unwrap_or_default(),
            PROGRAM_UID,
            &command,
        );
        container["env"] = invocation.env.keys().enumerate().map(variable).collect();
        container["volumeMounts"] = mounts.into();

        // The sidecar decides whether the program is hung.
        if is_web && !workload.application.spec.sdk {
            container["livenessProbe"] = json!({"tcpSocket": {"port": POD_LIVENESS_PORT},
                "periodSeconds": 2, "failureThreshold": 3, "terminationGracePeriodSeconds": 1});
        }

        // Gateways and the sidecar finish their requests first.
        if is_web {
            container["lifecycle"] = json!({"preStop": {"sleep": {"seconds": PRE_STOP_S}}});
        }
        if !template.files.is_empty() {
            container["workingDir"] = "/dujiang/files".into();
        }

        // Without a request, the scheduler would reserve the whole limit.
        container["resources"]["requests"]["ephemeral-storage"] = "0".into();
        container["resources"]["limits"]["ephemeral-storage"] =
            format!("{EPHEMERAL_STORAGE_MIB}Mi").into();
        if let Some(mib) = template.memory_mib {
            container["resources"]["limits"]["memory"] = format!("{mib}Mi").into();
        }

        if let Some(millis) = template.cpu_millis {
            container["resources"]["limits"]["cpu"] = format!("{millis}m").into();
            container["resources"]["requests"]["cpu"] =
                format!("{}m", millis / CPU_OVERCOMMIT).into();
        }

        container
    }

    /// A native sidecar container, which starts before the program and stops after it.
    fn sidecar(&self, template: &InstanceTemplate, process_type: ProcessType) -> Value {
        let flags = connection_flags(&[("identity", IDENTITY_FILE), ("bindings", BINDINGS_FILE)]);
        let command = [
            &["dujiang", "sidecar", "--data=/nonexistent"].map(str::to_owned)[..],
            &flags,
            &[format!("--process-type={process_type}")],
        ]
        .concat();
        let template = InstanceTemplate {
            probe: template.probe.clone(),
            metrics: template.metrics.clone(),
            uses: template.uses.clone(),
            ..InstanceTemplate::default()
        };

        let mut container = container(
            "sidecar",
            &self.cluster.sidecar_image,
            SIDECAR_UID,
            &command,
        );
        container["restartPolicy"] = "Always".into();
        container["startupProbe"] =
            json!({"tcpSocket": {"port": POD_PORT}, "periodSeconds": 1, "failureThreshold": 60});
        container["env"] =
            json!([{"name": ENV_TEMPLATE, "value": literal(&json!(template).to_string())}]);
        container["volumeMounts"] = json!([mount("credentials")]);
        container["resources"] = json!({"limits": {"memory": format!("{SIDECAR_MEMORY_MIB}Mi")}});

        container
    }
}

fn connection_flags(files: &[(&str, &str)]) -> Vec<String> {
    let files = files
        .iter()
        .map(|(flag, file)| format!("--{flag}=/dujiang/credentials/{file}"));
    files
        .chain([format!("--listen=0.0.0.0:{POD_PORT}")])
        .collect()
}

fn mount(volume: &str) -> Value {
    json!({"name": volume, "mountPath": format!("/dujiang/{volume}"), "readOnly": true})
}

fn container(name: &str, image: &str, uid: u32, command: &[String]) -> Value {
    json!({
        "name": name, "image": image, "imagePullPolicy": "IfNotPresent", "command": command,
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": {"runAsUser": uid, "runAsGroup": uid, "readOnlyRootFilesystem": true,
            "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    })
}
