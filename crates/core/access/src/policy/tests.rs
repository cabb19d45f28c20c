//! Tests of the built-in policies and of custom policy evaluation.

mod separation;

use cedar_policy::{Context, Entities, Request};

use super::*;

fn dc(name: &str) -> DcId {
    DcId::new(name).unwrap()
}

fn grants<const N: usize>(texts: [&str; N]) -> BTreeSet<Grant> {
    texts
        .into_iter()
        .map(|text| text.parse().unwrap())
        .collect()
}

fn of_kind(kind: &str) -> Object {
    Object {
        kind: kind.to_owned(),
        class: class_of(kind),
        ..Object::default()
    }
}

fn class_of(kind: &str) -> AccessClass {
    match kind {
        "applications" => AccessClass::Workload,
        "units" | "operations" | "datacenters" | "settings" => AccessClass::Platform,
        _ => AccessClass::default(),
    }
}

fn unit<const N: usize>(data_centers: [&str; N]) -> Object {
    let data_centers = data_centers.into_iter().map(dc).collect();
    Object {
        name: "unit-1".to_owned(),
        data_centers,
        ..of_kind("units")
    }
}

/// The documented permission matrix.
fn table(role: Role, action: Action, kind: &str) -> bool {
    let is_security_administrator = role == Role::SecurityAdministrator;
    match action {
        Action::UsersRead
        | Action::UsersWrite
        | Action::MembersRead
        | Action::MembersWrite
        | Action::AccessTokensRead
        | Action::AccessTokensWrite
        | Action::KeysRead
        | Action::KeysRotate
        | Action::ControllersRead
        | Action::SecurityAssess
            if is_security_administrator =>
        {
            true
        }
        Action::ResourcesWrite if is_security_administrator => {
            ["settings", "tenants"].contains(&kind)
        }
        Action::ReportsRead if is_security_administrator => false,
        Action::ResourcesRead if class_of(kind) == AccessClass::Restricted => {
            role == Role::Administrator
        }
        Action::HealthRead
        | Action::DiscoveryRead
        | Action::StatusRead
        | Action::SessionsCreate
        | Action::SessionsRead
        | Action::SessionsDelete
        | Action::PasswordsChange
        | Action::SecondFactorsChange => true,
        Action::MetricsRead
        | Action::RoutingRead
        | Action::ResourcesRead
        | Action::ReadinessRead
        | Action::DatabasesList
        | Action::EvidenceRead => !role.is_tenant_role(),
        Action::ReportsRead => !role.is_tenant_role() && role != Role::ApplicationTeam,
        Action::ReleasesCreate | Action::ReleasesPromote => {
            matches!(role, Role::Operator | Role::ApplicationTeam)
        }
        Action::DatabasesRead => matches!(role, Role::Operator | Role::Auditor),
        Action::LogsRead => matches!(role, Role::Operator | Role::ApplicationTeam | Role::Auditor),
        Action::ApplicationsRestart | Action::ApplicationsBackup if role == Role::Operator => true,
        Action::ResourcesWrite
        | Action::ResourcesDelete
        | Action::WorkloadsRestore
        | Action::ApplicationsExec
        | Action::ApplicationsRestart
        | Action::ApplicationsBackup
        | Action::ApplicationsRun => {
            role == Role::Administrator || role == Role::ApplicationTeam && kind == "applications"
        }
        Action::TokensWrite
        | Action::KeysRotate
        | Action::UsersWrite
        | Action::MembersWrite
        | Action::AccessTokensWrite
        | Action::AppTokensIssue
        | Action::MachinesExec
        | Action::StoreBackup => role == Role::Administrator,
        Action::MembersRead
        | Action::TokensRead
        | Action::UsersRead
        | Action::AccessTokensRead
        | Action::AuditRead
        | Action::SecurityAssess
        | Action::BillingRead => {
            matches!(role, Role::Administrator | Role::Auditor)
        }
        Action::OperationsCreate
        | Action::UnitsAllowFailover
        | Action::UnitsRebuild
        | Action::DatabasesMaintain
        | Action::DatabasesTransfer
        | Action::DataCentersDrain
        | Action::HostsDrain
        | Action::PlatformUpgrade
        | Action::AlertsSilence
        | Action::PreflightChecksCreate
        | Action::EvidenceCreate
        | Action::ReleasesEmergency
        | Action::StoreRepair
        | Action::StoreCompact => role == Role::Operator,
        Action::ControllersRead | Action::HostsDiagnose | Action::KeysRead => {
            matches!(role, Role::Administrator | Role::Operator | Role::Auditor)
        }
        Action::OperatorsRenew => Role::CERTIFICATE_ROLES.contains(&role),
        Action::OperationsApprove | Action::OperationsReject => role == Role::Approver,
        Action::WebhooksReceive
        | Action::HostsJoin
        | Action::CertificatesIssue
        | Action::ArtifactsReplicate
        | Action::AgentsRenew
        | Action::AgentsReport
        | Action::GatewaysReport => false,
    }
}

