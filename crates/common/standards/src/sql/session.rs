//! Follows a migration's session from statement to statement: its transactions, locks, lock timeout and new objects.

use std::collections::BTreeSet;

use serde::Serialize;
use squawk_syntax::SyntaxNode;

use super::statement::Statement;
use super::syntax::{ObjectName, text};

/// The longest `lock_timeout` that counts as effective, in milliseconds. A longer wait for a lock is an outage too.
const LOCK_TIMEOUT_MS_MAX: f64 = 60_000.0;

/// The circumstances in which a statement runs; see `docs/applications/standards.md`.
#[derive(Serialize)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts for rules")]
pub(super) struct Context {
    is_new_table: bool,
    in_transaction: bool,
    has_lock_timeout: bool,
    blocks_writes: bool,
    is_table_locked: bool,
}

#[derive(Default)]
pub(super) struct Session {
    in_transaction: bool,
    has_lock_timeout: bool,
    /// Whether `SET LOCAL` has set an effective lock timeout in the current transaction, or `None` if `SET LOCAL` has
    /// not changed the timeout.
    has_local_lock_timeout: Option<bool>,
    /// The objects that this migration has certainly created, and that no running release can therefore be using.
    created: BTreeSet<ObjectName>,
    /// The existing tables on which the current transaction holds a lock that blocks writes.
    locked: BTreeSet<ObjectName>,
}

impl Session {
    pub(super) fn new(in_transaction: bool) -> Self {
        Self {
            in_transaction,
            ..Self::default()
        }
    }

    /// Advances the simulated database session by the next statement of a migration. Returns the circumstances in which
    /// that statement runs, such as whether it is in a transaction, has a lock timeout, or blocks writes to an existing
    /// table.
    pub(super) fn run(&mut self, statement: &Statement, node: &SyntaxNode) -> Context {
        let is_new_table = self.changes_only_new_objects(statement);
        self.track_objects(statement, is_new_table);

        let locks_targets = !is_new_table && statement.locks_targets();
        let mut locks: Vec<&ObjectName> = statement
            .referenced
            .iter()
            .filter(|name| !self.created.contains(*name) && !statement.defined.contains(*name))
            .collect();
        if locks_targets {
            locks.extend(&statement.targets);
        }

        let context = Context {
            is_new_table,
            in_transaction: self.in_transaction,
            has_lock_timeout: self.has_local_lock_timeout.unwrap_or(self.has_lock_timeout),
            blocks_writes: locks_targets || !locks.is_empty(),
            is_table_locked: statement
                .targets
                .iter()
                .any(|name| self.locked.contains(name)),
        };

        self.locked
            .extend(locks.into_iter().flat_map(ObjectName::spellings));
        self.track_settings(statement, node);
        self.track_transaction(statement);
        context
    }

    fn changes_only_new_objects(&self, statement: &Statement) -> bool {
        // A routine's name may be overloaded, a new view may show existing rows, and CASCADE reaches whatever depends on a new object.
        let kind = statement.kind.as_str();
        let reaches_others = matches!(
            kind,
            "alter_function"
                | "alter_procedure"
                | "delete"
                | "drop_function"
                | "drop_procedure"
                | "merge"
        ) || statement.keywords.contains("cascade")
            && (kind == "truncate" || kind.starts_with("drop_"));
        let changed = if kind == "create_view" {
            &statement.defined
        } else {
            &statement.targets
        };

        !reaches_others
            && !changed.is_empty()
            && changed.iter().all(|name| self.created.contains(name))
    }

    fn track_objects(&mut self, statement: &Statement, is_new_table: bool) {
        let has = |clause: &str| statement.clauses.contains(clause);
        let frees_name =
            statement.kind.starts_with("drop_") && !has("on_relation") && !has("on_table")
                || statement
                    .clauses
                    .iter()
                    .any(|clause| clause.ends_with("rename_to"))
                || has("set_schema");
        if frees_name || has("attach_partition") && !is_new_table {
            for name in statement.targets.iter().flat_map(ObjectName::spellings) {
                self.created.remove(&name);
            }
        }

        if has("if_not_exists") || has("or_replace") {
            return;
        }
        for name in &statement.defined {
            if has("temp") {
                self.created.insert(name.clone());
            } else {
                self.created.extend(name.spellings());
            }
        }
    }

    fn track_settings(&mut self, statement: &Statement, node: &SyntaxNode) {
        if !matches!(
            statement.kind.as_str(),
            "discard" | "reset" | "select" | "set"
        ) {
            return;
        }

        let sql = text(node);
        let words: Vec<&str> = sql.split(' ').collect();
        let resets_all = matches!(words[..], ["discard" | "reset", "all", ..]);
        match words[..] {
            ["set", "local", "lock_timeout", ..] => {
                self.has_local_lock_timeout = Some(is_effective_timeout(&sql));
            }
            ["set", "lock_timeout", ..] | ["set", "session", "lock_timeout", ..] => {
                self.set_lock_timeout(is_effective_timeout(&sql));
            }
            _ if resets_all || sql.contains("lock_timeout") => self.set_lock_timeout(false),
            _ => {}
        }

        // After a change of the search path, the same names may mean other objects.
        if resets_all || sql.contains("search_path") || statement.keywords.contains("schema") {
            self.created.clear();
        }
    }

    fn set_lock_timeout(&mut self, is_effective: bool) {
        self.has_lock_timeout = is_effective;
        self.has_local_lock_timeout = None;
    }

    fn track_transaction(&mut self, statement: &Statement) {
        let kind = statement.kind.as_str();
        if kind == "rollback" {
            self.created.clear();
            self.set_lock_timeout(false);
        }

        let ends =
            matches!(kind, "commit" | "rollback") && !statement.clauses.contains("savepoint_ref");
        if ends {
            self.in_transaction =
                statement.keywords.contains("chain") && !statement.keywords.contains("no");
        }
        if ends || !self.in_transaction {
            self.locked.clear();
            self.has_local_lock_timeout = None;
        }
        self.in_transaction |= kind == "begin";
    }
}

/// Whether a `SET lock_timeout` statement sets a duration from 1 ms to one minute. A smaller value could be rounded to
/// zero, which disables the timeout (PostgreSQL manual, "Parameter Names and Values").
fn is_effective_timeout(statement: &str) -> bool {
    let value = statement
        .trim_start_matches(|character: char| !character.is_ascii_digit())
        .trim_end_matches(['\'', ';', ' ']);
    let number = value.trim_end_matches(char::is_alphabetic);
    let unit_ms = match &value[number.len()..] {
        "" | "ms" => 1.0,
        "s" => 1000.0,
        "min" => 60_000.0,
        _ => return false,
    };
    number
        .trim()
        .parse::<f64>()
        .is_ok_and(|count| (1.0..=LOCK_TIMEOUT_MS_MAX).contains(&(count * unit_ms)))
}
