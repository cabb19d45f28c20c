//! The members of a clustered application: one process in each data center, with a stable address, a local volume and
//! named TCP ports.
//!
//! For example, `orders` runs a database in three data centers. Its members are `orders-0` to `orders-2`, at 127.64.3.1 to
//! 127.64.3.3. Those addresses exist only in the sandboxes of the members and of the applications that use `orders`.
//! There, a sidecar accepts each connection, and carries the connection to the member's host under mutual TLS.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dujiang_types::{DcId, HostId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::backup::file_backup::FileBackup;

/// The prefix of the keys in an application's `Secret` that the platform writes, and that no client can change.
pub const RESERVED_SECRET_PREFIX: &str = "dujiang.";
/// The key of the secret that the members of an application share, and from which the callers' passwords are derived.
pub const CLUSTER_SECRET: &str = "dujiang.cluster-secret";

/// The directory in which a member sees its cluster file.
pub const CLUSTER_DIR: &str = "/run/cluster";

/// The key of the secret that holds an application's password for the clustered application with this UID.
pub fn password_secret(uid: &str) -> String {
    format!("{RESERVED_SECRET_PREFIX}password.{uid}")
}

/// The directory, relative to a host's data directory, with the member volumes of the application with this UID. The
/// path is also the key of the tombstone that makes hosts erase the directory.
pub fn volumes_dir(uid: &str) -> String {
    format!("members/{uid}")
}

/// Whether the `spec` of an application or a service class has members that neither have a `backup` script, nor are
/// `disposable`, nor serve a cache.
pub fn lacks_backup(spec: &serde_json::Value) -> bool {
    let members = &spec["members"];
    !members.is_null()
        && members["scripts"]["backup"][0].is_null()
        && members["disposable"] != true
        && spec["cache"].is_null()
}

/// Runs an application's command as one member in each data center. The members replicate by themselves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberSetSpec {
    /// The size of each member's local volume in MiB. It cannot be lowered.
    pub volume_mib: u32,
    /// The TCP ports on which each member listens, by name.
    pub ports: BTreeMap<String, MemberPort>,
    /// The commands through which the platform observes and manages a member.
    pub scripts: MemberScripts,
    /// Whether applications connect only to the member that reports itself as the writer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single_writer: bool,
    /// Whether one member can serve alone after two operators have accepted the loss of the others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_recover: bool,
    /// Whether the members' data needs no backup. Outside the dev/test zone, members need this or a `backup` script.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disposable: bool,
    /// The variables of each application that uses the members. `$(HOST)`, `$(USER)`, `$(PASSWORD)` and `$(NAME)` are
    /// replaced in the values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bindings: BTreeMap<String, String>,
}

/// A TCP port of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberPort {
    /// The port number on the member's address.
    pub port: u16,
    /// Whether only the other members may connect, as for replication.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub peers_only: bool,
    /// Whether the platform serves a durable cache at this port, instead of the members' own server. Only for a service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serves_cache: bool,
    /// The port, from 10500 to 10999, on which gateways accept plain TCP connections for this port. Gateways do not
    /// authenticate the clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub published: Option<u16>,
    /// The MiB per second that each gateway relays through the published port, in both directions together; 100 by
    /// default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mib_per_s: Option<u32>,
    /// Seconds without data after which a gateway resets a connection to the published port; one day by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_timeout_s: Option<u32>,
}

/// A port of the gateways that leads to a port of the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PublishedPort {
    /// The port on which gateways listen.
    pub gateway: u16,
    /// The port number on the member's address.
    pub member: u16,
    /// The MiB per second that each gateway relays through the published port, in both directions together; 100 by
    /// default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mib_per_s: Option<u32>,
    /// Seconds without data after which a gateway resets a connection to the published port; one day by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_timeout_s: Option<u32>,
}

impl PublishedPort {
    /// The default of `mib_per_s`, which is most of a gigabit link.
    pub const MIB_PER_S: u32 = 100;
    /// The default of `idle_timeout_s`. It exceeds the longest keep-alive interval of MQTT, 65,535 seconds.
    pub const IDLE_TIMEOUT_S: u32 = 86_400;
}

impl MemberSetSpec {
    /// The port at which the members serve their application's durable cache. Such members have no data of their own.
    pub fn cache_port(&self) -> Option<u16> {
        let mut ports = self.ports.values();
        ports.find(|port| port.serves_cache).map(|port| port.port)
    }

    /// Whether the platform can back the data up, through the scripts or as a durable cache.
    pub fn has_backups(&self) -> bool {
        !self.scripts.backup.is_empty() || self.cache_port().is_some()
    }

    /// The port that gateways publish. Validation allows at most one such port.
    pub fn published_port(&self) -> Option<PublishedPort> {
        let mut open_ports = self.ports.values().filter(|port| !port.peers_only);

        open_ports.find_map(|port| {
            Some(PublishedPort {
                gateway: port.published?,
                member: port.port,
                mib_per_s: port.mib_per_s,
                idle_timeout_s: port.idle_timeout_s,
            })
        })
    }
}

