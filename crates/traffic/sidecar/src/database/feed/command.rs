//! Recognizes the commands of PostgreSQL's streaming replication protocol.

use crate::database::protocol::sqlstate;
use crate::database::wire::Fatal;

/// A query on a replication connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    IdentifySystem,
    /// `START_REPLICATION`, with an LSN that consists of hexadecimal digits and slashes.
    Start(String),
    /// Anything else. The server session is an ordinary one, so `BASE_BACKUP` is a syntax error there.
    Sql,
}

impl Command {
    pub(super) fn parse(query: &[u8]) -> Result<Self, Fatal> {
        let query = String::from_utf8_lossy(query).to_ascii_lowercase();
        let words: Vec<&str> = query
            .split(|letter: char| letter.is_whitespace() || "\0;\"'(),".contains(letter))
            .filter(|word| !word.is_empty())
            .collect();
        let is_lsn = |word: &str| {
            word.chars()
                .all(|letter| letter.is_ascii_hexdigit() || letter == '/')
        };

        match words[..] {
            ["identify_system"] => Ok(Self::IdentifySystem),
            ["start_replication", "slot", "debezium", "logical", lsn, ..] if is_lsn(lsn) => {
                Ok(Self::Start(lsn.to_owned()))
            }
            [
                "start_replication" | "create_replication_slot" | "drop_replication_slot",
                ..,
            ] => Err(Fatal::new(
                sqlstate::FEATURE_NOT_SUPPORTED,
                "a change feed has one permanent logical slot; set slot.name=debezium and plugin.name=pgoutput",
            )),
            _ => Ok(Self::Sql),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_only_the_logical_stream_of_the_feed() {
        for (query, expected) in [
            ("IDENTIFY_SYSTEM;\0", Some(Command::IdentifySystem)),
            (
                "START_REPLICATION SLOT \"debezium\" LOGICAL 6/A0 (\"proto_version\" '1')\0",
                Some(Command::Start("6/a0".to_owned())),
            ),
            ("START_REPLICATION SLOT debezium LOGICAL 0/0||x", None),
            ("START_REPLICATION SLOT _transfer LOGICAL 0/0", None),
            ("START_REPLICATION PHYSICAL 0/0", None),
            ("CREATE_REPLICATION_SLOT other LOGICAL pgoutput", None),
            ("SELECT 1", Some(Command::Sql)),
        ] {
            assert_eq!(Command::parse(query.as_bytes()).ok(), expected, "{query}");
        }
    }
}
