//! Authorization actions. Every control API request maps to exactly one action.

use std::fmt;

/// Which requests of an action are recorded in the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditLevel {
    /// Not audited: high-frequency machine traffic and requests without a target.
    None,
    /// Only denied requests are audited. The action is read-only, or its handler writes its own audit entries.
    Denied,
    /// The change is recorded in the transaction that commits it.
    Change,
    /// The request is recorded before it is executed, because the action has effects outside the control store or
    /// exports the whole store.
    Start,
}

macro_rules! actions {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $level:ident;)*) => {
        /// The permission that a request to the control API requires, such as `resources.write`. Authorization policies
        /// and the audit log name these actions.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Action {
            $($(#[$doc])* $name,)*
        }

        impl Action {
            /// Every action that an authorization policy can name.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The name used in policies, API documents and the audit log.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Which requests with this action are recorded in the audit log, and when.
            pub fn audit_level(self) -> AuditLevel {
                match self { $(Self::$name => AuditLevel::$level,)* }
            }
        }
    };
}

actions! {
    /// Call a control server's liveness and readiness probes.
    HealthRead = "health.read", None;
    /// Read the list of resource kinds that the API offers (discovery), and the OpenAPI document.
    DiscoveryRead = "discovery.read", None;
    /// Query metrics and alerts.
    MetricsRead = "metrics.read", Denied;
    /// Search logs, which contain customer requests.
    LogsRead = "logs.read", Denied;
    /// Create or expire an alert silence.
    AlertsSilence = "alerts.silence", Start;
    /// Read the platform's status summary.
    StatusRead = "status.read", Denied;
    /// Read the routing table, which tells gateways where to send requests.
    RoutingRead = "routing.read", Denied;
    /// Get, list or watch resources of any kind; policies decide by the kind's access class.
    ResourcesRead = "resources.read", Denied;
    /// Create a resource or change its spec.
    ResourcesWrite = "resources.write", Change;
    /// Delete a resource.
    ResourcesDelete = "resources.delete", Change;
    /// Request an operation, which is one run of a workflow.
    OperationsCreate = "operations.create", Change;
    /// Approve another user's operation.
    OperationsApprove = "operations.approve", Change;
    /// Reject another user's operation. Requesters can always withdraw their own.
    OperationsReject = "operations.reject", Change;
    /// Reset a unit's flap counter, which counts recent failovers, so that the unit may fail over automatically again.
    UnitsAllowFailover = "units.allow-failover", Change;
    /// Replace a standby by a copy of the primary.
    UnitsRebuild = "units.rebuild", Change;
    /// Read the reports that an application declares.
    ReportsRead = "reports.read", Denied;
    /// List the versions, sizes, backups, copies and lost transactions of databases.
    DatabasesList = "databases.list", Denied;
    /// Obtain read-only database credentials, or read sessions and loss manifests.
    DatabasesRead = "databases.read", Start;
    /// Back up, restore, configure or upgrade a database, migrate data into it, or cancel a session.
    DatabasesMaintain = "databases.maintain", Change;
    /// Import, export or restore the data of an application.
    DatabasesTransfer = "databases.transfer", Change;
    /// Obtain the credentials of an application in dev/test, to run it locally.
    ApplicationsRun = "applications.run", Start;
    /// Run a command with an application's bindings, and read its output.
    ApplicationsExec = "applications.exec", Change;
    /// Restart an application's instances.
    ApplicationsRestart = "applications.restart", Change;
    /// Back up an application's volume.
    ApplicationsBackup = "applications.backup", Change;
    /// Run a pipeline, or upload a release.
    ReleasesCreate = "releases.create", Change;
    /// Promote a release, control its rollout, or roll it back.
    ReleasesPromote = "releases.promote", Change;
    /// Promote a release without approval, and despite a freeze window.
    ReleasesEmergency = "releases.emergency", Change;
    /// Notify a pipeline of a push. The request's signature authenticates it.
    WebhooksReceive = "webhooks.receive", None;
    /// Drain traffic from a data center, or send traffic to the data center again.
    DataCentersDrain = "datacenters.drain", Change;
    /// Cordon, uncordon or drain a host.
    HostsDrain = "hosts.drain", Change;
    /// Upgrade Dujiang, or roll back or finalize an upgrade.
    PlatformUpgrade = "platform.upgrade", Change;
    /// Run a command in a machine.
    MachinesExec = "machines.exec", Start;
    /// Restore a snapshot, or undelete a deleted resource.
    WorkloadsRestore = "workloads.restore", Change;
    /// Read costs and cost estimates.
    BillingRead = "billing.read", Denied;
    /// Read whether the platform is ready to fail over.
    ReadinessRead = "readiness.read", Denied;
    /// Run a preflight check of whether a failover would succeed, including a test promotion.
    PreflightChecksCreate = "preflight-checks.create", Start;
    /// Read evidence: the signed reports of operations and drills.
    EvidenceRead = "evidence.read", Denied;
    /// Submit the report of a drill, to be kept as evidence.
    EvidenceCreate = "evidence.create", Change;
    /// Back up the control store.
    StoreBackup = "store.backup", Start;
    /// Read the last results of the controllers, which name resources of all tenants.
    ControllersRead = "controllers.read", Denied;
    /// Run a host's diagnostic checks.
    HostsDiagnose = "hosts.diagnose", Denied;
    /// Compact the control store, which discards the history of its old revisions.
    StoreCompact = "store.compact", Start;
    /// Replace a host's etcd member.
    StoreRepair = "store.repair", Change;
    /// List the join tokens, with which new hosts join the platform.
    TokensRead = "tokens.read", Denied;
    /// Create or revoke a join token.
    TokensWrite = "tokens.write", Change;
    /// Exchange a join token for an agent certificate.
    HostsJoin = "hosts.join", Change;
    /// Obtain certificates and database passwords for a host's processes.
    CertificatesIssue = "certificates.issue", None;
    /// Obtain an agent's certificate with the host key.
    AgentsRenew = "agents.renew", None;
    /// Exchange the caller's operator certificate for a certificate from the current CA.
    OperatorsRenew = "operators.renew", Start;
    /// List the public parts of the root keys.
    KeysRead = "keys.read", Denied;
    /// Rotate root keys, or revoke a host key.
    KeysRotate = "keys.rotate", Change;
    /// Submit the status report of a host's agent, and renew the leases of the host's primaries.
    AgentsReport = "agents.report", None;
    /// Submit a gateway's report of its state to the control plane.
    GatewaysReport = "gateways.report", None;
    /// Copy a release from one control server to another.
    ArtifactsReplicate = "artifacts.replicate", None;
    /// Sign in.
    SessionsCreate = "sessions.create", Denied;
    /// Read the current session and its permissions.
    SessionsRead = "sessions.read", None;
    /// Sign out.
    SessionsDelete = "sessions.delete", Denied;
    /// Change one's own password.
    PasswordsChange = "passwords.change", Denied;
    /// Enroll one's own second factor.
    SecondFactorsChange = "second-factors.change", Denied;
    /// List API access tokens.
    AccessTokensRead = "access-tokens.read", Denied;
    /// Create or revoke an API access token.
    AccessTokensWrite = "access-tokens.write", Change;
    /// Issue an access token for any client of an application.
    AppTokensIssue = "app-tokens.issue", Start;
    /// List users and their roles.
    UsersRead = "users.read", Denied;
    /// Create, update, disable, reset or delete users.
    UsersWrite = "users.write", Change;
    /// List the user accounts that a tenant owns.
    MembersRead = "members.read", Denied;
    /// Add, update, disable, reset or remove a tenant's members.
    MembersWrite = "members.write", Change;
    /// Examine the security controls, and sign the findings as evidence.
    SecurityAssess = "security.assess", Change;
    /// Read the audit log.
    AuditRead = "audit.read", Denied;
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