#[test]
fn built_in_policies_match_matrix() {
    let policies = Policies::built_in();
    for role in Role::ALL {
        let grants = BTreeSet::from([role.into()]);
        let offered = policies.allowed_actions("li", &grants);
        for action in Action::ALL.iter().copied() {
            for kind in [
                "applications",
                "units",
                "operations",
                "settings",
                "new-kind",
                "",
            ] {
                let object = Object {
                    data_centers: [dc("chengdu-1")].into(),
                    ..of_kind(kind)
                };
                let decisions = [
                    policies.authorize("li", &grants, action, &of_kind(kind)),
                    policies.authorize("li", &grants, action, &object),
                    policies.authorize_any_scope("li", &grants, action, kind, class_of(kind)),
                ];

                let expected = table(role, action, kind);
                assert_eq!(
                    decisions.map(|decision| decision.is_ok()),
                    [expected; 3],
                    "{role} {action} {kind}"
                );
            }
            assert_eq!(
                offered.contains(&action),
                table(role, action, "applications") || table(role, action, "settings"),
                "{role} {action}"
            );
        }
    }
}

#[test]
fn every_action_has_a_policy() {
    let policies = Policies::built_in();
    let all_roles = Role::ALL.map(Grant::from).into();
    for action in Action::ALL.iter().copied() {
        match policies.authorize("li", &all_roles, action, &of_kind("applications")) {
            Ok(()) => {}
            Err(Denial::Forbidden { policy, .. }) => assert_eq!(policy, "machines", "{action}"),
            Err(denial) => panic!("no policy covers the action: {denial}"),
        }
    }
}

#[test]
fn machine_actions_cannot_be_granted() {
    let all_roles = Role::ALL.map(Grant::from).into();
    let policies = Policies::with_custom("permit (principal, action, resource);").unwrap();
    let denied = |action: &Action| {
        policies
            .authorize("li", &all_roles, *action, &Object::default())
            .is_err()
    };
    let denied: Vec<Action> = Action::ALL.iter().copied().filter(denied).collect();
    let machines = [
        Action::WebhooksReceive,
        Action::HostsJoin,
        Action::CertificatesIssue,
        Action::AgentsRenew,
        Action::AgentsReport,
        Action::GatewaysReport,
        Action::ArtifactsReplicate,
    ];

    assert_eq!(denied, machines);
    assert!(
        policies
            .authorize("li", &[].into(), Action::StatusRead, &Object::default())
            .is_err()
    );
}

#[test]
fn roles_are_additive() {
    let policies = Policies::built_in();
    let decide = |grants: &BTreeSet<Grant>| {
        let decision = policies.authorize(
            "li",
            grants,
            Action::OperationsApprove,
            &of_kind("operations"),
        );
        decision.map_err(|denial| denial.to_string())
    };
    assert_eq!(decide(&grants(["operator", "approver"])), Ok(()));

    let denied = decide(&grants(["operator", "approver@dc:chengdu-1"]));
    assert_eq!(
        denied,
        Err("operations.approve is not permitted for operator, approver@dc:chengdu-1".to_owned())
    );

    let denied = decide(&[].into());
    assert_eq!(
        denied,
        Err("operations.approve is forbidden by policy no-role".to_owned())
    );
}

