//! Builds the parts of the Kubernetes objects that only singletons and members have.
//!
//! ```text
//! init container `launcher`   copies dujiang-launcher from the sidecar's image to a volume
//! container `program`         runs that copy in the application's image
//! container `sidecar`         tells the launcher when to start and stop the program, and which scripts to run
//! ```

use dujiang_api::application::member_set::{CLUSTER_DIR, MemberRoutes};
use dujiang_api::application::process::ProcessType;
use dujiang_api::bindings::POD_MEMBER_PORT;
use dujiang_api::storage::replicated_volume::MOUNT_PATH;
use dujiang_launcher::{INSTALL_DIR, PROGRAM_FILE, PROGRAM_UID, installed_command};
use dujiang_types::HostId;
use serde_json::{Value, json};

use crate::containers::{LAUNCHER_CONTAINER, POD_PORT, SIDECAR_MEMORY_MIB, SIDECAR_UID, container};
use crate::workload::Workload;

/// The label of a `PersistentVolumeClaim` with the UID of the member's application.
pub(crate) const APPLICATION_UID_LABEL: &str = "dujiang.io/application-uid";
/// The label of a `PersistentVolumeClaim` with the number of the member's volume.
pub(crate) const VOLUME_LABEL: &str = "dujiang.io/volume";
/// The label of a `PersistentVolumeClaim` with its requested size in MiB.
const SIZE_LABEL: &str = "dujiang.io/size-mib";

/// Whether applying the claim `desired` would shrink the claim `stored`, which Kubernetes refuses. That happens when a
/// rollout has enlarged a volume, and is then undone.
pub(crate) fn would_shrink(desired: &Value, stored: &Value) -> bool {
    let size_mib = |claim: &Value| {
        claim["metadata"]["labels"][SIZE_LABEL]
            .as_str()?
            .parse::<u32>()
            .ok()
    };

    desired["metadata"]["name"] == stored["metadata"]["name"]
        && size_mib(desired) < size_mib(stored)
}

/// The member of a clustered application that a host runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Member<'a> {
    pub(crate) routes: &'a MemberRoutes,
    index: usize,
    volume_mib: u32,
}

impl<'a> Member<'a> {
    /// The member that `workload` runs on `host`; `None` unless the workload has members, and one is placed there.
    pub(crate) fn of(workload: &'a Workload, host: &HostId) -> Option<Self> {
        let routes = &workload.application.status.members.as_ref()?.routes;

        Some(Self {
            routes,
            index: routes.index_on(host)?,
            volume_mib: workload.template.members.as_ref()?.volume_mib,
        })
    }

    /// The number of the member's volume.
    pub(crate) fn volume(self) -> u32 {
        self.routes.members[self.index].volume
    }

    /// The name of the member's `StatefulSet` and `PersistentVolumeClaim`. The name stays the same through rollouts, so
    /// Kubernetes stops the old Pod before it starts the new Pod. A replaced member gets another name.
    pub(crate) fn name(self) -> String {
        let uid = self.routes.uid.replace('-', "");
        format!("member-{uid}-{}-{}", self.index, self.volume())
    }

