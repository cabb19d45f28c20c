use cedar_policy::{Context, Entities, Request};

use super::*;

fn dc(name: &str) -> DcId {
    DcId::new(name).unwrap()
}

fn grants<const N: usize>(texts: [&str; N]) -> BTreeSet<Grant> {
    texts.into_iter().map(|text| text.parse().unwrap()).collect()
}

fn of_kind(kind: &str) -> Object {
    Object { kind: kind.to_owned(), ..Object::default() }
}

fn unit<const N: usize>(data_centers: [&str; N]) -> Object {
    let data_centers = data_centers.into_iter().map(dc).collect();
    Object { name: "unit-1".to_owned(), data_centers, ..of_kind("units") }
}

/// The table that stood in place of our policies. `docs/access.md` shows it.
fn table(role: Role, action: Action, kind: &str) -> bool {
    match action {
        Action::HealthRead
        | Action::DescriptionRead
        | Action::StatusRead
        | Action::SessionsBegin
        | Action::SessionsRead
        | Action::SessionsEnd
        | Action::PasswordsChange
        | Action::SecondFactorsChange => true,
        Action::MetricsRead
        | Action::RoutingRead
        | Action::ResourcesRead
        | Action::ReadinessRead
        | Action::EvidenceRead => role != Role::Member,
        Action::BooksRead => !matches!(role, Role::Member | Role::ApplicationTeam),
        Action::LogsRead => matches!(role, Role::Operator | Role::ApplicationTeam | Role::Auditor),
        Action::ResourcesWrite | Action::ResourcesDelete => {
            role == Role::Administrator || role == Role::ApplicationTeam && kind == "applications"
        }
        Action::TokensWrite
        | Action::UsersWrite
        | Action::AccessTokensWrite
        | Action::AppTokensIssue
        | Action::StoreBackup => role == Role::Administrator,
        Action::TokensRead | Action::UsersRead | Action::AccessTokensRead | Action::AuditRead => {
            matches!(role, Role::Administrator | Role::Auditor)
        }
        Action::OperationsCreate
        | Action::UnitsAllowFailover
        | Action::UnitsRebuild
        | Action::SitesDrain
        | Action::AlertsSilence
        | Action::ReadinessExamine
        | Action::EvidenceCreate
        | Action::StoreCompact => role == Role::Operator,
        Action::OperationsApprove | Action::OperationsRefuse => role == Role::Approver,
        Action::MachinesJoin | Action::IdentitiesCertify | Action::AgentsReport | Action::GatewaysReport => {
            false
        }
    }
}

#[test]
fn ours_permit_what_the_table_says() {
    let policies = Policies::built_in();
    for role in Role::ALL {
        let grants = BTreeSet::from([role.into()]);
        let offered = policies.anywhere("li", &grants);
        for action in Action::ALL.iter().copied() {
            for kind in ["applications", "units", "operations", ""] {
                let object = Object { data_centers: [dc("chengdu-1")].into(), ..of_kind(kind) };
                let decisions = [
                    policies.decide("li", &grants, action, &of_kind(kind)),
                    policies.decide("li", &grants, action, &object),
                    policies.may_somewhere("li", &grants, action, kind),
                ];
                let due = table(role, action, kind);
                assert_eq!(decisions.map(|decision| decision.is_ok()), [due; 3], "{role} {action} {kind}");
            }
            assert_eq!(offered.contains(&action), table(role, action, "applications"), "{role} {action}");
        }
    }
}

#[test]
fn every_action_is_decided() {
    let policies = Policies::built_in();
    let everything = Role::ALL.map(Grant::from).into();
    for action in Action::ALL.iter().copied() {
        match policies.decide("li", &everything, action, &of_kind("applications")) {
            Ok(()) => {}
            Err(Refusal::Forbidden { policy, .. }) => assert_eq!(policy, "machines", "{action}"),
            Err(refusal) => panic!("no policy is about it: {refusal}"),
        }
    }
}

