//! What can be asked of a platform. Every call of the control API is exactly one of these.

use std::fmt;

/// What of an action is written into the audit chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trace {
    /// Nothing: machines ask it several times a second, or it is about nothing.
    Nothing,
    /// That it was refused. It changes nothing, or its handler writes down itself what there is to say.
    Refusal,
    /// The change, in the same transaction as the change itself: neither is there without the other.
    Change,
    /// That it begins, before it does: it is no change of records, or it hands them all out.
    Beginning,
}

macro_rules! actions {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $trace:ident;)*) => {
        /// An action.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Action {
            $($(#[$doc])* $name,)*
        }

        impl Action {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Its name in policies, documents and the audit chain.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// What of it is written down.
            pub fn trace(self) -> Trace {
                match self { $(Self::$name => Trace::$trace,)* }
            }
        }
    };
}

actions! {
    /// Whether a server lives and is ready.
    HealthRead = "health.read", Nothing;
    /// What the API consists of.
    DescriptionRead = "description.read", Nothing;
    /// Figures, and the alerts that are judged by them.
    MetricsRead = "metrics.read", Refusal;
    /// Search the logs, which tell of customers' requests.
    LogsRead = "logs.read", Refusal;
    /// Have an alert tell nobody for a while, or tell again.
    AlertsSilence = "alerts.silence", Beginning;
    /// How the platform is.
    StatusRead = "status.read", Refusal;
    /// Where customers are led.
    RoutingRead = "routing.read", Refusal;
    /// Records of data centers, applications, units and operations.
    ResourcesRead = "resources.read", Refusal;
    /// Create such a record or change its intent.
    ResourcesWrite = "resources.write", Change;
    /// Delete one.
    ResourcesDelete = "resources.delete", Change;
    /// Ask for a move, or for what takes two.
    OperationsCreate = "operations.create", Change;
    /// Approve what somebody else has asked for.
    OperationsApprove = "operations.approve", Change;
    /// Refuse it. Who has asked for it may always withdraw it.
    OperationsRefuse = "operations.refuse", Change;
    /// Let a unit fail over again.
    UnitsAllowFailover = "units.allow-failover", Change;
    /// Replace a standby by a copy of the primary.
    UnitsRebuild = "units.rebuild", Change;
    /// How the books of a unit stand, and nothing of any customer.
    BooksRead = "books.read", Refusal;
    /// Lead customers away from a site, or back.
    SitesDrain = "sites.drain", Change;
    /// Whether takeovers would work.
    ReadinessRead = "readiness.read", Refusal;
    /// Have an agent try one on a copy.
    ReadinessExamine = "readiness.examine", Beginning;
    /// Signed reports of what happened.
    EvidenceRead = "evidence.read", Refusal;
    /// Hand in that of a drill.
    EvidenceCreate = "evidence.create", Change;
    /// Everything that is stored, for a backup.
    StoreBackup = "store.backup", Beginning;
    /// Make room in the store.
    StoreCompact = "store.compact", Beginning;
    /// Who has made tokens by which machines join.
    TokensRead = "tokens.read", Refusal;
    /// Make one, or make one useless.
    TokensWrite = "tokens.write", Change;
    /// Become a data center's agent by a token.
    MachinesJoin = "machines.join", Change;
    /// Have identities of a data center certified.
    IdentitiesCertify = "identities.certify", Nothing;
    /// Report as an agent, and have leases granted.
    AgentsReport = "agents.report", Nothing;
    /// Report as a gateway.
    GatewaysReport = "gateways.report", Nothing;
    /// Sign in.
    SessionsBegin = "sessions.begin", Refusal;
    /// Who one is, and what one may.
    SessionsRead = "sessions.read", Nothing;
    /// Sign out.
    SessionsEnd = "sessions.end", Refusal;
    /// Change one's own password.
    PasswordsChange = "passwords.change", Refusal;
    /// Set up a second factor of one's own.
    SecondFactorsChange = "second-factors.change", Refusal;
    /// Who has tokens by which programs ask.
    AccessTokensRead = "access-tokens.read", Refusal;
    /// Make one, or make one useless.
    AccessTokensWrite = "access-tokens.write", Change;
    /// Issue an access token for any client of an application.
    AppTokensIssue = "app-tokens.issue", Beginning;
    /// Who may sign in, and as what.
    UsersRead = "users.read", Refusal;
    /// Create, change, disable, reset or delete them.
    UsersWrite = "users.write", Change;
    /// Who did what.
    AuditRead = "audit.read", Refusal;
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