#[test]
fn scoped_grant_covers_only_its_data_center() {
    let policies = Policies::built_in();
    let may = |grants: &BTreeSet<Grant>, object: &Object| {
        assert!(
            policies
                .authorize_any_scope(
                    "li",
                    grants,
                    Action::OperationsCreate,
                    "operations",
                    class_of("operations")
                )
                .is_ok()
        );
        assert!(
            policies
                .authorize("li", grants, Action::LogsRead, object)
                .is_ok(),
            "reads ignore the scope"
        );

        policies
            .authorize("li", grants, Action::OperationsCreate, object)
            .is_ok()
    };

    let one = grants(["operator@dc:chengdu-1"]);
    assert!(may(&one, &unit(["chengdu-1"])));
    assert!(!may(&one, &unit(["guiyang-1"])));
    assert!(
        !may(&one, &unit(["chengdu-1", "guiyang-1"])),
        "spans two data centers"
    );
    assert!(
        !may(&one, &unit([])),
        "a global object needs a global grant"
    );

    let two = grants(["operator@dc:chengdu-1", "operator@dc:guiyang-1"]);
    assert!(may(&two, &unit(["chengdu-1", "guiyang-1"])));
    assert!(!may(&two, &unit(["chengdu-1", "guiyang-1", "kunming-1"])));

    // Scopes of different roles do not combine.
    let mixed = grants(["operator@dc:chengdu-1", "approver@dc:guiyang-1"]);
    assert!(!may(&mixed, &unit(["chengdu-1", "guiyang-1"])));
    assert!(may(
        &grants(["operator", "operator@dc:chengdu-1"]),
        &unit(["guiyang-1"])
    ));
}

#[test]
fn tenant_roles_apply_only_within_their_scope() {
    use AccessClass::{Catalog, Platform, TenantAccount, TenantPolicy, TenantWorkload};
    use Action::{AuditRead, MachinesExec, ResourcesRead, ResourcesWrite};

    let policies = Policies::built_in();
    for (grant, action, class, owner, expected) in [
        (
            "member@emei",
            ResourcesWrite,
            TenantWorkload,
            "emei/loans/dev",
            true,
        ),
        (
            "member@emei",
            MachinesExec,
            TenantWorkload,
            "emeishan/loans/dev",
            false,
        ),
        (
            "member@emei/loans",
            ResourcesRead,
            TenantWorkload,
            "emei/cards/dev",
            false,
        ),
        (
            "member",
            ResourcesRead,
            TenantWorkload,
            "emei/loans/dev",
            false,
        ),
        ("member@emei", ResourcesWrite, TenantPolicy, "emei", false),
        ("member@emei", AuditRead, TenantAccount, "emei", false),
        ("member@emei", ResourcesRead, Catalog, "", true),
        (
            "tenant-admin@emei",
            ResourcesWrite,
            TenantPolicy,
            "emei",
            true,
        ),
        ("tenant-admin@emei", AuditRead, TenantAccount, "emei", true),
        (
            "tenant-admin@emei",
            ResourcesWrite,
            TenantAccount,
            "emei",
            false,
        ),
        ("tenant-admin@emei", ResourcesWrite, Catalog, "", false),
        ("tenant-admin@emei", ResourcesRead, Platform, "", false),
        ("tenant-admin@emei", ResourcesRead, Platform, "emei", true),
    ] {
        let object = Object {
            class,
            scope: owner.parse().unwrap(),
            ..Object::default()
        };
        let allowed = policies
            .authorize("li", &grants([grant]), action, &object)
            .is_ok();
        assert_eq!(allowed, expected, "{grant} {action} {class:?} {owner}");
    }
}