#[test]
fn nobody_is_a_machine() {
    let everything = Role::ALL.map(Grant::from).into();
    let policies = Policies::with("permit (principal, action, resource);").unwrap();
    let refused = |action: &Action| policies.decide("li", &everything, *action, &Object::default()).is_err();
    let refused: Vec<Action> = Action::ALL.iter().copied().filter(refused).collect();
    let machines =
        [Action::MachinesJoin, Action::IdentitiesCertify, Action::AgentsReport, Action::GatewaysReport];
    assert_eq!(refused, machines);
    assert!(policies.decide("li", &[].into(), Action::StatusRead, &Object::default()).is_err());
}

#[test]
fn roles_add_up_and_refusals_name_them() {
    let policies = Policies::built_in();
    let decide = |grants: &BTreeSet<Grant>| {
        let decision = policies.decide("li", grants, Action::OperationsApprove, &of_kind("operations"));
        decision.map_err(|refusal| refusal.to_string())
    };
    assert_eq!(decide(&grants(["operator", "approver"])), Ok(()));
    let refused = decide(&grants(["operator", "approver@chengdu-1"]));
    assert_eq!(refused, Err("operations.approve is not for operator, approver@chengdu-1".to_owned()));
    let refused = decide(&[].into());
    assert_eq!(refused, Err("operations.approve is forbidden by policy no-role".to_owned()));
}

#[test]
fn who_has_a_role_for_a_data_center_changes_only_what_lies_in_it() {
    let policies = Policies::built_in();
    let may = |grants: &BTreeSet<Grant>, object: &Object| {
        assert!(policies.may_somewhere("li", grants, Action::OperationsCreate, "operations").is_ok());
        assert!(policies.decide("li", grants, Action::LogsRead, object).is_ok(), "everybody of them looks");
        policies.decide("li", grants, Action::OperationsCreate, object).is_ok()
    };
    let one = grants(["operator@chengdu-1"]);
    assert!(may(&one, &unit(["chengdu-1"])));
    assert!(!may(&one, &unit(["guiyang-1"])));
    assert!(!may(&one, &unit(["chengdu-1", "guiyang-1"])), "from there to elsewhere");
    assert!(!may(&one, &unit([])), "what lies in no data center is everybody's");
    let two = grants(["operator@chengdu-1", "operator@guiyang-1"]);
    assert!(may(&two, &unit(["chengdu-1", "guiyang-1"])));
    assert!(!may(&two, &unit(["chengdu-1", "guiyang-1", "kunming-1"])));
    // Another role does not make up for it.
    let mixed = grants(["operator@chengdu-1", "approver@guiyang-1"]);
    assert!(!may(&mixed, &unit(["chengdu-1", "guiyang-1"])));
    assert!(may(&grants(["operator", "operator@chengdu-1"]), &unit(["guiyang-1"])));
}

const OWN: &str = r#"
// Nothing is changed in the zone of cards but by administrators.
@id("cards")
forbid (principal, action in [Action::"sites.drain", Action::"resources.write"], resource)
when { resource has zone && resource.zone == "cards" }
unless { principal in Role::"administrator" };

permit (principal == User::"wang", action == Action::"resources.write", resource)
when { resource has tenant && resource.tenant == "emei" };
"#;

