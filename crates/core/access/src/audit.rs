//! Hash-chained audit log entries, and redaction of secrets in them.
//!
//! Each entry contains its predecessor's digest, so modified, inserted and deleted entries are detectable.
//! The digest is SHA-256 over the entry without `digest`, in canonical JSON (RFC 8785). All numbers are
//! integers.

use std::fmt::Write as _;

use data_encoding::HEXLOWER;
use dujiang_api::status::Restored;
use dujiang_types::Scope;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

use crate::command_line::{MASK, mask_argument, mask_script};
use crate::member::SEPARATOR;

/// The `result` of an audit entry whose request has completed.
pub const DONE: &str = "done";
/// The `result` of an audit entry whose request awaits approval.
pub const AWAITING: &str = "awaiting";
/// `result` of a request recorded before its execution; see [`crate::AuditLevel::Start`].
pub const STARTED: &str = "started";

/// The `action` of the first audit entry after the control store has been restored from a backup.
const RESTORE: &str = "store.restore";
/// The field, in the `after` object of a `store.restore` entry, that holds the sequence number of the last entry in the
/// backup.
const RESUMES_AFTER: &str = "resumes_after";

/// The field, in the `after` object of an entry that changes an operation, that lists the store keys of the resources on
/// which that operation acts.
pub const CONCERNS: &str = "concerns";

/// The words that make a field of the API secret, wherever they stand in its name.
const SECRETS: [&str; 4] = ["password", "private_key", "secret", "token"];
/// The security settings whose names look like secrets. An auditor must see their values.
const NOT_SECRETS: [&str; 2] = ["password_max_age_days", "password_history"];
/// The largest document that an audit entry stores. A larger document is replaced by its size and digest.
const DOCUMENT_BYTES_MAX: usize = 16 * 1024;

/// How the user authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AuthMethod {
    /// The user presented a client certificate.
    Certificate,
    /// The request belonged to a signed-in session of the console.
    Session,
    /// The user submitted a name and a password, whether or not they were valid.
    Password,
    /// The user signed in through the OpenID Connect provider.
    Oidc,
    /// The user presented an API access token.
    Token,
}

/// The facts about one audited request, before the audit log gives them a sequence number and a digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditEvent {
    /// The wall-clock time of the audited request.
    pub at: Timestamp,
    /// The user who made the audited request: a login name, or the subject of a certificate.
    pub user: String,
    /// How the user authenticated the audited request.
    pub via: AuthMethod,
    /// The IP address of the client that sent the audited request.
    pub from: String,
    /// The name of the action that the request required, such as `resources.write`.
    pub action: String,
    /// The target of the audited request, as the request's path below `/v1/`.
    pub object: String,
    /// The scope whose administrators and auditors can read the entry.
    pub scope: Scope,
    /// Previous values of the changed fields, by store key.
    pub before: Value,
    /// New values of the changed fields, by store key.
    pub after: Value,
    /// For an approval, the user who requested the operation.
    pub approval: Option<String>,
    /// The outcome of the audited request: `done`, `awaiting` for a pending approval, `started` if recorded before its
    /// execution, or the error code.
    pub result: String,
}

/// One entry of the audit log: who did what, and with which result. Each entry contains the digest of the previous
/// entry, so that changes to the log are detected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// Sequence number, consecutive from 1. It skips ahead when the store is restored.
    pub seq: u64,
    /// The wall-clock time of the audited request.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The user who made the audited request: a login name, or the subject of a certificate.
    pub user: String,
    /// How the user authenticated the audited request.
    pub via: AuthMethod,
    /// The IP address of the client that sent the audited request.
    pub from: String,
    /// The name of the action that the request required, such as `resources.write`.
    pub action: String,
    /// The target of the audited request, as the request's path below `/v1/`.
    pub object: String,
    /// The scope whose administrators and auditors can read the entry; absent for the platform scope.
    #[serde(default, skip_serializing_if = "Scope::is_platform")]
    pub scope: Scope,
    /// Previous values of the changed fields, by store key; null if there are none.
    pub before: Value,
    /// New values of the changed fields, by store key.
    pub after: Value,
    /// For an approval, the user who requested the operation.
    pub approval: Option<String>,
    /// The outcome of the audited request: `done`, `awaiting` for a pending approval, `started` if recorded before its
    /// execution, or the error code.
    pub result: String,
    /// Digest of the previous entry; empty for the first.
    pub previous: String,
    /// The SHA-256 digest of all other fields of this entry. The next entry repeats the digest as `previous`.
    pub digest: String,
}

