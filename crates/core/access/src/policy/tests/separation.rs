//! Tests of custom policies while the duties are separated.

use super::{grants, of_kind};
use crate::Action;
use crate::policy::Policies;

const FORBID: &str =
    r#"forbid (principal == User::"li", action == Action::"logs.read", resource);"#;

#[test]
fn custom_permit_is_refused() {
    let permit = r#"permit (principal, action == Action::"access-tokens.write", resource);"#;
    let custom = format!("{FORBID}\n{permit}");

    assert!(Policies::compile(&custom, false).is_ok());
    let reason = Policies::compile(&custom, true).unwrap_err().to_string();
    assert!(reason.starts_with("policy 2 is a `permit`"), "{reason}");
}

#[test]
fn custom_forbid_applies_beside_the_separation() {
    let policies = Policies::compile(FORBID, true).unwrap();

    for (role, action, is_allowed) in [
        ("auditor", Action::AuditRead, true),
        ("auditor", Action::LogsRead, false),
        ("administrator", Action::AuditRead, false),
        ("security-administrator", Action::UsersWrite, true),
    ] {
        let decision = policies.authorize("li", &grants([role]), action, &of_kind("units"));
        assert_eq!(decision.is_ok(), is_allowed, "{role} {action}");
    }
}
