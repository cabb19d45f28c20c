-- Begins a WITH clause. `transactions` describes the open and the prepared transactions of all databases on a server.
WITH transactions (pid, xid, database, started_at, description) AS (
    SELECT pid, backend_xid, datname, xact_start,
        format('the transaction of process %s (user %I, database %I, open since %s; end it, or call pg_terminate_backend)',
            pid, usename, datname, date_trunc('second', xact_start))
    FROM pg_stat_activity WHERE xact_start IS NOT NULL AND usename IS NOT NULL AND datname IS NOT NULL AND pid <> pg_backend_pid()
    UNION ALL SELECT NULL, transaction, database, prepared,
        format('the prepared transaction %L (database %I; finish it with COMMIT PREPARED or ROLLBACK PREPARED)', gid, database)
    FROM pg_prepared_xacts
)
