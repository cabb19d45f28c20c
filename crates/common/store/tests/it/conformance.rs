//! Runs the conformance suite against redb and a real etcd.

use crate::suite::{self, Fixture};

macro_rules! conformance {
    ($($part:ident: $($(#[$attribute:meta])* $check:ident),+;)+) => {
        mod redb_store {
            use super::*;
            $($(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                $(#[$attribute])*
                async fn $check() {
                    suite::$part::$check(Fixture::redb().await).await;
                }
            )+)+
        }
        mod etcd_store {
            use super::*;
            $($(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                $(#[$attribute])*
                async fn $check() {
                    suite::$part::$check(Fixture::etcd().await).await;
                }
            )+)+
        }
    };
}

conformance! {
    values:
        tracks_entry_revisions,
        no_op_keeps_revision,
        rejects_requests_over_limits,
        accepts_requests_at_limits,
        lists_prefix_in_order,
        listing_is_snapshot;
    transactions:
        transactions_are_atomic,
        conflict_names_first_failed_check,
        reports_conflict_on_large_values,
        raise_is_monotonic,
        concurrent_increments_lose_nothing;
    watches:
        watch_is_ordered_and_complete,
        watch_resumes_exactly,
        batches_events_by_revision,
        never_splits_revision,
        rejects_compacted_revision,
        rejects_future_revision,
        slow_reader_gets_retained_history,
        slow_reader_gets_compaction_error;
    leases:
        expiry_deletes_keys,
        #[ignore = "extended: waits for timeouts"]
        keep_alive_extends_lease,
        revoke_deletes_keys,
        last_write_sets_lease,
        rejects_unknown_lease;
    restarts:
        data_survives_reopening,
        leases_survive_reopening,
        writes_survive_crash;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "subprocess: the redb crash test runs and kills it"]
async fn crash_writer() {
    let path = std::env::var_os(suite::restarts::CHILD_FILE).unwrap();
    suite::restarts::write_until_killed(path.as_ref()).await;
}