    /// Builds the member's claim and `StatefulSet`. `metadata` and `template` are what a Deployment would have, and
    /// `labels` select the Pods of all revisions.
    ///
    /// The claim is an object of its own, because a `StatefulSet` cannot grow the claims from its template.
    pub(crate) fn objects(self, metadata: &Value, labels: &Value, template: &Value) -> [Value; 2] {
        let name = self.name();
        let metadata = json!({"name": name, "namespace": metadata["namespace"], "labels": labels});

        let mut claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": {
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": format!("{}Mi", self.volume_mib)}}}});
        claim["metadata"]["labels"][APPLICATION_UID_LABEL] = self.routes.uid.as_str().into();
        claim["metadata"]["labels"][VOLUME_LABEL] = self.volume().to_string().into();
        claim["metadata"]["labels"][SIZE_LABEL] = self.volume_mib.to_string().into();

        // With the default policy, a Pod that never becomes ready would block its own rollback.
        let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": {
            "replicas": 1, "podManagementPolicy": "Parallel", "serviceName": name,
            "selector": {"matchLabels": labels}, "template": template}});
        [claim, set]
    }

    /// Adds the member's volume, its cluster file and the names of all members to the spec of a Pod with a launcher.
    pub(crate) fn extend_pod(self, pod: &mut Value, application: &str) {
        push(
            &mut pod["volumes"],
            [
                json!({"name": "volume", "persistentVolumeClaim": {"claimName": self.name()}}),
                json!({"name": "cluster", "emptyDir": {"medium": "Memory", "sizeLimit": "4Mi"}}),
            ],
        );
        pod["securityContext"]["fsGroup"] = PROGRAM_UID.into();
        pod["securityContext"]["fsGroupChangePolicy"] = "OnRootMismatch".into();

        let hosts = self.routes.hosts(application).into_iter();
        pod["hostAliases"] = hosts
            .map(|(name, address)| json!({"ip": address, "hostnames": [name]}))
            .collect();

        for (index, is_sidecar) in [(PROGRAM, false), (SIDECAR, true)] {
            push(
                &mut pod["containers"][index]["volumeMounts"],
                [
                    json!({"name": "volume", "mountPath": MOUNT_PATH, "readOnly": is_sidecar}),
                    json!({"name": "cluster", "mountPath": CLUSTER_DIR, "readOnly": !is_sidecar}),
                ],
            );
        }
        push(
            &mut pod["containers"][PROGRAM]["command"],
            [MOUNT_PATH.into()],
        );
        push(
            &mut pod["containers"][SIDECAR]["command"],
            [format!("--member-volume={}", self.volume()).into()],
        );
    }
}

/// The positions of the containers in a Pod with a launcher.
const PROGRAM: usize = 0;
const SIDECAR: usize = 1;

/// Turns the spec of a Pod that has only the program's container into a Pod whose `sidecar` launches the program.
///
/// The sidecar is an ordinary container, because the kubelet stops a native sidecar only after the program.
pub(crate) fn add_launcher(pod: &mut Value, workload: &Workload, mut sidecar: Value) {
    let launcher = |is_read_only: bool| json!({"name": "launcher", "mountPath": INSTALL_DIR, "readOnly": is_read_only});
    let image = sidecar["image"].as_str().unwrap_or_default();

    let command = [PROGRAM_FILE, "install"].map(str::to_owned);
    let mut installer = container(LAUNCHER_CONTAINER, image, SIDECAR_UID, &command);
    installer["volumeMounts"] = json!([launcher(false)]);
    installer["resources"] = json!({"limits": {"memory": format!("{SIDECAR_MEMORY_MIB}Mi")}});
    pod["initContainers"] = json!([installer]);
    push(
        &mut pod["volumes"],
        [json!({"name": "launcher", "emptyDir": {}})],
    );

    let program = &mut pod["containers"][PROGRAM];
    program["command"] = installed_command("serve").into();
    program["env"] = json!([{"name": "HOME", "value": "/tmp"}]);
    push(&mut program["volumeMounts"], [launcher(true)]);

    if workload.template.singleton {
        let flags = [
            format!("--singleton={}", workload.process),
            format!("--revision={}", workload.set.revision),
        ];
        push(&mut sidecar["command"], flags.map(Value::from));
    }

    // The sidecar opens this port once it has the lease. Until then, only the launcher runs.
    if workload.process_type == ProcessType::Worker {
        sidecar["readinessProbe"] = json!({"tcpSocket": {"port": POD_PORT}, "periodSeconds": 1});
    }
    push(&mut pod["containers"], [sidecar]);
}

/// The ingress rule for the port of a member or a singleton. Peers in other clusters connect from unknown addresses,
/// and the port requires a client certificate.
pub(crate) fn ingress_rule() -> Value {
    json!({"ports": [{"port": POD_MEMBER_PORT}]})
}

/// The egress rules for the sidecars of the workload's peers, and of the services that the workload uses.
pub(crate) fn egress_rules(workload: &Workload) -> impl Iterator<Item = Value> {
    let status = &workload.application.status;
    let own = status.members.iter().map(|set| &set.routes);
    let used = status.bindings.values().map(|binding| &binding.routes);

    let members = own.chain(used).flat_map(|routes| &routes.members);
    members.filter_map(|member| member.address).map(|address| {
        let prefix_length = if address.is_ipv4() { 32 } else { 128 };
        let network = format!("{}/{prefix_length}", address.ip());
        json!({"to": [{"ipBlock": {"cidr": network}}], "ports": [{"port": address.port()}]})
    })
}

fn push(array: &mut Value, items: impl IntoIterator<Item = Value>) {
    if let Value::Array(array) = array {
        array.extend(items);
    }
}