/// The scripts of a member, each a program with its arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MemberScripts {
    /// Prints the member's health as JSON.
    pub status: Vec<String>,
    /// Creates the accounts of applications, and applies the parameters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub configure: Vec<String>,
    /// Prints metrics in the Prometheus text format.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub metrics: Vec<String>,
    /// Writes a consistent backup to standard output.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backup: Vec<String>,
    /// Restores the backup on standard input into a scratch copy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub verify: Vec<String>,
    /// Replaces the data by the backup on standard input.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restore: Vec<String>,
    /// Turns the backup on standard input into the backup of a later time, which a line before that backup has in Unix seconds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rewind: Vec<String>,
    /// Loads the user's dump on standard input, and compares the result with the dump.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub import: Vec<String>,
    /// Writes a dump for a user to standard output.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub export: Vec<String>,
    /// Creates an account that lasts until standard input ends, and prints it as JSON. Its last argument is `read` or `write`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub session: Vec<String>,
}

/// A script that an agent runs for an operation, and that reads or writes a stream of data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "`MemberScripts` describes them")]
pub enum DataScript {
    Backup,
    Verify,
    Restore,
    Rewind,
    Import,
}

impl MemberScripts {
    /// The command of `script`; empty if the members have no such script.
    pub fn command(&self, script: DataScript) -> &[String] {
        match script {
            DataScript::Backup => &self.backup,
            DataScript::Verify => &self.verify,
            DataScript::Restore => &self.restore,
            DataScript::Rewind => &self.rewind,
            DataScript::Import => &self.import,
        }
    }
}

/// Where the members of a clustered application run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct MemberRoutes {
    /// The application's UID, which the members' certificates must name.
    pub uid: String,
    /// The third byte of the members' addresses, which is unique within the environment.
    pub subnet: u8,
    /// The members, by index.
    pub members: Vec<MemberPlacement>,
}

/// The place of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberPlacement {
    /// The member's data center, which never changes.
    pub dc: DcId,
    /// The host with the member's volume. Only a replacement of the member changes the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostId>,
    /// The address at which the member's sidecar accepts connections under mutual TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub address: Option<SocketAddr>,
    /// The number of the member's volume, which increases with each replacement. Peers and callers refuse a process
    /// that still runs on an earlier volume.
    pub volume: u32,
}

impl MemberRoutes {
    fn address(&self, last_byte: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, 64, self.subnet, last_byte)
    }

    /// The stable address of the member with this index, within sandboxes.
    pub fn member_address(&self, index: usize) -> Ipv4Addr {
        self.address(u8::try_from(index + 1).unwrap_or(u8::MAX))
    }

    /// The address that leads to the writer, or else to the nearest ready member.
    pub fn service_address(&self) -> Ipv4Addr {
        self.address(100)
    }

    /// The address from which a member sees the connections of applications arrive.
    pub fn caller_address(&self) -> Ipv4Addr {
        self.address(200)
    }

    /// The address from which a member sees the connections to its published port arrive. This address differs from
    /// [`Self::caller_address`], because the platform has not authenticated those clients.
    pub fn gateway_address(&self) -> Ipv4Addr {
        self.address(201)
    }

    /// The name and the stable address of each member of the application `name`, by index.
    pub fn hosts(&self, name: &str) -> Vec<(String, IpAddr)> {
        (0..self.members.len())
            .map(|index| (format!("{name}-{index}"), self.member_address(index).into()))
            .collect()
    }

    /// The index of the member on `host`.
    pub fn index_on(&self, host: &HostId) -> Option<usize> {
        self.members
            .iter()
            .position(|member| member.host.as_ref() == Some(host))
    }
}

/// The stored state of a clustered application's members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct MemberSetStatus {
    /// Where the members run.
    pub routes: MemberRoutes,
    /// Whether all members have been ready once. From then on, an empty member must not create a new cluster.
    pub is_initialized: bool,
    /// The last loss that operators have accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<MemberRecovery>,
    /// The UID of each application that uses the members, by its name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub callers: BTreeMap<String, String>,
    /// Whether the members keep applications out, because a restore is about to replace the data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_closed: bool,
    /// The generation of the deleted application whose members have their final backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub final_backup_generation: Option<u64>,
}

/// The backups of an application's own members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct MemberBackups {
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

/// The decision of two operators that one member continues alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberRecovery {
    /// Increases with each recovery, so that the survivor forces a new cluster once for each decision.
    pub number: u32,
    /// The index of the member that continues.
    pub survivor: usize,
}

impl MemberSetStatus {
    /// Returns a member's `health`, which is locked while the members are closed.
    pub fn restrict(&self, mut health: MemberHealth) -> MemberHealth {
        health.locked |= self.is_closed;
        health
    }
}

