//! Tests of custom policies while the duties are separated.

use super::{class_of, grants, of_kind};
use crate::Action;
use crate::policy::Policies;

#[test]
fn custom_permit_does_not_cross_separated_duties() {
    let policies = Policies::compile("permit (principal, action, resource);", true).unwrap();

    for (role, action, is_allowed) in [
        ("security-administrator", Action::AuditRead, false),
        ("security-administrator", Action::OperationsCreate, false),
        ("security-administrator", Action::UsersWrite, true),
        ("auditor", Action::ResourcesWrite, false),
        ("auditor@emei", Action::ResourcesWrite, false),
        ("auditor", Action::AuditRead, true),
        ("operator", Action::AuditRead, false),
        ("operator", Action::KeysRotate, false),
        ("approver", Action::UsersWrite, false),
        ("application-team", Action::OperationsCreate, true),
    ] {
        let decision = policies.authorize("li", &grants([role]), action, &of_kind("units"));
        assert_eq!(decision.is_ok(), is_allowed, "{role} {action}");

        let class = class_of("units");
        let early = policies.authorize_any_scope("li", &grants([role]), action, "units", class);
        assert_eq!(early.is_ok(), is_allowed, "{role} {action} in any scope");
    }
}
