//! Predicts from a client's SQL which requests end a transaction, so that their proof can be pipelined behind them.
//!
//! A prediction only chooses where a check runs. Which responses need one follows from the server's messages.

use std::collections::HashMap;

use super::protocol::frontend;
use super::wire::{Message, strings};

/// Beyond this many prepared statements, all are forgotten.
const STATEMENTS_MAX: usize = 2_048;
/// PostgreSQL ignores the rest of a name.
const NAME_BYTES_MAX: usize = 63;

/// What a statement does to its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Statement {
    Read,
    Write,
    Begin,
    Commit,
    Rollback,
    Unknown,
}

const KEYWORDS: [(&str, Statement); 15] = [
    ("SELECT", Statement::Read),
    ("WITH", Statement::Write),
    ("EXECUTE", Statement::Write),
    ("SET", Statement::Read),
    ("SHOW", Statement::Read),
    ("INSERT", Statement::Write),
    ("UPDATE", Statement::Write),
    ("DELETE", Statement::Write),
    ("MERGE", Statement::Write),
    ("CALL", Statement::Write),
    ("BEGIN", Statement::Begin),
    ("START", Statement::Begin),
    ("COMMIT", Statement::Commit),
    ("END", Statement::Commit),
    ("ROLLBACK", Statement::Rollback),
];

impl Statement {
    fn of(sql: &[u8]) -> Self {
        let sql = sql.trim_ascii();
        let sql = sql.strip_suffix(b";").unwrap_or(sql);
        let length = sql
            .iter()
            .take_while(|byte| byte.is_ascii_alphabetic())
            .count();
        let (word, rest) = sql.split_at(length);
        let known = KEYWORDS
            .iter()
            .find(|(keyword, _)| word.eq_ignore_ascii_case(keyword.as_bytes()));

        match known {
            // AND CHAIN and TO SAVEPOINT leave a transaction open.
            Some((_, Self::Commit | Self::Rollback)) if !rest.is_empty() => Self::Unknown,
            Some((_, statement)) if !rest.contains(&b';') => *statement,
            _ => Self::Unknown,
        }
    }
}

/// Whether one of the words occurs, even in a literal or between underscores.
fn mentions(sql: &[u8], words: &[&str]) -> bool {
    sql.split(|byte| !byte.is_ascii_alphabetic()).any(|found| {
        words
            .iter()
            .any(|word| found.eq_ignore_ascii_case(word.as_bytes()))
    })
}

/// The kind of transaction that a request is expected to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    Read,
    Write,
}

/// The expected state of a session after the requests that have been sent.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    prepared: HashMap<Vec<u8>, Statement>,
    /// `None` after an unknown statement.
    in_block: Option<bool>,
    /// `None` if the current request has run nothing that could commit.
    ending: Option<Ending>,
    /// Whether the client has asked for results of the current request before its end.
    is_flushed: bool,
    /// Whether the session may have made `DEFERRABLE` its default.
    pub(super) may_defer: bool,
}

impl Forecast {
    /// Replaces the prediction by the state that the server has reported after its last request.
    pub(super) fn correct(&mut self, in_block: bool) {
        self.in_block = Some(in_block);
    }

    /// Records a client's message. Returns a value if it completes a request after which no transaction is open.
    pub(super) fn on_request(&mut self, message: &Message) -> Option<Ending> {
        let mut fields = strings(message.body());
        let mut field = || fields.next().unwrap_or_default();

        match message.kind() {
            frontend::PARSE => {
                let name = field();
                let statement = self.classify(field());
                self.prepare(name, statement);
            }
            frontend::BIND => {
                let _portal = field();
                let statement = self.prepared.get(field()).copied();
                self.run(statement.unwrap_or(Statement::Unknown));
            }
            frontend::CLOSE => {
                if let Some(name) = field().strip_prefix(b"S") {
                    self.prepared.remove(name);
                }
            }
            frontend::QUERY => {
                let statement = self.classify(field());
                self.run(statement);
            }
            frontend::FLUSH => self.is_flushed = self.ending.is_some(),
            _ => {}
        }

        if !matches!(message.kind(), frontend::QUERY | frontend::SYNC) {
            return None;
        }
        self.is_flushed = false;
        self.ending.take().filter(|_| self.in_block == Some(false))
    }

    fn classify(&mut self, sql: &[u8]) -> Statement {
        self.may_defer |= mentions(sql, &["DEFERRABLE"])
            && mentions(sql, &["TRANSACTION"])
            && mentions(sql, &["CHARACTERISTICS", "DEFAULT"]);
        Statement::of(sql)
    }

    fn prepare(&mut self, name: &[u8], statement: Statement) {
        if self.prepared.len() >= STATEMENTS_MAX {
            self.prepared.clear();
        }
        if name.len() <= NAME_BYTES_MAX {
            self.prepared.insert(name.to_vec(), statement);
        }
    }

    fn run(&mut self, statement: Statement) {
        self.in_block = match statement {
            // Flushed results must not wait for this statement, as they would for a pipelined check.
            _ if self.is_flushed => None,
            Statement::Read | Statement::Write => self.in_block,
            Statement::Begin => self.in_block.and(Some(true)),
            Statement::Commit | Statement::Rollback => self.in_block.and(Some(false)),
            Statement::Unknown => None,
        };
        self.ending = self.ending.max(match statement {
            Statement::Read | Statement::Rollback => Some(Ending::Read),
            Statement::Write | Statement::Commit => Some(Ending::Write),
            Statement::Begin | Statement::Unknown => None,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_only_single_plain_statements() {
        for (sql, expected) in [
            (" select(1);\n", Statement::Read),
            ("END;", Statement::Commit),
            ("BEGIN READ ONLY", Statement::Begin),
            ("COMMIT AND CHAIN", Statement::Unknown),
            ("ROLLBACK TO a", Statement::Unknown),
            ("SELECT 1; BEGIN", Statement::Unknown),
            ("COPY t FROM STDIN", Statement::Unknown),
            ("", Statement::Unknown),
        ] {
            assert_eq!(Statement::of(sql.as_bytes()), expected, "{sql}");
        }
    }
}
