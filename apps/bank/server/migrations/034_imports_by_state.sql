-- dujiang: no-transaction
-- Serves the views preloaded_imports and fenced_imports. The server disables sequential scans, and the planner adds a huge
-- cost for each scan that it cannot avoid. To pay that cost only once, the planner would read all accounts for a single loan.
CREATE INDEX CONCURRENTLY IF NOT EXISTS imports_by_state ON imports (state, is_unloaded, import_id);