/// The position of the newest entry in the audit log's hash chain. The next entry must link to this position.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Number of the newest entry; 0 if there is none.
    pub seq: u64,
    /// Digest of the newest entry.
    pub digest: String,
}

/// The first inconsistency that verification finds in the audit log's hash chain: a changed, missing or replaced entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The audit entry with this sequence number was modified: its content does not match its digest.
    #[error("entry {0} was changed: its content does not match its digest")]
    Changed(u64),
    /// Audit entries are missing or out of order, because two adjacent entries do not have consecutive sequence
    /// numbers.
    #[error("entry {found} follows entry {after}: entries are missing or out of order")]
    Gap {
        /// The sequence number of the last valid entry before the gap.
        after: u64,
        /// The sequence number of the entry that was found in place of `after + 1`.
        found: u64,
    },
    /// The audit entry with this sequence number does not link to the preceding entry: its `previous` differs from that
    /// entry's digest. One of the two entries was replaced.
    #[error("entry {0} does not link to the preceding entry: one of the two was replaced")]
    Replaced(u64),
}

impl Head {
    /// Builds the audit entry that records `event` after this head, with the next sequence number and a link to the
    /// head's digest. The head itself does not change.
    pub fn next(&self, event: AuditEvent) -> Entry {
        let AuditEvent {
            at,
            user,
            via,
            from,
            action,
            object,
            scope,
            before,
            after,
            approval,
            result,
        } = event;

        let mut entry = Entry {
            seq: self.seq + 1,
            at,
            user,
            via,
            from,
            action,
            object,
            scope,
            before: stringify_floats(before),
            after: stringify_floats(after),
            approval,
            result,
            previous: self.digest.clone(),
            digest: String::new(),
        };

        entry.digest = entry.compute_digest();
        entry
    }

    /// Builds the first audit entry after the control store was restored from a backup whose chain ends at this head.
    ///
    /// The archive may already hold later entries of the replaced store. To avoid reusing their sequence numbers, the
    /// new entry's number is derived from the Unix time of the restore in milliseconds, which is larger.
    pub fn resume(&self, restored: &Restored) -> Entry {
        let milliseconds = u64::try_from(restored.at.as_millisecond()).unwrap_or_default();
        let skipped = Self {
            seq: milliseconds.max(self.seq),
            digest: self.digest.clone(),
        };
        let requester = &restored.requested_by;

        skipped.next(AuditEvent {
            at: restored.at,
            user: restored.approved_by.as_ref().unwrap_or(requester).clone(),
            via: AuthMethod::Certificate,
            from: std::net::Ipv4Addr::LOCALHOST.to_string(),
            action: RESTORE.to_owned(),
            object: "store".to_owned(),
            scope: Scope::PLATFORM,
            before: Value::Null,
            after: Value::from_iter([(RESUMES_AFTER, self.seq)]),
            approval: restored.approved_by.is_some().then(|| requester.clone()),
            result: DONE.to_owned(),
        })
    }

