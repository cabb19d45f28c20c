//! The forms in which an application runs, and what follows from each form.
//!
//! The spec states the form with the fields `sdk`, `singleton` and `members`, which `ApplicationSpec::workload` reads.
//! Other code asks for the property that it needs, so a new form is a decision in this file alone.

use crate::application::member_set::MemberSetSpec;

/// The form of an application. Each form can run as processes on the hosts, or as Pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload<'a> {
    /// A Rust program that links the SDK.
    Sdk,
    /// Interchangeable instances of an ordinary program.
    Instances,
    /// An ordinary program whose web process runs once in the whole platform.
    Singleton,
    /// A clustered program, with one member in each data center.
    Members(&'a MemberSetSpec),
}

/// The code through which a program reaches its databases and the rest of the platform.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Connector {
    /// The SDK, inside the program.
    #[default]
    Sdk,
    /// A sidecar, which starts the program and serves its endpoints.
    Sidecar,
}

impl Workload<'_> {
    /// The code through which the program reaches the platform.
    pub fn connector(self) -> Connector {
        match self {
            Self::Sdk => Connector::Sdk,
            Self::Instances | Self::Singleton | Self::Members(_) => Connector::Sidecar,
        }
    }

    /// Whether the program itself holds its certificate, keys and database passwords, and connects to the replicas.
    pub fn holds_credentials(self) -> bool {
        self.connector() == Connector::Sdk
    }

    /// Whether the platform serves endpoints that any program can use, such as `DATABASE_URL` and Nacos. Commands,
    /// configuration documents and change feeds need these bindings.
    pub fn has_bindings(self) -> bool {
        self.connector() == Connector::Sidecar
    }

    /// Whether a release states the routes, so that the next release restores them.
    pub fn has_routes_in_release(self) -> bool {
        self.connector() == Connector::Sidecar
    }

    /// Whether the executable prints the migrations of its schema.
    pub fn ships_migrations(self) -> bool {
        self.connector() == Connector::Sdk
    }
}

impl Connector {
    /// Whether the platform owns the outbox in each database. The SDK's outbox is one of the application's migrations.
    pub fn has_platform_outbox(self) -> bool {
        self == Self::Sidecar
    }

    /// Whether a move lets open transactions finish, and holds later statements for the new primary.
    pub fn holds_statements(self) -> bool {
        self == Self::Sidecar
    }

    /// Whether the application's role can read from standbys.
    pub fn reads_standbys(self) -> bool {
        self == Self::Sidecar
    }

    /// Whether one pool owns the sessions, so that it can open them before a move. A sidecar's sessions belong to its clients.
    pub fn owns_sessions(self) -> bool {
        self == Self::Sdk
    }
}
