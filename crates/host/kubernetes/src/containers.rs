//! Builds the containers of a Pod.

use std::collections::BTreeSet;

use dujiang_api::application::instances::{ENV_TEMPLATE, InstanceTemplate};
use dujiang_api::application::paths::{Location, Paths, USUAL_SCRATCH};
use dujiang_api::application::process::ProcessType;
use dujiang_api::application::workload::Connector;
use dujiang_api::bindings::{BINDINGS_FILE, POD_LIVENESS_PORT};
use dujiang_launcher::PROGRAM_UID;
use dujiang_program::machine::NUMBER_VARIABLE;
use dujiang_service::sandbox::EPHEMERAL_STORAGE_MIB;
use serde_json::{Value, json};

use crate::numbers;
use crate::workload::{IDENTITY_FILE, KEYRING_FILE, PodInvocation, UNITS_FILE, Workload, literal};

/// The port on which gateways connect to a Pod.
pub(crate) const POD_PORT: u16 = 18_443;
/// The init container that installs the launcher of a singleton or a member.
pub(crate) const LAUNCHER_CONTAINER: &str = "launcher";
pub(crate) const PROGRAM_CONTAINER: &str = "program";
/// Seconds for which a web process still gets requests after its Pod is deleted.
pub(crate) const PRE_STOP_S: u64 = 3;
pub(crate) const SIDECAR_MEMORY_MIB: u64 = 128;
/// The user ID of the sidecar's container. The program has another ID, so the program cannot read the sidecar's files
/// through `/proc`.
pub(crate) const SIDECAR_UID: u32 = 10_002;
/// A Pod's CPU request is its CPU limit divided by this number.
const CPU_OVERCOMMIT: u32 = 10;

/// The key of an environment variable in the workload's Secret. The kubelet reads the Secret at each container start,
/// so changing a value does not replace any Pod.
///
/// The key depends only on the name, so that a new variable cannot change what an existing Pod reads. Bytes that a key
/// cannot contain are escaped.
pub(crate) fn variable_key(name: &str) -> String {
    let escape = |byte: u8| {
        if byte.is_ascii_alphanumeric() || byte == b'_' {
            char::from(byte).to_string()
        } else {
            format!("-{byte:02x}")
        }
    };

    format!("env.{}", name.bytes().map(escape).collect::<String>())
}

/// Builds the program's container, whose variables come from the Secret named `secret`.
pub(crate) fn program(workload: &Workload, invocation: &PodInvocation, secret: &str) -> Value {
    let template = &workload.template;
    let needs_hooks = workload.process_type == ProcessType::Web && !workload.has_launcher();
    let mut command = vec![literal(&template.command)];
    let mut mounts = vec![json!({"name": "tmp", "mountPath": "/tmp"})];

    if workload.connector() == Connector::Sdk {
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

    mounts.extend(scratch_mounts(template));
    command.extend_from_slice(&invocation.args);

    let variable = |name: &String| json!({"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": variable_key(name)}}});
    let mut container = container(
        PROGRAM_CONTAINER,
        template.image.as_deref().unwrap_or_default(),
        PROGRAM_UID,
        &command,
    );
    // The kubelet expands only the references to earlier variables.
    let numbered = invocation.numbered.iter();
    let composed = invocation.composed.iter();
    container["env"] = numbered
        .map(|name| numbers::env_entry(name))
        .chain(invocation.secret.keys().map(variable))
        .chain(composed.map(|(name, value)| json!({"name": name, "value": value})))
        .collect();
    container["volumeMounts"] = mounts.into();

    // The sidecar decides whether the program is hung.
    if needs_hooks && workload.connector() == Connector::Sidecar {
        container["livenessProbe"] = json!({"tcpSocket": {"port": POD_LIVENESS_PORT},
            "periodSeconds": 2, "failureThreshold": 3, "terminationGracePeriodSeconds": 1});
    }

    // Gateways and the sidecar finish their requests first.
    if needs_hooks {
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
        container["resources"]["requests"]["cpu"] = format!("{}m", millis / CPU_OVERCOMMIT).into();
    }

    container
}

/// Mounts a part of the volume `tmp` on each scratch directory. Admission allows a Pod no other path.
fn scratch_mounts(template: &InstanceTemplate) -> impl Iterator<Item = Value> {
    // Only the image knows its working directory, and its `/var/run` is usually a link to `/run`.
    let usual = USUAL_SCRATCH
        .iter()
        .copied()
        .filter(|text| text.starts_with('/') && *text != "/var/run" && template.paths.is_some());
    let declared = template.paths.iter().flat_map(Paths::keys);
    let texts = declared.map(String::as_str).chain(usual);

    let dirs: BTreeSet<_> = texts
        .flat_map(Location::parse)
        .map(|location| location.path)
        .collect();
    dirs.into_iter().zip(0..).map(|(dir, index): (_, u32)| {
        json!({"name": "tmp", "mountPath": dir, "subPath": format!(".paths/{index}")})
    })
}

/// Builds the sidecar's container from `image`.
pub(crate) fn sidecar(workload: &Workload, image: &str) -> Value {
    let flags = connection_flags(&[("identity", IDENTITY_FILE), ("bindings", BINDINGS_FILE)]);
    let command = [
        &["dujiang", "sidecar", "--data=/nonexistent"].map(str::to_owned)[..],
        &flags,
        &[format!("--process-type={}", workload.process_type)],
    ]
    .concat();

    let template = &workload.template;
    let template = if workload.has_launcher() {
        InstanceTemplate {
            files: [].into(),
            ..template.clone()
        }
    } else {
        InstanceTemplate {
            probe: template.probe.clone(),
            metrics: template.metrics.clone(),
            services: template.services.clone(),
            uses: template.uses.clone(),
            ..InstanceTemplate::default()
        }
    };

    let mut container = container("sidecar", image, SIDECAR_UID, &command);
    let template = json!({"name": ENV_TEMPLATE, "value": literal(&json!(template).to_string())});
    let number = workload
        .has_numbers()
        .then(|| numbers::env_entry(NUMBER_VARIABLE));
    container["env"] = [template].into_iter().chain(number).collect();
    container["volumeMounts"] = json!([mount("credentials"), mount("settings")]);
    container["resources"] = json!({"limits": {"memory": format!("{SIDECAR_MEMORY_MIB}Mi")}});

    container
}

/// Makes a container a native sidecar, which starts before the program and stops after the program.
pub(crate) fn native(mut sidecar: Value) -> Value {
    sidecar["restartPolicy"] = "Always".into();
    sidecar["startupProbe"] =
        json!({"tcpSocket": {"port": POD_PORT}, "periodSeconds": 1, "failureThreshold": 60});
    sidecar
}

fn connection_flags(files: &[(&str, &str)]) -> Vec<String> {
    let files = files
        .iter()
        .map(|(flag, file)| format!("--{flag}=/dujiang/credentials/{file}"));
    files
        .chain([format!("--listen=0.0.0.0:{POD_PORT}")])
        .collect()
}

pub(crate) fn mount(volume: &str) -> Value {
    json!({"name": volume, "mountPath": format!("/dujiang/{volume}"), "readOnly": true})
}

pub(crate) fn container(name: &str, image: &str, uid: u32, command: &[String]) -> Value {
    json!({
        "name": name, "image": image, "imagePullPolicy": "IfNotPresent", "command": command,
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": {"runAsUser": uid, "runAsGroup": uid, "readOnlyRootFilesystem": true,
            "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    })
}
