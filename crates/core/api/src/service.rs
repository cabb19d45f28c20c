//! The service catalog: a `ServiceClass` describes an engine, and a `Service` is one cluster of that engine in an
//! environment.
//!
//! A service runs as an application with [members](crate::application::member_set), which the platform derives from the service and
//! its class. No code here or elsewhere knows any particular engine.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_types::{AppId, DcId, HostId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::application::member_set::MemberSetSpec;
use crate::backup::file_backup::FileBackup;
use crate::operation::Target;
use crate::operation::session::ServiceAccess;
use crate::{Condition, Resource, params};

/// The condition that is true while a write of an application can commit.
pub const READY: &str = "Ready";
/// The condition that is true while all of several members have caught up. Its reason says what a failure can lose.
pub const REPLICATED: &str = "Replicated";
/// The condition that is true while the accounts and parameters are in force.
pub const CONFIGURED: &str = "Configured";

/// An engine that tenants can run as a service, such as a database or a message broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceClassSpec {
    /// What the engine is, in one line.
    pub description: String,
    /// The versions of the engine, oldest first. A new service gets the last version.
    pub versions: Vec<String>,
    /// The default and the minimum of a member's memory limit, in MiB.
    pub memory_mib: u32,
    /// The default of a member's CPU limit, in thousandths of a core; half a core by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_millis: Option<u32>,
    /// Seconds that a member has to become ready; 60 by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_timeout_s: Option<u32>,
    /// Seconds that a member has to stop; 30 by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_period_s: Option<u32>,
    /// The program that runs a member's server, with its arguments.
    pub command: Vec<String>,
    /// The scripts and other text files in a member's working directory, by relative path.
    #[serde(default)]
    pub files: BTreeMap<String, String>,
    /// The settings that a tenant can change, by name.
    #[serde(default)]
    pub parameters: BTreeMap<String, ServiceParameter>,
    /// Whether the engine does not replicate, so that a service has exactly one member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single_member: bool,
    /// What a service with three members loses in a failure.
    pub loss: ServiceLoss,
    /// The ports, scripts and bindings of the members. Their volume size is the default and the minimum.
    pub members: MemberSetSpec,
}

/// A setting of a service class that a tenant can change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceParameter {
    /// The value of a service that does not set the parameter.
    pub default: String,
    /// What the parameter means.
    pub description: String,
    /// The allowed values. Without them, the class's scripts must check the value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<String>,
    /// Whether only a new service can choose the value, because the stored data depends on it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fixed: bool,
}

/// What a service with three members loses in a failure. Status and approvers read these statements.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceLoss {
    /// What the loss of one data center loses.
    pub data_center: String,
    /// What is lost if one member continues after the loss of the other two.
    pub region: String,
}

/// A `Service` resource, whose application has the same id.
pub type Service = Resource<ServiceSpec, ServiceStatus>;

/// A cluster of an engine from the service catalog, which the applications of its environment can use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceSpec {
    /// The name of the service class. Cannot change.
    pub class: String,
    /// The version of the engine. If omitted, a new service gets the newest version, and an existing service keeps its
    /// version. Cannot be lowered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The generation of the class whose scripts the members run. The platform sets this field whenever the spec
    /// changes, so a change of the class alone restarts nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class_generation: Option<u64>,
    /// The data centers of the members: one or three. By default, one in the dev/test zone, and otherwise three. Cannot
    /// change.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub data_centers: BTreeSet<DcId>,
    /// The memory limit of each member in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u32>,
    /// The CPU limit of each member, in thousandths of a core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_millis: Option<u32>,
    /// The size of each member's volume in MiB. It cannot be lowered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_mib: Option<u32>,
    /// The time zone of the members, such as `Asia/Shanghai`. MariaDB's `NOW()` uses this zone. If omitted, a new service
    /// gets the platform's time zone, and an existing service keeps its time zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The parameters of the class that differ from their defaults. The members apply a change while they run.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
}

impl ServiceSpec {
    /// A member's CPU limit if neither the service nor its class has one, in thousandths of a core.
    const CPU_MILLIS_DEFAULT: u32 = 500;
    /// What a member that serves a cache needs besides the keys, which it may have to load from its volume.
    const CACHE_MEMBER_MIB: u32 = 64;

    /// Fills in each omitted size and the version: from the stored spec `old`, or else from the class.
    pub fn complete(&mut self, old: Option<&Self>, class: &ServiceClassSpec) {
        if let Some(old) = old {
            self.version = self.version.take().or_else(|| old.version.clone());
            self.class_generation = self.class_generation.or(old.class_generation);
            self.memory_mib = self.memory_mib.or(old.memory_mib);
            self.cpu_millis = self.cpu_millis.or(old.cpu_millis);
            self.volume_mib = self.volume_mib.or(old.volume_mib);
            self.time_zone = self.time_zone.take().or_else(|| old.time_zone.clone());
            if self.data_centers.is_empty() {
                self.data_centers.clone_from(&old.data_centers);
            }
        }

        self.version = self
            .version
            .take()
            .or_else(|| class.versions.last().cloned());
        self.memory_mib.get_or_insert(class.memory_mib);
        self.cpu_millis
            .get_or_insert(class.cpu_millis.unwrap_or(Self::CPU_MILLIS_DEFAULT));
        self.volume_mib.get_or_insert(class.members.volume_mib);
    }