    /// Checks that an audit entry matches its digest and directly follows this head, and then advances the head to the
    /// entry. An empty head accepts any sequence number, because retention may have deleted the earlier entries.
    pub fn verify_next(&mut self, entry: &Entry) -> Result<(), ChainError> {
        if entry.digest != entry.compute_digest() {
            return Err(ChainError::Changed(entry.seq));
        }

        let first = self.seq == 0;
        if !first && entry.seq != self.seq + 1 {
            return Err(ChainError::Gap {
                after: self.seq,
                found: entry.seq,
            });
        }

        if (!first || entry.seq == 1) && entry.previous != self.digest {
            return Err(ChainError::Replaced(entry.seq));
        }

        *self = entry.head();
        Ok(())
    }
}

/// Verifies a chain of audit entries in ascending order, and returns the head of the chain. An entry that records a
/// restore of the control store must link to the last entry in the restored backup.
pub fn verify(entries: &[Entry]) -> Result<Head, ChainError> {
    let mut head = Head::default();

    for (index, entry) in entries.iter().enumerate() {
        if let Some(resumed) = entry.resumes_after()
            && (resumed..entry.seq).contains(&head.seq)
        {
            let earlier = &entries[..index];
            head.digest = match earlier.binary_search_by_key(&resumed, |earlier| earlier.seq) {
                Ok(position) => earlier[position].digest.clone(),
                // The last entry of the backup has expired or precedes the export, so the link cannot be checked.
                Err(0) => entry.previous.clone(),
                Err(_) => return Err(ChainError::Replaced(entry.seq)),
            };
            head.seq = entry.seq - 1;
        }

        head.verify_next(entry)?;
    }

    Ok(head)
}

impl Entry {
    /// For the entry that records a restore, the sequence number of the entry before it. The numbers in between were
    /// skipped. `None` for every other entry.
    pub fn resumes_after(&self) -> Option<u64> {
        if self.action != RESTORE {
            return None;
        }

        self.after[RESUMES_AFTER].as_u64()
    }

    /// Whether `user` made the request. A name without a tenant, such as `zhao`, also stands for `zhao@jiajiang`.
    pub fn is_by(&self, user: &str) -> bool {
        let rest = self.user.strip_prefix(user);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(SEPARATOR))
    }

    /// Whether the request named the record with the store key `key`, changed that record, or changed an operation on it.
    pub fn concerns(&self, key: &str) -> bool {
        let rest = self.object.strip_prefix(key);
        let mut targets = self.after[CONCERNS].as_array().into_iter().flatten();

        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            || [&self.before, &self.after]
                .iter()
                .any(|side| side.get(key).is_some())
            || targets.any(|target| target == key)
    }

    /// The head of a chain that ends with this entry.
    pub fn head(&self) -> Head {
        Head {
            seq: self.seq,
            digest: self.digest.clone(),
        }
    }

    fn compute_digest(&self) -> String {
        // Serialization cannot fail: all keys are strings.
        let mut value = serde_json::to_value(self).unwrap_or_default();
        if let Some(fields) = value.as_object_mut() {
            fields.remove("digest");
        }
        digest(&value)
    }
}

/// Reduces the old and the new version of a document to the top-level fields that differ, for an audit entry. Secrets
/// are masked. If one version is missing, the other is kept whole, and also masked.
pub fn difference(before: Option<Value>, after: Option<Value>) -> (Option<Value>, Option<Value>) {
    let (Some(Value::Object(mut old)), Some(Value::Object(mut new))) =
        (before.clone(), after.clone())
    else {
        return (before.map(redact), after.map(redact));
    };

    let same: Vec<String> = old
        .iter()
        .filter(|(name, value)| new.get(*name) == Some(value))
        .map(|(name, _)| name.clone())
        .collect();
    for name in same {
        old.remove(&name);
        new.remove(&name);
    }

    (
        Some(redact(Value::Object(old))),
        Some(redact(Value::Object(new))),
    )
}

/// Prepares a JSON document for the audit log: masks secret fields, the secrets in command lines and the credentials
/// that URLs may contain, and replaces a document above 16 KiB by its size and digest.
pub fn redact(value: Value) -> Value {
    let value = mask_secrets(value);
    let bytes = value.to_string().len();
    if bytes <= DOCUMENT_BYTES_MAX {
        value
    } else {
        json!({"bytes": bytes, "digest": digest(&value)})
    }
}

