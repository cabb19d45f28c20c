//! The replication slot that keeps a primary's WAL until the WAL is archived.

use dujiang_types::Lsn;

use crate::error::PostgresError;
use crate::replica::Replica;
use crate::replication::primary::CHECKPOINT_TIMEOUT;
use crate::sql::Session;
use crate::wal::SEGMENT_BYTES;

/// The name of the replication slot that retains WAL until it is archived. No standby's slot has this name, because
/// host names start with a letter.
const SLOT: &str = "_archive";

/// Drops the replication slot that retains WAL for the archive, if the slot exists. A primary without a backup
/// repository calls this function, so that WAL does not accumulate.
pub async fn drop_archive_slot(replica: &Replica) -> Result<(), PostgresError> {
    let sql = format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{SLOT}'"
    );
    replica
        .new_session()
        .await?
        .rows("drop the archive's slot", &sql)
        .await
        .map(drop)
}

/// Advances the archive's replication slot to the start of `segment`, which releases the earlier WAL. Creates the slot
/// if it is missing or was invalidated.
pub(super) async fn advance_slot(session: &Session, segment: u64) -> Result<(), PostgresError> {
    let to = Lsn(segment * SEGMENT_BYTES);
    let slot = format!("FROM pg_replication_slots WHERE slot_name = '{SLOT}'");
    let sql = format!(
        "SELECT pg_drop_replication_slot(slot_name) {slot} AND wal_status = 'lost';
         SELECT pg_create_physical_replication_slot('{SLOT}', true) WHERE NOT EXISTS (SELECT {slot});
         SELECT pg_replication_slot_advance(slot_name, '{to}') {slot} AND restart_lsn < '{to}'"
    );

    session
        .rows_within(CHECKPOINT_TIMEOUT, "advance the archive's slot", &sql)
        .await
        .map(drop)
}
