//! Builds the Kubernetes objects of a host's workloads.

use std::collections::BTreeMap;

use dujiang_api::bindings::{BINDINGS_FILE, POD_LIVENESS_PORT, Ports};
use dujiang_api::canary::ENV_SUPERVISED;
use dujiang_api::instances::{ENV_TEMPLATE, InstanceSet, InstanceTemplate};
use dujiang_api::platform::{Application, KubernetesSpec, Network};
use dujiang_api::protocol::Secret;
use dujiang_api::report::Dependency;
use dujiang_api::{AppId, HostId, PlatformId, Scope};
use dujiang_assignment::{PodQuota, Section};
use serde_json::{Value, json};

/// The application's certificate and key, among [`Workload::credentials`].
pub const IDENTITY_FILE: &str = "identity.pem";
/// The passwords of an application on the SDK, likewise.
pub const KEYRING_FILE: &str = "keyring.json";
/// The units of an application on the SDK, likewise.
pub const UNITS_FILE: &str = "units.json";
pub(crate) const APPLICATION_LABEL: &str = "dujiang.io/application";
pub(crate) const REVISION_LABEL: &str = "dujiang.io/revision";
const HOST_LABEL: &str = "dujiang.io/host";
const PLATFORM_LABEL: &str = "dujiang.io/platform";
/// The port on which gateways connect to a Pod.
pub(crate) const POD_PORT: u16 = 18_443;
/// The name of the `ResourceQuota` and of the `NetworkPolicy`.
const POLICY_NAME: &str = "dujiang";
const TOKEN: &str = "SIDECAR_TOKEN";
const BUCKET_SECRET: &str = "BUCKET_SECRET";
const SIDECAR_MEMORY_MIB: u64 = 128;
/// Different users keep the program from reading the sidecar's files through `/proc`.
const PROGRAM_UID: u32 = 10_001;
const SIDECAR_UID: u32 = 10_002;
/// A Pod reserves this fraction of its CPU limit.
const CPU_OVERCOMMIT: u32 = 10;
/// During a rollout, old, new and terminating Pods all count toward the quota.
const QUOTA_HEADROOM: u64 = 3;

/// One revision of an application on one host.
#[derive(Debug, Clone, PartialEq)]
pub struct Workload {
    /// The application's name.
    pub name: AppId,
    /// The application.
    pub application: std::sync::Arc<Application>,
    /// The revision and its instance numbers.
    pub set: InstanceSet,
    /// What its instances run.
    pub template: InstanceTemplate,
    /// What keeps new instances from starting. Running ones are left alone meanwhile.
    pub waits_for: Option<Dependency>,
    /// Files for the sidecar or the SDK, by name. Empty until the host has them.
    pub credentials: BTreeMap<&'static str, Secret>,
    /// Files for the program, by name.
    pub settings: BTreeMap<&'static str, Secret>,
    /// The program's password for its sidecar.
    pub token: Secret,
    /// The secret access key of its bucket.
    pub bucket_secret: Secret,
}

/// Everything that a host runs on its data center's cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct DesiredState {
    /// The cluster.
    pub cluster: KubernetesSpec,
    /// The installation that the host belongs to.
    pub platform: PlatformId,
    /// The host.
    pub host: HostId,
    /// The networks of all data centers, which Pods may talk to.
    pub networks: Vec<Network>,
    /// What the Pods of each environment may take, on all hosts together.
    pub quotas: Section<Scope, PodQuota>,
    /// The host's workloads.
    pub workloads: Vec<Workload>,
}

/// One namespace per environment, with its name and its tag.
pub(crate) fn namespace_of(application: &Application) -> String {
    let scope = application.scope();
    if scope.is_built_in() {
        "dujiang-platform".to_owned()
    } else {
        format!("dujiang-{}", scope.id_of(scope.name()))
    }
}

/// Keeps the kubelet from expanding `$(NAME)`.
fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

impl DesiredState {
    /// Selects the objects that belong to the host.
    pub(crate) fn selector(&self) -> String {
        format!(
            "{PLATFORM_LABEL}={},{HOST_LABEL}={}",
            self.platform, self.host
        )
    }

    /// The name of a workload's Deployment, Secret and `ConfigMap`.
    pub(crate) fn name_of(&self, workload: &Workload) -> String {
        format!("{}-{}-r{}", workload.name, self.host, workload.set.revision)
    }

