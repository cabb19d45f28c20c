//! Parameters, commands and results of imports and exports.

use dujiang_api::params;
use dujiang_api::unit::import::{DatabaseImportSource, ExternalDatabase};
use dujiang_types::{OperationId, Secret, UnitId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::operation::target;

params! {
    /// Copies a database from a running PostgreSQL server into a unit, compares the two, and cuts over. Until the import is
    /// finalized, the source follows the unit.
    ImportDatabase = "import-database", |params| target(&params.database), {
        /// The unit into which the external database is imported.
        pub database: UnitId,
        /// The external database with its encrypted password, as `POST /v1/units/{name}/import-source` returns it.
        pub server: DatabaseImportSource,
        /// Whether to drop the existing content of the unit's database before the import.
        #[serde(default)]
        pub replace: bool,
        /// Whether the application works as the owner of its tables. Row security and column privileges then do not restrict its own role.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub as_owner: bool,
    }
    /// Closes an imported unit, and reopens its source with all commits since the cutover.
    RollBackImport = "roll-back-import", |params| target(&params.database), {
        /// The unit whose online import is rolled back.
        pub database: UnitId,
    }
    /// Removes what an import has created on its source. After a rollback, it also reopens the unit with its earlier data.
    FinalizeImport = "finalize-import", |params| target(&params.database), {
        /// The unit whose online import is finalized.
        pub database: UnitId,
        /// Finalizes the import without connecting to the source, for a source that no longer exists.
        #[serde(default)]
        pub without_source: bool,
    }
    /// Loads a plain dump in one transaction. The requester uploads it while the operation runs, as `dujiang db import` does.
    ImportDump = "import-dump", |params| target(&params.database), {
        /// The unit into whose database the dump is loaded.
        pub database: UnitId,
        /// The dump's SHA-256 in hexadecimal, which binds an approval to its content.
        pub sha256: String,
        /// Whether to drop the existing content of the unit's database before the dump is loaded.
        #[serde(default)]
        pub replace: bool,
        /// Whether the application works as the owner of its tables. Row security and column privileges then do not restrict its own role.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub as_owner: bool,
        /// Whether the unit's locale is accepted for the dump's text, although the dump states another locale or none.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub accept_locale: bool,
        /// The extensions that the dump creates. The import is refused before the upload if the unit cannot create one of them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub extensions: Vec<String>,
    }
    /// Dumps a unit's database. The requester downloads it while the operation runs, as `dujiang db export` does.
    ExportDatabase = "export-database", |params| target(&params.database), {
        /// The unit whose database is dumped.
        pub database: UnitId,
    }
}

/// A request to encrypt the password of an external database for an online import, as the body of `POST
/// /v1/units/{name}/import-source`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportSourceRequest {
    /// The address, name, user and TLS settings of the external database that is to be imported.
    pub database: ExternalDatabase,
    /// The password of the external database's user.
    pub password: Secret,
}

/// The steps of an online import. The unit's primary runs them, with the source in the unit's record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "name", rename_all = "kebab-case")]
pub enum ImportCommand {
    /// Publishes the source, and copies its schema and rows. Returns warnings.
    Copy {
        /// Whether to drop the existing content of the unit's database before the copy.
        replace: bool,
    },
    /// Compares the schema and all rows, and gathers statistics. Returns the row count.
    Compare,
    /// Publishes the unit for the reverse replication, and catches up with the source.
    PrepareReverse,
    /// Seals the source, and applies its last commits and sequences.
    TakeOver {
        /// Whether the tables' row security stays as on the source, and so does not restrict their owner.
        #[serde(default)]
        as_owner: bool,
    },
    /// Checks that the source can take the data back.
    PrepareRollback,
    /// For the rollback of an import: brings the external source database up to date with the closed unit, so that the
    /// source can serve again. Returns the row count.
    HandBack,
    /// Removes the import's objects from the source, and unseals it unless the unit serves.
    Release,
    /// Gives the closed unit the data that it had before the import.
    Discard,
}

/// A task that moves a dump between a unit's primary and the requester of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DumpTask {
    /// The unit whose primary loads or writes the dump.
    pub unit: UnitId,
    /// The operation, by which a repeated import recognizes its own commit.
    pub operation: OperationId,
    /// The dump to load. Without one, the task exports.
    pub import: Option<ImportDump>,
}

/// The result of a [`DumpTask`] and of its operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DumpReport {
    /// The dump's SHA-256 in hexadecimal.
    pub sha256: String,
    /// Warnings about the objects or settings that the dump did not carry over.
    pub warnings: Vec<String>,
}