fn mask_secrets(value: Value) -> Value {
    let is_secret = |name: &str| {
        let lowercase = name.to_lowercase();
        SECRETS.iter().any(|secret| lowercase.contains(secret)) && !NOT_SECRETS.contains(&name)
    };
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().map(|(name, value)| {
                let value = if is_secret(&name) {
                    Value::from(MASK)
                } else {
                    mask_secrets(value)
                };
                (name, value)
            });
            Value::Object(fields.collect())
        }
        // Any list of strings may be a command.
        Value::Array(items) => {
            let mut previous = String::new();
            let items = items.into_iter().map(|item| match item {
                Value::String(argument) => {
                    let masked = mask_urls(&mask_argument(&previous, &argument));
                    previous = argument;
                    Value::String(masked)
                }
                other => mask_secrets(other),
            });
            items.collect()
        }
        Value::String(text) => Value::String(mask_urls(&mask_script(&text))),
        other => other,
    }
}

/// Reduces URLs to scheme, host and port. User info, paths and queries may contain credentials.
fn mask_urls(text: &str) -> String {
    let mut parts = text.split("://");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part
            .find(|character: char| character.is_whitespace() || "\"'<>".contains(character))
            .unwrap_or(part.len());
        let (url, rest) = part.split_at(end);
        let (authority, path) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
        let (user, host) = authority
            .rsplit_once('@')
            .map_or(("", authority), |(_, host)| ("***@", host));

        // A non-numeric port is the start of a password that contains a slash.
        let is_port =
            |port: &str| port.ends_with(']') || port.bytes().all(|byte| byte.is_ascii_digit());
        let host = if host.rsplit_once(':').is_none_or(|(_, port)| is_port(port)) {
            host
        } else {
            MASK
        };
        let path = if path.len() > 1 {
            format!("{}{MASK}", &path[..1])
        } else {
            path.to_owned()
        };

        // Writing to a string cannot fail.
        let _ = write!(out, "://{user}{host}{path}{rest}");
    }

    out
}

/// Converts floats to strings, because JSON libraries format them differently.
fn stringify_floats(value: Value) -> Value {
    match value {
        Value::Number(number) if number.is_f64() => Value::from(number.to_string()),
        Value::Array(items) => items.into_iter().map(stringify_floats).collect(),
        Value::Object(fields) => Value::Object(
            fields
                .into_iter()
                .map(|(name, value)| (name, stringify_floats(value)))
                .collect::<Map<_, _>>(),
        ),
        other => other,
    }
}

fn digest(value: &Value) -> String {
    let mut text = String::new();
    canonical(value, &mut text);
    format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(text)))
}