    /// All objects, each after those that it needs.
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
            let may_apply =
                |object: &Value| workload.waits_for.is_none() || object["kind"] != "Deployment";
            std::iter::once(self.egress_policy(workload))
                .chain(self.workload_objects(workload))
                .filter(may_apply)
        });
        shared.chain(own).collect()
    }

    /// The quota is what admission has granted to the environment's applications, so every host computes the same.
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
        [
            json!({"apiVersion": "v1", "kind": "Namespace",
                "metadata": {"name": namespace, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}),
            json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": {"hard": hard}}),
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": {
                "podSelector": {}, "policyTypes": ["Ingress", "Egress"],
                "ingress": [{"from": hosts, "ports": [{"port": POD_PORT}]}], "egress": [{"to": hosts}]}}),
        ]
    }

    /// Adds the application's flows to the policy of its namespace.
    fn egress_policy(&self, workload: &Workload) -> Value {
        let labels = json!({PLATFORM_LABEL: self.platform, HOST_LABEL: self.host, APPLICATION_LABEL: workload.name});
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
        let labels = json!({PLATFORM_LABEL: self.platform, HOST_LABEL: self.host, APPLICATION_LABEL: workload.name,
            REVISION_LABEL: workload.set.revision.to_string()});
        let name = self.name_of(workload);
        let metadata =
            json!({"name": name, "namespace": namespace_of(application), "labels": labels});

        let secrets: BTreeMap<_, _> = credentials
            .iter()
            .chain(settings)
            .chain([
                (&TOKEN, &workload.token),
                (&BUCKET_SECRET, &workload.bucket_secret),
            ])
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
            "terminationGracePeriodSeconds": 15,
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [self.program(workload)],
            "volumes": [secret_volume("credentials", credentials), secret_volume("settings", settings),
                {"name": "files", "configMap": {"name": name, "items": items}}, {"name": "tmp", "emptyDir": {"sizeLimit": "1Gi"}}],
        });
        if !application.spec.sdk {
            pod["initContainers"] = json!([self.sidecar(template)]);
        }

        [
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": secrets}),
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}),
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {
                "replicas": application.spec.instances, "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels, "annotations": annotations}, "spec": pod}}}),
        ]
    }

    fn program(&self, workload: &Workload) -> Value {
        let Workload { name, template, .. } = workload;
        let mut env: BTreeMap<_, _> = template
            .env
            .iter()
            .map(|(name, value)| (name.clone(), literal(value)))
            .collect();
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
            env.insert(ENV_SUPERVISED.to_owned(), "1".to_owned());
        } else {
            env.entry("HOME".to_owned())
                .or_insert_with(|| "/tmp".to_owned());
            env.extend(Ports::POD.environment(
                name.as_str(),
                &template.services,
                &format!("$({TOKEN})"),
                "/dujiang/settings",
            ));
            if template.bucket.is_some() {
                env.extend(
                    Ports::POD.bucket_environment(name.as_str(), &format!("$({BUCKET_SECRET})")),
                );
            }
            mounts.extend(["settings", "files"].map(mount));
        }

        command.extend(
            template
                .args
                .iter()
                .map(|arg| literal(&arg.replace("$(PORT)", &Ports::POD.program.to_string()))),
        );

        let secret = |key: &str| json!({"name": key, "valueFrom": {"secretKeyRef": {"name": self.name_of(workload), "key": key}}});
        let mut container = container(
            "program",
            template.image.as_deref().unwrap_or_default(),
            PROGRAM_UID,
            &command,
        );
        container["env"] = [TOKEN, BUCKET_SECRET]
            .map(secret)
            .into_iter()
            .chain(
                env.iter()
                    .map(|(name, value)| json!({"name": name, "value": value})),
            )
            .collect();
        container["volumeMounts"] = mounts.into();

        // The sidecar decides whether the program is hung.
        if !workload.application.spec.sdk {
            container["livenessProbe"] = json!({"tcpSocket": {"port": POD_LIVENESS_PORT},
                "periodSeconds": 2, "failureThreshold": 3, "terminationGracePeriodSeconds": 1});
        }

        // Gateways and the sidecar finish their requests first.
        container["lifecycle"] = json!({"preStop": {"sleep": {"seconds": 3}}});
        if !template.files.is_empty() {
            container["workingDir"] = "/dujiang/files".into();
        }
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
    fn sidecar(&self, template: &InstanceTemplate) -> Value {
        let flags = connection_flags(&[("identity", IDENTITY_FILE), ("bindings", BINDINGS_FILE)]);
        let command = [
            &["dujiang", "sidecar", "--data=/nonexistent"].map(str::to_owned)[..],
            &flags,
        ]
        .concat();
        let template = InstanceTemplate {
            probe: template.probe.clone(),
            metrics: template.metrics.clone(),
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