    /// The spec of the application that runs this generation of the service, as JSON.
    pub fn application(&self, generation: u64, class: &ServiceClassSpec) -> Value {
        let members = MemberSetSpec {
            volume_mib: self.volume_mib.unwrap_or(class.members.volume_mib),
            ..class.members.clone()
        };

        let mut env = json!({"ENGINE_VERSION": self.version});
        if let Some(zone) = &self.time_zone {
            env["TZ"] = json!(zone);
        }

        let mut spec = json!({
            "service_generation": generation,
            "owner": self.class,
            "command": class.command.first(),
            "args": class.command.get(1..),
            "env": env,
            "files": crate::application::packed_files::pack(&class.files),
            "members": members,
            "memory_mib": self.memory_mib,
            "cpu_millis": self.cpu_millis,
            "start_timeout_s": class.start_timeout_s,
            "grace_period_s": class.grace_period_s,
            "data_centers": self.data_centers,
            "instances": 1,
            "routes": [],
        });

        if class.members.cache_port().is_some() {
            let keys_mib = self.memory_mib.unwrap_or(class.memory_mib) / 2;
            let parameters = self.effective_parameters(class);
            spec["memory_mib"] = json!(keys_mib + Self::CACHE_MEMBER_MIB);
            spec["cache"] = json!({
                "memory_mib": keys_mib,
                "durable": true,
                "eviction": parameters.get("eviction"),
                "keyspace_events": parameters.get("keyspace_events"),
            });
        }
        spec
    }

    /// The value of every parameter of the class.
    pub fn effective_parameters(&self, class: &ServiceClassSpec) -> BTreeMap<String, String> {
        let defaults = class.parameters.iter();
        defaults
            .map(|(name, parameter)| (name.clone(), parameter.default.clone()))
            .chain(self.parameters.clone())
            .collect()
    }
}

/// What the members of a service have reported, and the service's backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ServiceStatus {
    /// The generation of the spec that the conditions describe.
    pub observed_generation: u64,
    /// `Ready` means that a write can commit, `Replicated` that all members have caught up, `Configured` that the
    /// accounts and parameters are in force, and `Updated` that all members run the current spec.
    pub conditions: Vec<Condition>,
    /// The members, by index.
    pub members: Vec<ServiceMember>,
    /// The names of the applications that use the service.
    pub applications: Vec<String>,
    /// The backups, oldest first. Each has passed a test restore.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<FileBackup>,
    /// Why the last backup or test restore failed. The listed backups may be damaged until a new one succeeds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_failure: Option<String>,
    /// When the last scheduled backup was started.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub backup_scheduled_at: Option<Timestamp>,
}

/// One member of a service, as last observed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceMember {
    /// The member's stable name, such as `orders-0`.
    pub name: String,
    /// The member's data center.
    pub dc: DcId,
    /// The host with the member's volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostId>,
    /// What the member can do at present.
    pub state: ServiceMemberState,
    /// Why the member is not ready or has not caught up.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// What a member of a service can do at present.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ServiceMemberState {
    /// The member is ready, and is the only one that accepts applications.
    Writer,
    /// The member is ready.
    Ready,
    /// The member cannot commit a write.
    NotReady,
    /// The member's host does not report, or the member does not answer its probe.
    Unknown,
}

fn service_target(service: &AppId) -> Target {
    Target::new("services", service.as_str())
}

fn application_target(application: &AppId) -> Target {
    Target::new("applications", application.as_str())
}

params! {
    /// Backs up a service, and proves in a scratch copy that the backup restores.
    BackupService = "backup-service", |params| application_target(&params.service), {
        /// The name of the service, or of an application with members.
        pub service: AppId,
    }
    /// Replaces the data of a service by one of its backups, or by the data of a point in time.
    RestoreService = "restore-service", |params| application_target(&params.service), {
        /// The name of the service, or of an application with members.
        pub service: AppId,
        /// The ID of one of the service's backups, or the name of a `FinalBackup` in the service's environment.
        #[serde(default)]
        pub backup: String,
        /// Instead of a backup, the time before which the commits are kept. Fractions of a second are ignored.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<String>, format = DateTime)]
        pub time: Option<jiff::Timestamp>,
        /// Whether to skip the backup of the current data, by which the restore could be undone.
        #[serde(default)]
        pub discard_current: bool,
    }
    /// Loads a dump into a service, and compares the result with the dump. The requester uploads the dump while the
    /// operation runs, as `dujiang service import` does.
    ImportService = "import-service", |params| service_target(&params.service), {
        /// The name of the service.
        pub service: AppId,
        /// The dump's SHA-256 in hexadecimal, which binds an approval to its content.
        pub sha256: String,
    }
    /// Gives the requester an account in a service for one session, or a dump of the service's data.
    OpenServiceSession = "service-session", |params| service_target(&params.service), {
        /// The name of the service.
        pub service: AppId,
        /// What the requester may do.
        pub access: ServiceAccess,
    }
    /// Replaces one member by a member with an empty volume, which copies the data from the other members.
    ReplaceMember = "replace-member", |params| application_target(&params.application), {
        /// The name of the service, or of an application with members.
        pub application: AppId,
        /// The data center of the member.
        pub dc: DcId,
    }
    /// Lets the last member continue alone after the loss of the other members. Requires approval.
    RecoverMembers = "recover-members", |params| application_target(&params.application), {
        /// The name of the service, or of an application with members.
        pub application: AppId,
        /// The data center of the member that continues.
        pub dc: DcId,
    }
}