#[test]
fn no_role_in_a_tenant_applies_outside_it_or_changes_its_terms() {
    let policies = Policies::built_in();
    let scoped: BTreeSet<Grant> = Role::ALL
        .map(|role| format!("{role}@emei").parse().unwrap())
        .into();
    let allows = |grants: &BTreeSet<Grant>, action, class, scope: &str| {
        let object = Object {
            class,
            scope: scope.parse().unwrap(),
            ..Object::default()
        };
        policies.authorize("li", grants, action, &object).is_ok()
    };

    for action in Action::ALL.iter().copied() {
        for scope in ["", "emeishan/loans/dev"] {
            let class = AccessClass::Workload;
            assert_eq!(
                allows(&scoped, action, class, scope),
                allows(&grants(["member"]), action, class, scope),
                "{action} in {scope}"
            );
        }
    }

    for (class, scope, expected) in [
        (AccessClass::Workload, "emei", true),
        (AccessClass::TenantAccount, "emei", false),
        (AccessClass::Restricted, "emei", false),
        (AccessClass::Catalog, "", false),
    ] {
        assert_eq!(
            allows(&scoped, Action::ResourcesWrite, class, scope),
            expected,
            "{class:?}"
        );
    }
}

const CUSTOM: &str = r#"
// Only administrators change the zone "cards".
@id("cards")
forbid (principal, action in [Action::"datacenters.drain", Action::"resources.write"], resource)
when { resource has zone && resource.zone == "cards" }
unless { principal in Role::"administrator" };

permit (principal == User::"wang", action == Action::"resources.write", resource)
when { resource has tenant && resource.tenant == "emei" };
"#;

#[test]
fn custom_policies_use_zone_and_tenant() {
    let policies = Policies::with_custom(CUSTOM).unwrap();
    let cards = Object {
        zone: Some("cards".to_owned()),
        ..unit(["chengdu-1"])
    };
    let emei = Object {
        tenant: Some("emei".to_owned()),
        ..unit(["chengdu-1"])
    };
    let drain = |grants: &BTreeSet<Grant>, object| {
        policies.authorize("li", grants, Action::DataCentersDrain, object)
    };
    assert_eq!(drain(&grants(["operator"]), &emei), Ok(()));
    let denial = drain(&grants(["operator"]), &cards).unwrap_err();
    assert_eq!(
        denial.to_string(),
        "datacenters.drain is forbidden by policy 1 (cards)"
    );
    assert_eq!(
        drain(&grants(["operator", "administrator"]), &cards),
        Ok(())
    );

    let auditor = grants(["auditor"]);
    let write = |user, object| {
        policies
            .authorize(user, &auditor, Action::ResourcesWrite, object)
            .is_ok()
    };
    assert!(write("wang", &emei));
    assert!(!write("li", &emei));
    assert!(!write("wang", &unit(["chengdu-1"])));
    // The tenant is not known yet.
    assert!(
        policies
            .authorize_any_scope(
                "wang",
                &auditor,
                Action::ResourcesWrite,
                "units",
                class_of("units")
            )
            .is_ok()
    );
    assert!(
        policies
            .authorize_any_scope(
                "li",
                &auditor,
                Action::ResourcesWrite,
                "units",
                class_of("units")
            )
            .is_err()
    );
    assert!(
        policies
            .allowed_actions("wang", &auditor)
            .contains(&Action::ResourcesWrite)
    );
}

#[test]
fn documented_policies_are_valid() {
    let text = include_str!("../../../../../docs/security/access.md");
    let examples = text
        .split("```")
        .skip(1)
        .step_by(2)
        .filter(|block| block.contains("forbid ("));
    let read: Vec<Policies> = examples
        .map(|custom| Policies::with_custom(custom).unwrap())
        .collect();
    assert_eq!(read.len(), 1);
}

