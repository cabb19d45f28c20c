//! Adapts restored data to the unit beside which it was restored, before any server accepts a connection to that data.
//!
//! The backup may come from another unit or application, and still has the passwords and the fence from the time at
//! which it was taken.

use std::path::Path;

use dujiang_database::lineage::BackupSource;
use dujiang_types::ids::multirange;

use crate::configuration::settings::ROLE_DBA;
use crate::error::PostgresError;
use crate::feed::lineage as feeds;
use crate::logical::stream::NAME as TRANSFER;
use crate::replica::Replica;
use crate::sql::{identifier, literal};

/// SQL that starts each session on restored data. It fixes the search path, because the application owns the schema
/// `public`, and keeps failed statements out of the log, because they may contain a password.
const SESSION: &str = "SET search_path = pg_catalog; SET log_min_error_statement = panic;\n\n";

/// SQL condition: an online import has replaced the schema, and has not cut over.
const IS_IMPORTING: &str = "EXISTS (SELECT FROM dujiang.slots, dujiang.markers AS started WHERE isempty(admitted)
    AND token ~ '^dujiang_' AND NOT EXISTS (SELECT FROM dujiang.markers WHERE token = 'cutover ' || started.token))";

/// SQL that fails unless the restored database was serving `slots`, a quoted multirange, at the restored time.
///
/// The lineage cannot prove this: its times come from the control plane's clock, and the repository may have missed its
/// last change. So the data itself must show it. A sealed publisher may already have handed its slots over, and a
/// target that owns no slots has not taken over yet.
fn check_sql(slots: &str) -> String {
    format!(
        "DO $$ BEGIN
            IF EXISTS (SELECT FROM pg_subscription WHERE subenabled) OR {IS_IMPORTING}
                OR EXISTS (SELECT FROM dujiang.slots WHERE isempty(admitted)
                    AND (isempty(owned) OR EXISTS (SELECT FROM pg_publication WHERE pubname = '{TRANSFER}')))
                OR EXISTS (SELECT FROM dujiang.slots WHERE released && {slots}::int4multirange) THEN
                RAISE EXCEPTION 'another database served some of the slots % at that time', {slots}
                    USING HINT = 'Choose a time before or after the split, upgrade or import.';
            END IF;
         END $$;"
    )
}

/// Gives the stopped data directory `data` the replica's database name, role names and passwords, and resets its slot
/// fence so that any unit record supersedes that fence. Fails if the data was not serving the source's slots.
pub(super) async fn adopt_restored(
    replica: &Replica,
    data: &Path,
    source: &BackupSource,
) -> Result<(), PostgresError> {
    let application = replica.settings.application.as_str();
    if source.application.as_str() != application {
        let old = identifier(source.application.as_str());
        let new = identifier(application);
        let rename = format!(
            "{SESSION}ALTER DATABASE {old} RENAME TO {new}; ALTER ROLE {old} RENAME TO {new};
             ALTER ROLE {ROLE_DBA} SET role = {new};\n\n"
        );
        replica.single_user(data, "postgres", rename).await?;
    }

    let mut statements = vec![SESSION.to_owned(), feeds::REMOVE_ALL.to_owned()];
    if !source.slots.is_empty() {
        // A database that has never taken part in a transfer has no row.
        let slots = literal(&multirange(&source.slots));
        statements.push(check_sql(&slots));
        statements.push(format!(
            "INSERT INTO dujiang.slots AS fence (generation, admitted, owned) VALUES (0, {slots}, {slots})
             ON CONFLICT (only_row) DO UPDATE SET owned = fence.owned + excluded.owned;"
        ));
    }
    statements.push(format!(
        "UPDATE dujiang.slots SET generation = 0, import = NULL, admitted = owned;
         UPDATE pg_subscription SET subenabled = false; {}\n\n",
        // A promotion that was pending at that time is still to be reconciled.
        replica.all_roles_sql(replica.due_secret_version()) + &replica.login_sql()
    ));

    replica
        .single_user(data, application, statements.concat())
        .await
}
