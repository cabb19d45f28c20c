//! Saves a session's settings and prepared statements, and restores them on another primary.

use std::collections::BTreeSet;

use bytes::{BufMut as _, Bytes};

use super::protocol::{backend, frontend, sqlstate};
use super::server::ServerSession;
use super::wire::{Fatal, Message, frame, strings};

/// Bounds the memory of a session that sets ever new parameters.
const CUSTOM_SETTINGS_MAX: usize = 256;
/// Returns a kind and three columns for each part of the state. The kind `x` names a part that cannot be restored. The
/// source of a `PREPARE` is its entire query string, which must not contain other statements.
const INSPECT: &str = "
    SELECT 's', pg_catalog.format('%L, %L', name, setting), '', '' FROM pg_catalog.pg_settings
        WHERE source = 'session' AND name NOT LIKE 'transaction%';
    SELECT CASE WHEN NOT from_sql THEN 'p' WHEN statement ~ ';\\s*\\S' THEN 'x' ELSE 'q' END,
        CASE WHEN from_sql THEN 'a statement prepared in a batch' ELSE name END,
        statement, pg_catalog.array_to_string(parameter_types::pg_catalog.oid[], ',') FROM pg_catalog.pg_prepared_statements;
    SELECT 'x', 'a temporary table', '', '' FROM pg_catalog.pg_class WHERE relnamespace = pg_catalog.pg_my_temp_schema();
    SELECT 'x', 'an advisory lock', '', '' FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid();
    SELECT 'x', 'a LISTEN registration', '', '' FROM pg_catalog.pg_listening_channels();
    SELECT 'x', 'a cursor', '', '' FROM pg_catalog.pg_cursors WHERE is_holdable";

/// The part of a session's state that the server cannot list, as observed in the client's messages.
#[derive(Debug, Default)]
pub(super) struct ObservedState {
    /// Possible names of custom parameters, such as `app.user_id`, which `pg_settings` omits.
    custom_settings: BTreeSet<String>,
    /// Whether a parameter may have been set under a name that is not known.
    has_unknown_setting: bool,
    /// The `Parse` message of the unnamed statement.
    unnamed_statement: Option<Bytes>,
}

/// The messages that restore a session, one exchange each.
#[derive(Debug, Default)]
pub(super) struct SavedSession(Vec<Vec<u8>>);

impl ObservedState {
    pub(super) fn on_request(&mut self, message: &Message) {
        let mut fields = strings(message.body());
        match message.kind() {
            frontend::QUERY => self.unnamed_statement = None,
            frontend::PARSE if fields.next() == Some(b"") => {
                self.unnamed_statement = Some(Bytes::copy_from_slice(&message.0));
            }
            frontend::PARSE => {}
            _ => return,
        }

        self.scan(fields.next().unwrap_or_default());
    }

    /// Finds `SET [SESSION] name` and `set_config('name', ...)`. A false match is harmless.
    fn scan(&mut self, sql: &[u8]) {
        let is_separator =
            |byte: &u8| !(byte.is_ascii_alphanumeric() || b"_.$\"".contains(byte) || *byte > 127);
        let mut words = sql
            .split(is_separator)
            .filter(|word| !word.is_empty() && !word.eq_ignore_ascii_case(b"session"));
        while let Some(word) = words.next() {
            let is_call = word
                .rsplit(|byte| *byte == b'.')
                .next()
                .is_some_and(|name| name.eq_ignore_ascii_case(b"set_config"));
            if !is_call && !word.eq_ignore_ascii_case(b"set") {
                continue;
            }

            let name = String::from_utf8_lossy(words.next().unwrap_or_default()).replace('"', "");
            if is_call && name.starts_with('$') || self.custom_settings.len() >= CUSTOM_SETTINGS_MAX
            {
                self.has_unknown_setting = true;
            } else if name.contains('.') {
                self.custom_settings.insert(name);
            }
        }
    }