#[test]
fn any_scope_never_denies_a_permitted_request() {
    let conditions = [
        "resource == Object::\"units/unit-1\");",
        "resource is Object);",
        "resource) when { resource == Object::\"units/unit-1\" };",
        "resource) when { resource.name like \"unit-*\" };",
        "resource) when { !(resource has zone) };",
        "resource) unless { resource has zone };",
        "resource) when { resource.data_centers.contains(\"chengdu-1\") };",
        "resource) when { if resource.kind == \"units\" then resource.data_centers.isEmpty() else true };",
        "resource) unless { principal in Role::\"operator\" };",
        "resource) when { principal in Role::\"operator\" && !(principal in Role::\"approver\") };",
    ];

    let objects = [
        unit([]),
        unit(["chengdu-1"]),
        Object {
            zone: Some("x".to_owned()),
            ..of_kind("datacenters")
        },
    ];
    let people = [
        grants(["operator"]),
        grants(["operator@dc:chengdu-1", "approver@dc:guiyang-1"]),
    ];

    let mut permitted = 0;
    for condition in conditions {
        let permit = format!("permit (principal, action == Action::\"users.write\", {condition}");
        let forbid =
            format!("forbid (principal, action == Action::\"operations.create\", {condition}");
        let policies = Policies::with_custom(&format!("{permit}\n{forbid}")).unwrap();
        for (user_grants, object) in people
            .iter()
            .flat_map(|user_grants| objects.iter().map(move |object| (user_grants, object)))
        {
            for action in [Action::UsersWrite, Action::OperationsCreate] {
                if policies
                    .authorize("li", user_grants, action, object)
                    .is_ok()
                {
                    permitted += 1;
                    assert_eq!(
                        policies.authorize_any_scope(
                            "li",
                            user_grants,
                            action,
                            &object.kind,
                            class_of(&object.kind)
                        ),
                        Ok(()),
                        "{condition}"
                    );
                    assert!(
                        policies
                            .allowed_actions("li", user_grants)
                            .contains(&action),
                        "{condition}"
                    );
                }
            }
        }
    }

    assert!(permitted > 30, "only {permitted} were permitted");
}

#[test]
fn any_scope_applies_unconditional_forbid() {
    let policies = Policies::with_custom(
        "forbid (principal, action == Action::\"datacenters.drain\", resource is Object);",
    )
    .unwrap();
    let operator = grants(["operator"]);
    assert!(
        policies
            .authorize(
                "li",
                &operator,
                Action::DataCentersDrain,
                &of_kind("datacenters")
            )
            .is_err()
    );

    let custom = r#"forbid (principal, action, resource) when { resource.kind == "datacenters" };"#;
    let policies = Policies::with_custom(custom).unwrap();
    let denial = policies
        .authorize_any_scope(
            "li",
            &operator,
            Action::DataCentersDrain,
            "datacenters",
            class_of("datacenters"),
        )
        .unwrap_err();
    assert_eq!(
        denial.to_string(),
        "datacenters.drain is forbidden by policy 1"
    );
    assert_eq!(
        policies.authorize_any_scope(
            "li",
            &operator,
            Action::DataCentersDrain,
            "units",
            class_of("units")
        ),
        Ok(())
    );
}

#[test]
fn errors_have_line_and_column() {
    let cases = [
        (
            "// 禁止\npermit (principal, action, resource)\nwhen { \"省\" = resource.kind };",
            "line 3, column 8: ",
        ),
        (
            "permit (principal, action, resource);\nforbid (principal, action, resource",
            "line 2, column ",
        ),
        (
            "\nforbid (principal in Role::\"operater\", action, resource);",
            "line 2, column 22: for policy `1`",
        ),
        (
            "forbid (principal, action == Action::\"datacenters.drian\", resource);",
            "line 1, column 30: for policy `1`",
        ),
        (
            "@id(\"x\") forbid (principal, action, resource) when { resource.zone == \"x\" };",
            "line 1, column 54: ",
        ),
        (
            "\nforbid (principal == ?principal, action, resource);",
            "line 2, column 1: ",
        ),
    ];

    for (custom, expected) in cases {
        let reason = Policies::with_custom(custom).unwrap_err().to_string();
        assert!(reason.starts_with(expected), "{reason}");
    }

    assert!(Policies::with_custom("").is_ok() && Policies::with_custom("// none yet").is_ok());
}