#[test]
fn a_bank_forbids_by_zone_and_permits_by_tenant() {
    let policies = Policies::with(OWN).unwrap();
    let cards = Object { zone: Some("cards".to_owned()), ..unit(["chengdu-1"]) };
    let emei = Object { tenant: Some("emei".to_owned()), ..unit(["chengdu-1"]) };
    let drain = |grants: &BTreeSet<Grant>, object| policies.decide("li", grants, Action::SitesDrain, object);
    assert_eq!(drain(&grants(["operator"]), &emei), Ok(()));
    let refusal = drain(&grants(["operator"]), &cards).unwrap_err();
    assert_eq!(refusal.to_string(), "sites.drain is forbidden by policy 1 (cards)");
    assert_eq!(drain(&grants(["operator", "administrator"]), &cards), Ok(()));

    let auditor = grants(["auditor"]);
    let write = |user, object| policies.decide(user, &auditor, Action::ResourcesWrite, object).is_ok();
    assert!(write("wang", &emei));
    assert!(!write("li", &emei));
    assert!(!write("wang", &unit(["chengdu-1"])));
    // It is not known yet whose it is.
    assert!(policies.may_somewhere("wang", &auditor, Action::ResourcesWrite, "units").is_ok());
    assert!(policies.may_somewhere("li", &auditor, Action::ResourcesWrite, "units").is_err());
    assert!(policies.anywhere("wang", &auditor).contains(&Action::ResourcesWrite));
}

#[test]
fn the_documentation_shows_policies_that_hold() {
    let text = include_str!("../../../../docs/access.md");
    let shown = text.split("```").skip(1).step_by(2).filter(|block| block.contains("forbid ("));
    let read: Vec<Policies> = shown.map(|own| Policies::with(own).unwrap()).collect();
    assert_eq!(read.len(), 1);
}