    /// Reads the state of an idle session. Fails with a retryable error if it cannot be restored.
    pub(super) async fn save(&self, session: &mut ServerSession) -> Result<SavedSession, Fatal> {
        // admin_shutdown, after which connection pools reconnect.
        let lost = |what: &str| {
            Fatal::new(
                sqlstate::ADMIN_SHUTDOWN,
                format!("the database has moved, and {what} cannot be restored; reconnect"),
            )
        };
        if self.has_unknown_setting {
            return Err(lost("a parameter set by set_config"));
        }

        let names = self
            .custom_settings
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(",");
        let custom = format!(
            "SELECT 's', pg_catalog.format('%L, %L', name, value), '', '' FROM pg_catalog.string_to_table('{names}', ',') AS name,
                pg_catalog.current_setting(name, true) AS value WHERE value IS NOT NULL"
        );

        let mut settings = Vec::new();
        let mut statements = Vec::new();
        for row in session.query(format!("{custom}; {INSPECT}")).await? {
            let [kind, name, sql, types] = &row[..] else {
                continue;
            };
            match &kind[..] {
                b"s" => settings
                    .extend([b"SELECT pg_catalog.set_config(", &name[..], b", false);"].concat()),
                b"q" => statements.push(query(sql)),
                b"p" => statements.push(with_sync(&parse(name, sql, types))),
                _ => return Err(lost(&String::from_utf8_lossy(name))),
            }
        }

        statements.insert(0, query(&settings));
        statements.extend(self.unnamed_statement.as_deref().map(with_sync));
        Ok(SavedSession(statements))
    }
}

impl SavedSession {
    /// Restores the settings, which must succeed, and the statements. One that has become invalid is left out, so that
    /// using it fails as it would have before.
    pub(super) async fn restore(&self, session: &mut ServerSession) -> Result<(), Fatal> {
        let Some((settings, statements)) = self.0.split_first() else {
            return Ok(());
        };

        session.exchange(settings).await?;
        for statement in statements {
            if session.exchange(statement).await.is_err() {
                while Message::read(&mut session.stream, &mut session.buffer)
                    .await?
                    .kind()
                    != backend::READY_FOR_QUERY
                {}
            }
        }

        Ok(())
    }
}

fn query(sql: &[u8]) -> Vec<u8> {
    frame(Some(frontend::QUERY), &[sql, b"\0"].concat()).into()
}

fn with_sync(message: &[u8]) -> Vec<u8> {
    [message, &frame(Some(frontend::SYNC), b"")].concat()
}

/// A `Parse` message. `types` holds comma-separated OIDs.
fn parse(name: &[u8], sql: &[u8], types: &[u8]) -> Vec<u8> {
    let types: Vec<u32> = String::from_utf8_lossy(types)
        .split(',')
        .filter_map(|oid| oid.parse().ok())
        .collect();
    let mut body = [name, b"\0", sql, b"\0"].concat();
    body.put_u16(u16::try_from(types.len()).unwrap_or(u16::MAX));
    body.extend(types.into_iter().flat_map(u32::to_be_bytes));

    frame(Some(frontend::PARSE), &body).into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn finds_custom_parameters() {
        for (sql, names, has_unknown) in [
            (
                "set session \"app\".\"user\" = 1; SET work_mem TO '1MB'",
                &["app.user"][..],
                false,
            ),
            (
                "SELECT pg_catalog.SET_CONFIG('app.tenant', $1, false)",
                &["app.tenant"],
                false,
            ),
            ("SELECT set_config($1, $2, false)", &[], true),
            ("UPDATE t SET a = $1 OFFSET 1", &[], false),
        ] {
            let mut state = ObservedState::default();
            state.scan(sql.as_bytes());
            assert!(
                state.custom_settings.iter().eq(names) && state.has_unknown_setting == has_unknown,
                "{sql}: {state:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn names_are_safe_in_a_literal(sql in "(set |set_config|[a-z.'\\\\,;é\" ]{1,6})*") {
            let mut state = ObservedState::default();
            state.scan(sql.as_bytes());
            prop_assert!(state.custom_settings.iter().all(|name| !name.contains(['\'', '\\', ','])));
        }
    }
}
