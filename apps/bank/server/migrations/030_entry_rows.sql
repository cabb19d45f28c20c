-- Renames the table `entries` to `entry_rows`. The previous release keeps working through a view with the old name,
-- which functions/entries.sql extends by the inline entries.

SET LOCAL lock_timeout = '500ms';

-- The planner must know that no posting has inline entries yet. Neither statement blocks a request.
ALTER INDEX postings_by_account ALTER COLUMN 3 SET STATISTICS 0;
DO $$
BEGIN
    -- Statistics that describe an empty table would mislead the first plans of a new unit.
    IF EXISTS (SELECT FROM postings) THEN
        ANALYZE postings;
    END IF;
END
$$;

UPDATE dujiang_transaction_counter SET relation = 'postings', column_name = 'first_entry';
UPDATE dujiang_loss_columns SET relation = 'entry_rows' WHERE relation = 'entries';
-- This column shows that a lost posting had inline entries, without disclosing a balance.
INSERT INTO dujiang_loss_columns (relation, column_name) VALUES ('postings', 'account_gl');

ALTER TABLE entries RENAME TO entry_rows;
CREATE VIEW entries AS SELECT * FROM entry_rows;

-- The conversion deletes the rows whose content it has moved into their postings.
CREATE OR REPLACE TRIGGER entries_append_only BEFORE UPDATE OR TRUNCATE ON entry_rows
    FOR EACH STATEMENT EXECUTE FUNCTION reject_change('post a correction');
CREATE TRIGGER entries_no_delete BEFORE DELETE ON entry_rows
    FOR EACH STATEMENT WHEN (current_setting('bank.is_converting', true) IS DISTINCT FROM 'on')
    EXECUTE FUNCTION reject_change('post a correction');
