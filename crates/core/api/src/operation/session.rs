//! Sessions: operations whose requester is connected to a sandbox, for a terminal, a port, a dump or an export.
//!
//! ```text
//! the CLI ─► a control server ─► the host's agent ─► the sidecar ─► a command, or a port
//! ```
//!
//! A session ends with its first connection, which carries the streams of the session's command, if there is one. Each
//! further connection leads to the session's port.

use std::path::{Path, PathBuf};

use dujiang_types::{AppId, HostId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::application::ApplicationSpec;
use crate::application::instances::InstanceTemplate;
use crate::operation::Target;
use crate::{Kind as _, params};

/// The value of the header `Upgrade` in a request for a connection of a session.
pub const PROTOCOL: &str = "dujiang-session";
/// The event with which a session's operation invites its requester to connect.
pub const READY_EVENT: &str = "ready";

params! {
    /// Connects the requester to a command, a port or a JVM in a sandbox of an application.
    OpenSession = "session", |params| Target::new(ApplicationSpec::PLURAL, params.application.as_str()), {
        /// The name of the application.
        pub application: AppId,
        /// What the requester is connected to.
        pub purpose: SessionPurpose,
        /// The running instance. If absent, a command gets a new sandbox, and any other purpose gets any instance.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub instance: Option<InstanceChoice>,
        /// Seconds after which the session ends; one hour by default.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub timeout_s: Option<u32>,
    }
}

/// What a connection to a sandbox leads to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum SessionPurpose {
    /// A new process, with the variables and the user of the application's program.
    Process {
        /// The program and its arguments. They are recorded in the audit log, but the input is not.
        command: Vec<String>,
        /// Whether the process gets a terminal instead of pipes.
        #[serde(default)]
        terminal: bool,
    },
    /// A TCP port in the sandbox. Only in the dev/test zone.
    Port(u16),
    /// A dump that the instance's JVM writes now.
    Dump(JvmDump),
    /// The dump that a host saved when a JVM ran out of memory.
    SavedDump(JvmDump),
}

/// A kind of dump of a JVM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JvmDump {
    /// The stack of each thread, as text.
    Threads,
    /// The objects in the heap, in the format HPROF.
    Heap,
}

impl JvmDump {
    /// The name of the kind.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Threads => "threads",
            Self::Heap => "heap",
        }
    }

    /// The file in which a host keeps the last such dump, given the application's directory.
    pub fn saved_in(self, application_dir: &Path) -> PathBuf {
        application_dir.join("dumps").join(self.as_str())
    }
}

/// Narrows the choice of a running instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct InstanceChoice {
    /// The instance's host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<HostId>,
    /// The instance's number on its host, as in the logs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<u16>,
}

/// What the requester of a session may do in a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ServiceAccess {
    /// Read all data with a client.
    Read,
    /// Read and change all data with a client.
    Write,
    /// Download all data.
    Export,
}

/// The account that the script `session` prints.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct SessionAccount {
    /// The account's name.
    pub user: String,
    /// The account's password.
    pub password: String,
}

/// The task with which a host serves a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRequest {
    /// The application whose sandbox the session enters.
    pub application: AppId,
    /// The application's UID, which keeps the session out of a later application with the same name.
    pub application_uid: String,
    /// The sandbox.
    pub place: SessionPlace,
    /// What the first connection leads to; `None` if that connection only keeps the session open.
    pub first: Option<SessionPurpose>,
    /// The port to which further connections lead.
    pub port: Option<u16>,
    /// Seconds after which the session ends.
    pub timeout_s: u32,
}

/// The sandbox of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SessionPlace {
    /// The running instance with this name in its host's reports.
    Instance(String),
    /// A new sandbox from this template, which has no command.
    New(Box<InstanceTemplate>),
}
