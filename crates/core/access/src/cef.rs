//! Exports audit entries to a SIEM in Common Event Format (CEF) over syslog (RFC 5424).

use std::fmt::Write as _;

use crate::audit::{AWAITING, DONE, Entry, STARTED};

/// Syslog facility "log audit". `<PRI>` is 8 × facility + severity.
const FACILITY: u8 = 13;

/// Formats an entry as a syslog line without a newline. `host` is the sender, `version` the platform version.
pub fn line(entry: &Entry, host: &str, version: &str) -> String {
    let denied = ![DONE, AWAITING, STARTED].contains(&&*entry.result);
    // Lower is more severe in syslog, higher in CEF.
    let (warning, severity) = if denied { (4, 6) } else { (5, 3) };
    let Entry {
        seq,
        at,
        user,
        from,
        action,
        object,
        result,
        approval,
        digest,
        ..
    } = entry;

    let mut extension = String::new();
    let mut add = |key: &str, value: &str| {
        let _ = write!(extension, " {key}={}", escaped(value, &['\\', '=']));
    };
    add("externalId", &seq.to_string());
    add("suser", user);
    add("src", from);
    add("request", object);
    add("outcome", if denied { "failure" } else { "success" });
    add("reason", result);
    if let Some(approval) = approval {
        add("cs1Label", "requestedBy");
        add("cs1", approval);
    }

    add("cs2Label", "digest");
    add("cs2", digest);

    let name = escaped(action, &['\\', '|']);
    format!(
        "<{}>1 {at:.3} {host} dujiang - {name} - CEF:0|Dujiang|Dujiang|{version}|{name}|{name}|{severity}|rt={}{extension}",
        FACILITY * 8 + warning,
        at.as_millisecond()
    )
}

/// Escapes line breaks and the `special` characters with backslashes, for a field of a Common Event Format (CEF) line.
fn escaped(value: &str, special: &[char]) -> String {
    let mut out = String::new();
    for character in value.chars() {
        if special.contains(&character) {
            out.push('\\');
        }
        match character {
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            character => out.push(character),
        }
    }

    out
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::Value;

    use super::*;
    use crate::audit::{AuditEvent, AuthMethod, Head};

    fn entry(result: &str, user: &str) -> Entry {
        Head::default().next(AuditEvent {
            at: Timestamp::from_second(1_800_000_000).unwrap(),
            user: user.to_owned(),
            via: AuthMethod::Session,
            from: "10.1.2.3".to_owned(),
            action: "operations.approve".to_owned(),
            object: "operations/a=b/approve".to_owned(),
            scope: dujiang_types::Scope::PLATFORM,
            before: Value::Null,
            after: Value::Null,
            approval: Some("li".to_owned()),
            result: result.to_owned(),
        })
    }

    #[test]
    fn formats_entry() {
        let done = entry(DONE, "wang");
        let expected = format!(
            "<109>1 2027-01-15T08:00:00.000Z demo dujiang - operations.approve - CEF:0|Dujiang|Dujiang|1.0|operations.approve|\
             operations.approve|3|rt=1800000000000 externalId=1 suser=wang src=10.1.2.3 \
             request=operations/a\\=b/approve outcome=success reason=done cs1Label=requestedBy cs1=li cs2Label=digest cs2={}",
            done.digest
        );
        assert_eq!(line(&done, "demo", "1.0"), expected);
    }

    #[test]
    fn denial_is_warning_and_input_is_escaped() {
        let denied = line(&entry("identity.forbidden", "a\nCEF:0|x=\\"), "demo", "1.0");
        assert!(
            denied.starts_with("<108>1 ") && denied.contains("|6|rt="),
            "{denied}"
        );
        assert!(denied.contains("suser=a\\nCEF:0|x\\=\\\\ src="), "{denied}");
        assert_eq!(denied.lines().count(), 1);
    }
}