#[test]
fn what_is_permitted_for_an_object_is_not_refused_before_it_is_known() {
    let rests = [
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
    let objects = [unit([]), unit(["chengdu-1"]), Object { zone: Some("x".to_owned()), ..of_kind("sites") }];
    let people = [grants(["operator"]), grants(["operator@chengdu-1", "approver@guiyang-1"])];
    let mut permitted = 0;
    for rest in rests {
        let permit = format!("permit (principal, action == Action::\"users.write\", {rest}");
        let forbid = format!("forbid (principal, action == Action::\"operations.create\", {rest}");
        let policies = Policies::with(&format!("{permit}\n{forbid}")).unwrap();
        for (who, object) in people.iter().flat_map(|who| objects.iter().map(move |object| (who, object))) {
            for action in [Action::UsersWrite, Action::OperationsCreate] {
                if policies.decide("li", who, action, object).is_ok() {
                    permitted += 1;
                    assert_eq!(policies.may_somewhere("li", who, action, &object.kind), Ok(()), "{rest}");
                    assert!(policies.anywhere("li", who).contains(&action), "{rest}");
                }
            }
        }
    }
    assert!(permitted > 30, "only {permitted} were permitted");
}

#[test]
fn what_is_forbidden_for_everything_is_refused_at_once() {
    let policies =
        Policies::with("forbid (principal, action == Action::\"sites.drain\", resource is Object);").unwrap();
    let operator = grants(["operator"]);
    assert!(policies.decide("li", &operator, Action::SitesDrain, &of_kind("sites")).is_err());
    let own = r#"forbid (principal, action, resource) when { resource.kind == "sites" };"#;
    let policies = Policies::with(own).unwrap();
    let refusal = policies.may_somewhere("li", &operator, Action::SitesDrain, "sites").unwrap_err();
    assert_eq!(refusal.to_string(), "sites.drain is forbidden by policy 1");
    assert_eq!(policies.may_somewhere("li", &operator, Action::SitesDrain, "units"), Ok(()));
}

#[test]
fn faults_of_own_policies_are_named_by_line_and_column() {
    let cases = [
        (
            "// 禁止\npermit (principal, action, resource)\nwhen { \"省\" = resource.kind };",
            "line 3, column 8: ",
        ),
        ("permit (principal, action, resource);\nforbid (principal, action, resource", "line 2, column "),
        (
            "\nforbid (principal in Role::\"operater\", action, resource);",
            "line 2, column 22: for policy `1`",
        ),
        (
            "forbid (principal, action == Action::\"sites.drian\", resource);",
            "line 1, column 30: for policy `1`",
        ),
        (
            "@id(\"x\") forbid (principal, action, resource) when { resource.zone == \"x\" };",
            "line 1, column 54: ",
        ),
        ("\nforbid (principal == ?principal, action, resource);", "line 2, column 1: "),
    ];
    for (own, said) in cases {
        let why = Policies::with(own).unwrap_err().to_string();
        assert!(why.starts_with(said), "{why}");
    }
    assert!(Policies::with("").is_ok() && Policies::with("// none yet").is_ok());
}

#[test]
fn a_policy_may_be_long_and_cannot_exhaust_the_stack() {
    let operator = grants(["operator"]);
    let nested = |depth| {
        let condition = format!("{}false{}", "[".repeat(depth), "].contains(true)".repeat(depth));
        Policies::with(&format!("forbid (principal, action, resource) when {{ {condition} }};"))
    };
    let chained = |length| {
        let condition = "resource.name == \"x\" || ".repeat(length);
        Policies::with(&format!("forbid (principal, action, resource) when {{ {condition} false }};"))
    };
    for policies in [nested(30), chained(90)] {
        let policies = policies.unwrap();
        assert_eq!(policies.decide("li", &operator, Action::SitesDrain, &of_kind("sites")), Ok(()));
        assert_eq!(policies.may_somewhere("li", &operator, Action::SitesDrain, "sites"), Ok(()));
    }
    for policies in [nested(10_000), chained(10_000)] {
        assert!(policies.unwrap_err().to_string().contains("depth"));
    }
}

#[test]
fn a_policy_that_cannot_be_evaluated_refuses() {
    let operator = grants(["operator"]);
    for effect in ["permit", "forbid"] {
        let own = format!(
            "{effect} (principal, action == Action::\"sites.drain\", resource) when {{ 9223372036854775807 + 1 == 0 }};"
        );
        let policies = Policies::with(&own).unwrap();
        let refusal = policies.decide("li", &operator, Action::SitesDrain, &of_kind("sites")).unwrap_err();
        assert!(refusal.to_string().contains("overflow"), "{refusal}");
        assert_eq!(policies.decide("li", &operator, Action::StoreCompact, &Object::default()), Ok(()));
    }
}

#[test]
fn without_policies_people_sign_in_and_out() {
    let policies = Policies::refusing("line 7 cannot be read".to_owned());
    let everything = Role::ALL.map(Grant::from).into();
    let oneself = [
        Action::HealthRead,
        Action::SessionsBegin,
        Action::SessionsRead,
        Action::SessionsEnd,
        Action::PasswordsChange,
        Action::SecondFactorsChange,
    ];
    assert_eq!(policies.anywhere("li", &everything), oneself);
    for action in Action::ALL.iter().copied() {
        let decision = policies.decide("li", &everything, action, &Object::default());
        let why = format!("{action} is refused: line 7 cannot be read");
        let due = if oneself.contains(&action) { Ok(()) } else { Err(why) };
        assert_eq!(decision.map_err(|refusal| refusal.to_string()), due);
        assert_eq!(policies.may_somewhere("li", &everything, action, "").is_ok(), oneself.contains(&action));
    }
}

#[test]
fn what_policies_are_asked_is_what_they_are_validated_for() {
    let full = Object { zone: Some("x".to_owned()), tenant: Some("y".to_owned()), ..unit(["chengdu-1"]) };
    let everything = Role::ALL.into();
    for object in [full, Object::default()] {
        let user = schema::user("li", &everything, &everything);
        let object = schema::object(&object).unwrap();
        let uids = (user.uid(), object.uid());
        Entities::from_entities([user, object], Some(&schema::SCHEMA)).unwrap();
        for action in schema::SCHEMA.actions() {
            let (user, object) = uids.clone();
            Request::new(user, action.clone(), object, Context::empty(), Some(&schema::SCHEMA)).unwrap();
        }
    }
    assert_eq!(schema::SCHEMA.actions().count(), Action::ALL.len());
}