/// Appends `value` to `out` as canonical JSON, with sorted keys and without whitespace, so that equal values have equal
/// digests.
fn canonical(value: &Value, out: &mut String) {
    match value {
        Value::Object(fields) => {
            let mut fields: Vec<_> = fields.iter().collect();
            fields.sort_unstable_by_key(|(name, _)| *name);
            out.push('{');
            for (index, (name, value)) in fields.into_iter().enumerate() {
                let comma = if index == 0 { "" } else { "," };
                let _ = write!(out, "{comma}{}:", Value::from(name.as_str()));
                canonical(value, out);
            }

            out.push('}');
        }
        Value::Array(items) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                out.push_str(if index == 0 { "" } else { "," });
                canonical(item, out);
            }
            out.push(']');
        }
        plain => {
            let _ = write!(out, "{plain}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::contains_secret;

    fn event(user: &str) -> AuditEvent {
        AuditEvent {
            at: Timestamp::UNIX_EPOCH,
            user: user.to_owned(),
            via: AuthMethod::Session,
            from: "127.0.0.1".to_owned(),
            action: "resources.write".to_owned(),
            object: "units/unit-1".to_owned(),
            scope: Scope::PLATFORM,
            before: Value::Null,
            after: json!({"units/unit-1": {"spec": {"port": 5401, "b": [1, "\u{5f20}\n"], "a": 0.1}}}),
            approval: None,
            result: DONE.to_owned(),
        }
    }

    fn chain(length: usize) -> Vec<Entry> {
        let mut head = Head::default();
        let mut entries = Vec::new();
        for index in 0..length {
            let entry = head.next(event(&format!("user-{index}")));
            head = entry.head();
            entries.push(entry);
        }

        entries
    }

    /// Verifies entries after a JSON round trip, as `dujiang audit verify` does.
    fn check(entries: &[Entry]) -> Result<Head, ChainError> {
        let mut head = Head::default();
        for entry in entries {
            let line = serde_json::to_string(entry).unwrap();
            head.verify_next(&serde_json::from_str(&line).unwrap())?;
        }
        Ok(head)
    }

    /// Reference value from Python: `hashlib.sha256(json.dumps(entry, sort_keys=True, separators=(",", ":"),
    /// ensure_ascii=False).encode())`.
    #[test]
    fn digest_matches_reference() {
        assert_eq!(
            chain(1)[0].digest,
            "sha256:4deaee9f322576d80518ff4a57258c81b7dc0aa55a43232f2a13842d386d3680"
        );
    }

    #[test]
    fn finds_entries_by_user_and_by_record() {
        let approval = Head::default().next(AuditEvent {
            object: "operations/rollout-1/approve".to_owned(),
            before: json!({"secrets/shop": {}}),
            after: json!({CONCERNS: ["applications/shop"]}),
            ..event("zhao@emei")
        });

        for key in ["operations/rollout-1", "secrets/shop", "applications/shop"] {
            assert!(approval.concerns(key), "{key}");
        }
        for key in ["operations/rollout", "applications/sho", "configs/shop"] {
            assert!(!approval.concerns(key), "{key}");
        }
        assert!(approval.is_by("zhao") && approval.is_by("zhao@emei"));
        assert!(!approval.is_by("zha") && !approval.is_by("zhao@em"));
    }

    #[test]
    fn verifies_from_any_entry() {
        let entries = chain(5);
        assert_eq!(check(&entries), Ok(entries[4].head()));
        assert_eq!(check(&entries[2..]), Ok(entries[4].head()));
        assert_eq!(check(&[]), Ok(Head::default()));
    }

    #[test]
    fn reports_first_invalid_entry() {
        let valid = chain(5);
        let mut entries = valid.clone();
        entries[2].user = "somebody else".to_owned();
        assert_eq!(check(&entries), Err(ChainError::Changed(3)));

        // An attacker can recompute the digest.
        entries[2].digest = entries[2].compute_digest();
        assert_eq!(check(&entries), Err(ChainError::Replaced(4)));

        let mut entries = valid.clone();
        entries.remove(2);
        assert_eq!(check(&entries), Err(ChainError::Gap { after: 2, found: 4 }));

        let mut entries = valid.clone();
        entries.swap(1, 2);
        assert_eq!(check(&entries), Err(ChainError::Gap { after: 1, found: 3 }));

        let mut first = valid[0].clone();
        first.previous = "sha256:00".to_owned();
        first.digest = first.compute_digest();
        assert_eq!(
            check(&[first]),
            Err(ChainError::Replaced(1)),
            "entry 1 has no predecessor"
        );
    }

    #[test]
    fn difference_is_redacted() {
        let record = |port: u16, password: &str| json!({"name": "x", "spec": {"port": port}, "password": password});
        let (before, after) = difference(Some(record(1, "old")), Some(record(2, "new")));
        assert_eq!(before, Some(json!({"spec": {"port": 1}, "password": MASK})));
        assert_eq!(after, Some(json!({"spec": {"port": 2}, "password": MASK})));

        let (before, after) = difference(
            None,
            Some(json!({"env": [{"API_TOKEN": "x", "LANG": "C"}]})),
        );
        assert_eq!(
            (before, after),
            (
                None,
                Some(json!({"env": [{"API_TOKEN": MASK, "LANG": "C"}]}))
            )
        );

        let (_, long) = difference(None, Some(Value::from("x".repeat(DOCUMENT_BYTES_MAX))));
        assert_eq!(long.unwrap()["bytes"], DOCUMENT_BYTES_MAX + 2);
    }

    /// The arguments of a command, which `line` separates by commas.
    fn command(line: &str) -> Vec<String> {
        line.split(',').map(str::to_owned).collect()
    }

    #[test]
    fn masks_literal_secrets_in_commands() {
        for (line, expected) in [
            ("tool,--password=a b,-v", "tool,--password=***,-v"),
            ("tool,--api-key,a b,-v", "tool,--api-key,***,-v"),
            ("env,PGPASSWORD=$a!,psql", "env,PGPASSWORD=***,psql"),
            ("psql,host=db password=a", "psql,host=db password=***"),
            ("psql,postgres://li:a@db", "psql,postgres://***@db"),
            ("sh,-c,PGPASSWORD=a psql", "sh,-c,PGPASSWORD=*** psql"),
            ("sh,-ec,MYSQL_PWD='a b' x", "sh,-ec,MYSQL_PWD='***' x"),
            (r#"sh,-c,x --token "a\"b""#, r#"sh,-c,x --token "***""#),
            ("sh,-c,x --token \\\n a; y", "sh,-c,x --token \\\n ***; y"),
            ("sh,-c,x --password=\u{5bc6}", "sh,-c,x --password=***"),
            ("keytool,-storepass,a", "keytool,-storepass,***"),
            ("sh,-c,x redis://:a@db", "sh,-c,x redis://***@db"),
        ] {
            assert!(contains_secret(&command(line)), "{line}");
            assert_eq!(redact(json!(command(line))), json!(command(expected)));
        }
    }

    #[test]
    fn keeps_references_and_switches_in_commands() {
        for line in [
            "echo,top,secret,text",
            "psql,--no-password,crm",
            "tool,--password,$(PASSWORD),--password-file,/run/file",
            "tool,--random-password,--must-change-password=false",
            r#"sh,-c,MYSQL_PWD=$MYSQL_PASSWORD x --token "${TOKEN}""#,
            r#"sh,-c,ADMIN_PASSWORD=$(jq -r .admin_password "$SECRETS_FILE") x"#,
            r#"python,-c,connect(password=os.environ["NAME"])"#,
        ] {
            assert!(!contains_secret(&command(line)), "{line}");
            assert_eq!(redact(json!(command(line))), json!(command(line)));
        }

        let urls = r#"sh,-c,x "postgres://$USER:$PASSWORD@db" http://db:80/a@b ssh://git@db"#;
        assert!(!contains_secret(&command(urls)));
    }

    #[test]
    fn masks_url_credentials() {
        for (url, expected) in [
            (
                "https://hooks.corp.example/services/T0/B0/Xyz",
                "https://hooks.corp.example/***",
            ),
            (
                "https://hooks.corp.example?key=Xyz",
                "https://hooks.corp.example?***",
            ),
            (
                "smtp://li:p@ss@mail.corp.example:587",
                "smtp://***@mail.corp.example:587",
            ),
            (
                "postgres://li:Xyz@10.0.0.1/app and http://a/b c",
                "postgres://***@10.0.0.1/*** and http://a/*** c",
            ),
            ("--url=\"http://[::1]:80/\"", "--url=\"http://[::1]:80/\""),
            ("http://li:p/ss@mail.corp.example", "http://***/***"),
            ("/v1/accounts/", "/v1/accounts/"),
        ] {
            assert_eq!(
                redact(json!({"alerts": [url]})),
                json!({"alerts": [expected]})
            );
        }
    }
}