/// What an application needs to reach a clustered application that it uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ServiceBinding {
    /// Where the members run.
    pub routes: MemberRoutes,
    /// The ports that are open to applications.
    pub ports: BTreeSet<u16>,
    /// The templates of the application's variables, by name.
    pub variables: BTreeMap<String, String>,
    /// Whether the members have created the application's account, so that its instances may start.
    pub has_account: bool,
}

/// The variables through which the application named `user` reaches the clustered applications in `bindings`.
///
/// Each variable also exists with the prefix `SERVICE_NAME_`. If two services define the same variable, the service
/// that is first by name provides the variable without a prefix.
pub fn binding_variables(
    user: &str,
    bindings: &BTreeMap<String, ServiceBinding>,
    secrets: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for (name, binding) in bindings.iter().rev() {
        let prefix = format!("SERVICE_{}", name.to_uppercase().replace('-', "_"));
        let host = binding.routes.service_address().to_string();
        let password = secrets.get(&password_secret(&binding.routes.uid));

        for (variable, template) in &binding.variables {
            let value = template
                .replace("$(HOST)", &host)
                .replace("$(USER)", user)
                .replace("$(NAME)", name)
                .replace("$(PASSWORD)", password.map_or("", String::as_str));
            variables.insert(format!("{prefix}_{variable}"), value.clone());
            variables.insert(variable.clone(), value);
        }
        variables.insert(format!("{prefix}_HOST"), host);
    }

    variables
}

/// What a member's `status` script has observed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "scripts print them as JSON")]
pub struct MemberHealth {
    /// Whether a client's write through this member can commit.
    pub ready: bool,
    /// Whether the member has caught up, so that another member may be stopped.
    pub synced: bool,
    /// Whether the member is the only one that accepts applications.
    pub writer: bool,
    /// Whether applications must stay out although the member can commit, as after an interrupted restore.
    pub locked: bool,
    /// Whether the member's volume has data from which the member could continue alone.
    pub has_data: bool,
    /// Why the member is not ready or not synced.
    pub reason: String,
    /// The member's position in the engine's log.
    pub position: String,
}

impl MemberHealth {
    /// The health of a member that is not ready for this reason.
    pub fn unready(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            ..Self::default()
        }
    }

    /// Whether the member may serve applications, given whether its application has a single writer.
    pub fn serves(&self, single_writer: bool) -> bool {
        self.ready && !self.locked && (self.writer || !single_writer)
    }
}

/// What a member's sidecar tells its agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct MemberReport {
    /// The number of the volume on which the member runs.
    pub volume: u32,
    /// The number of the last recovery of which the member knew when it started; 0 if there was none.
    pub recovery: u32,
    /// What the member's `status` script has observed.
    pub health: MemberHealth,
    /// The outcome of the `configure` script, if this member has the duty to run the script.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub configuration: Option<MemberConfiguration>,
}

/// The outcome of a member's `configure` script.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum MemberConfiguration {
    /// The script has applied the accounts and parameters with this digest.
    Applied(String),
    /// The script has failed with this message.
    Failed(String),
}

impl MemberConfiguration {
    /// The outcome that proves that these callers have accounts, and that these parameters are in force.
    pub fn applied(
        callers: &BTreeMap<String, String>,
        parameters: &BTreeMap<String, String>,
    ) -> Self {
        use sha2::{Digest as _, Sha256};

        let digest = Sha256::digest(serde_json::json!([callers, parameters]).to_string());
        let prefix = digest.first_chunk().copied().unwrap_or_default();
        Self::Applied(format!("{:032x}", u128::from_be_bytes(prefix)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_services_of_one_class_keep_their_own_variables() {
        let binding = |uid: &str, subnet| ServiceBinding {
            routes: MemberRoutes {
                uid: uid.to_owned(),
                subnet,
                members: Vec::new(),
            },
            variables: [("URL".into(), "$(USER):$(PASSWORD)@$(HOST)/$(NAME)".into())].into(),
            ..ServiceBinding::default()
        };
        let bindings = [
            ("old-orders".to_owned(), binding("a", 1)),
            ("stock".to_owned(), binding("b", 2)),
        ];
        let secrets = [("a", "1f"), ("b", "2e")]
            .map(|(uid, password)| (password_secret(uid), password.to_owned()));

        let variables = binding_variables("shop", &bindings.into(), &secrets.into());

        assert_eq!(variables["URL"], "shop:1f@127.64.1.100/old-orders");
        assert_eq!(variables["SERVICE_OLD_ORDERS_URL"], variables["URL"]);
        assert_eq!(variables["SERVICE_STOCK_URL"], "shop:2e@127.64.2.100/stock");
        assert_eq!(variables["SERVICE_STOCK_HOST"], "127.64.2.100");
    }
}