#[test]
fn deep_policies_do_not_overflow_stack() {
    let operator = grants(["operator"]);
    let nested = |depth| {
        let condition = format!(
            "{}false{}",
            "[".repeat(depth),
            "].contains(true)".repeat(depth)
        );
        Policies::with_custom(&format!(
            "forbid (principal, action, resource) when {{ {condition} }};"
        ))
    };

    let chained = |length| {
        let condition = "resource.name == \"x\" || ".repeat(length);
        Policies::with_custom(&format!(
            "forbid (principal, action, resource) when {{ {condition} false }};"
        ))
    };

    for policies in [nested(30), chained(90)] {
        let policies = policies.unwrap();
        assert_eq!(
            policies.authorize(
                "li",
                &operator,
                Action::DataCentersDrain,
                &of_kind("datacenters")
            ),
            Ok(())
        );
        assert_eq!(
            policies.authorize_any_scope(
                "li",
                &operator,
                Action::DataCentersDrain,
                "datacenters",
                class_of("datacenters")
            ),
            Ok(())
        );
    }

    for policies in [nested(10_000), chained(10_000)] {
        assert!(policies.unwrap_err().to_string().contains("depth"));
    }
}

#[test]
fn evaluation_error_denies() {
    let operator = grants(["operator"]);
    for effect in ["permit", "forbid"] {
        let custom = format!(
            "{effect} (principal, action == Action::\"datacenters.drain\", resource) when {{ 9223372036854775807 + 1 == 0 }};"
        );
        let policies = Policies::with_custom(&custom).unwrap();
        let denial = policies
            .authorize(
                "li",
                &operator,
                Action::DataCentersDrain,
                &of_kind("datacenters"),
            )
            .unwrap_err();

        assert!(denial.to_string().contains("overflow"), "{denial}");
        assert_eq!(
            policies.authorize("li", &operator, Action::StoreCompact, &Object::default()),
            Ok(())
        );
    }
}

#[test]
fn fail_closed_permits_only_self_service() {
    let policies = Policies::fail_closed("line 7 cannot be read".to_owned());
    let all_roles = Role::ALL.map(Grant::from).into();
    let self_service = [
        Action::HealthRead,
        Action::SessionsCreate,
        Action::SessionsRead,
        Action::SessionsDelete,
        Action::PasswordsChange,
        Action::SecondFactorsChange,
    ];
    assert_eq!(policies.allowed_actions("li", &all_roles), self_service);

    for action in Action::ALL.iter().copied() {
        let decision = policies.authorize("li", &all_roles, action, &Object::default());
        let reason = format!("{action} is denied: line 7 cannot be read");
        let expected = if self_service.contains(&action) {
            Ok(())
        } else {
            Err(reason)
        };
        assert_eq!(decision.map_err(|denial| denial.to_string()), expected);
        assert_eq!(
            policies
                .authorize_any_scope("li", &all_roles, action, "", class_of(""))
                .is_ok(),
            self_service.contains(&action)
        );
    }
}

#[test]
fn requests_conform_to_schema() {
    let full = Object {
        zone: Some("x".to_owned()),
        tenant: Some("y".to_owned()),
        ..unit(["chengdu-1"])
    };
    let all_roles = Role::ALL.into();

    for object in [full, Object::default()] {
        let user = schema::user("li", &all_roles, &Role::ALL.map(Grant::from).into());
        let object = schema::object(&object).unwrap();
        let uids = (user.uid(), object.uid());
        Entities::from_entities([user, object], Some(&schema::SCHEMA)).unwrap();
        for action in schema::SCHEMA.actions() {
            let (user, object) = uids.clone();
            Request::new(
                user,
                action.clone(),
                object,
                Context::empty(),
                Some(&schema::SCHEMA),
            )
            .unwrap();
        }
    }

    assert_eq!(schema::SCHEMA.actions().count(), Action::ALL.len());
}
