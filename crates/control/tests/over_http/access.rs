//! `docs/access.md` is what the control API does, cell by cell.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dujiang_access::Policies;
use dujiang_types::operation::OperationReply;
use dujiang_types::{Code, Problem};
use reqwest::Method;
use serde_json::{Value, json};

use crate::browser::{Browser, at_work};
use crate::plane::{DEADLINE, Plane, application, data_center, problem, unit};

const DOCUMENT: &str = include_str!("../../../../docs/access.md");

const ROLES: [&str; 6] = ["administrator", "operator", "approver", "application-team", "member", "auditor"];

/// The cells of the table, by call and column.
fn documented() -> BTreeMap<(String, String), String> {
    let cells = |line: &str| {
        line.trim_matches('|')
            .split('|')
            .map(|cell| cell.trim().trim_matches('`').to_owned())
            .collect::<Vec<_>>()
    };
    let (_, rest) = DOCUMENT.split_once("<!-- calls -->").unwrap();
    let rows: Vec<_> = rest
        .lines()
        .skip_while(|line| !line.starts_with('|'))
        .take_while(|line| line.starts_with('|'))
        .collect();
    let heads = cells(rows[0]);
    let mut table = BTreeMap::new();
    for row in &rows[2..] {
        let row = cells(row);
        for (head, cell) in heads.iter().zip(&row).skip(1) {
            table.insert((row[0].clone(), head.clone()), cell.clone());
        }
    }
    table
}

/// Whether who asks gets past the question who they are.
async fn may(browser: &Browser, method: &str, path: &str) -> bool {
    let mut request = browser.request(Method::from_bytes(method.as_bytes()).unwrap(), path);
    if ["PUT", "POST"].contains(&method) {
        request = request.json(&json!({}));
    }
    let response = request.send().await.unwrap();
    if response.status() != 403 {
        assert_ne!(response.status(), 401, "{method} {path}");
        return true;
    }
    let problem: Problem = response.json().await.unwrap();
    assert_eq!(problem.code, Code::Forbidden, "{method} {path}");
    false
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_is_for_whom_the_document_says() {
    let mut plane = Plane::with_platform().await;
    let workbench = plane.open_workbench().await;
    let mut people = BTreeMap::new();
    for role in ROLES {
        people.insert(role, at_work(&plane, workbench, &format!("a-{role}"), &[role]).await);
    }
    let table = documented();
    let mut walked = BTreeSet::new();
    let description = plane.get("/openapi.json").await;
    for (path, item) in description["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys() {
            let method = method.to_uppercase();
            let call = format!("{method} {path}");
            // What ends the session it is asked by is looked at below.
            if call == "DELETE /v1/session" {
                walked.insert(call);
                continue;
            }
            for (role, browser) in &people {
                let of = async |kind: &str| {
                    let path = path.replace("{kind}", kind).replace("{dc}", "a");
                    may(browser, &method, &path.replace("{name}", "x").replace("{id}", "x")).await
                };
                let found = match (of("units").await, of("applications").await) {
                    (true, true) => "yes",
                    (false, false) => "-",
                    (false, true) => "applications",
                    (true, false) => "units",
                };
                let expected = table.get(&(call.clone(), (*role).to_owned())).map(String::as_str);
                assert_eq!(expected, Some(found), "{call} for {role}");
            }
            walked.insert(call);
        }
    }
    let listed: BTreeSet<String> = table.keys().map(|(call, _)| call.clone()).collect();
    assert_eq!(walked, listed, "calls of the API, and of the document");
    for (role, browser) in &people {
        assert!(may(browser, "DELETE", "/v1/session").await, "{role}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_has_not_signed_in_learns_whether_the_workbench_serves_and_nothing_else() {
    let mut plane = Plane::start().await;
    let nobody = Browser::at(plane.open_workbench().await);
    for (path, said) in [("/healthz", "ok\n"), ("/readyz", "ready\n")] {
        let answer = nobody.request(Method::GET, path).send().await.unwrap();
        assert_eq!((answer.status().as_u16(), &*answer.text().await.unwrap()), (200, said), "{path}");
    }
    for path in ["/metrics", "/openapi.json", "/v1/status"] {
        assert_eq!(nobody.get(path).await, 401, "{path}");
    }
}

/// The status of an answer to somebody.
async fn told(browser: &Browser, method: Method, path: &str, body: &Value) -> u16 {
    browser.request(method, path).json(body).send().await.unwrap().status().as_u16()
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_says_in_a_session_which_program_the_platform_starts() {
    let mut plane = Plane::with_platform().await;
    let workbench = plane.open_workbench().await;
    let team = at_work(&plane, workbench, "li", &["application-team"]).await;
    let administrator = at_work(&plane, workbench, "wang", &["administrator"]).await;
    let bank = "/v1/applications/bank";
    let with = |field: &str, value: Value| {
        let mut bank = application();
        bank["spec"][field] = value;
        bank
    };
    assert_eq!(told(&team, Method::PUT, bank, &with("instances", json!(2))).await, 200);
    for (field, value) in [
        ("program", json!("/bin/sh")),
        ("args", json!(["--identity", "/etc/shadow"])),
        ("auth", json!({"issuer": "http://127.0.0.1:1", "audience": "bank"})),
        ("env", json!({"LD_PRELOAD": "/tmp/mine.so"})),
    ] {
        let changed = with(field, value);
        for who in [&team, &administrator] {
            assert_eq!(told(who, Method::PUT, bank, &changed).await, 403, "{field}");
        }
        plane.put(bank, &changed).await;
        plane.put(bank, &application()).await;
    }
    let new = with("port", json!(9_100));
    assert_eq!(told(&team, Method::PUT, "/v1/applications/cards", &new).await, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_disabled_comes_with_no_certificate_either() {
    let plane = Plane::start().await;
    let li = json!({"roles": ["operator"]});
    let disabled = json!({"roles": ["operator"], "disabled": true});
    let until = async |status: u16| {
        let began = Instant::now();
        let ask = || plane.request_as("operator/li", Method::GET, "/v1/status").send();
        while ask().await.unwrap().status() != status {
            assert!(began.elapsed() < DEADLINE, "never {status}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    until(200).await;
    for (user, status) in [(&li, 200), (&disabled, 403), (&li, 200)] {
        plane.put("/v1/users/li", user).await;
        until(status).await;
    }
    let refused = plane.get("/v1/audit?user=li&result=identity.forbidden").await;
    assert_eq!(refused["items"][0]["action"], "status.read", "{refused}");
    // Nobody keeps the platform itself out.
    let platform = problem(plane.try_put("/v1/users/supervisor", &disabled).await).await;
    assert_eq!(platform.code, Code::RequestInvalid);
}

fn move_to(dc: &str) -> Value {
    json!({"work": {"name": "move", "unit": "unit-1", "to": dc}, "asked_by": ""})
}

#[tokio::test(flavor = "multi_thread")]
async fn who_operates_one_data_center_changes_no_other() {
    let mut plane = Plane::with_platform().await;
    let workbench = plane.open_workbench().await;
    plane.put("/v1/units/unit-1", &unit("0-16383", 5401, "zero")).await;
    let here = at_work(&plane, workbench, "li", &["operator@a"]).await;
    let both = at_work(&plane, workbench, "wang", &["operator@a", "operator@b"]).await;

    for (path, body, status) in [
        ("/v1/sites/a/drain", json!({}), 200),
        ("/v1/sites/b/drain", json!({}), 403),
        ("/v1/sites/a/undrain", json!({}), 200),
        ("/v1/units/unit-1/allow-failover", json!({}), 200),
        ("/v1/units/unit-1/rebuild", json!({"dc": "a"}), 409),
        ("/v1/units/unit-1/rebuild", json!({"dc": "b"}), 403),
        ("/v1/operations", move_to("b"), 403),
        ("/v1/examinations", json!({"unit": "unit-1", "dc": "a", "trial": false}), 201),
        ("/v1/examinations", json!({"unit": "unit-1", "dc": "b", "trial": false}), 403),
        // What is in no data center is not in theirs.
        ("/v1/store/compact", json!({}), 403),
    ] {
        assert_eq!(told(&here, Method::POST, path, &body).await, status, "{path} {body}");
    }
    for path in ["/v1/units/unit-1", "/v1/datacenters/b", "/v1/readiness"] {
        assert_eq!(here.get(path).await, 200, "{path}: they see how the others are");
    }
    let refused = plane.get("/v1/audit?user=li&result=identity.forbidden").await;
    let actions: Vec<_> = refused["items"].as_array().unwrap().iter().map(|entry| &entry["action"]).collect();
    assert_eq!(
        actions,
        ["store.compact", "readiness.examine", "operations.create", "units.rebuild", "sites.drain"]
    );

    // It takes who answers for where a unit leaves and for where it goes. Nothing serves here, so it goes nowhere.
    assert_eq!(told(&both, Method::POST, "/v1/operations", &move_to("b")).await, 409);
    assert_eq!(told(&both, Method::POST, "/v1/operations", &move_to("c")).await, 403);
    let nowhere = plane.try_put("/v1/users/zhao", &json!({"roles": ["operator@x"]})).await;
    let nowhere = problem(nowhere).await;
    assert!(nowhere.code == Code::RequestInvalid && nowhere.detail.contains("no data center x"), "{nowhere}");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_approves_for_one_data_center_approves_for_no_other() {
    let mut plane = Plane::with_platform().await;
    let workbench = plane.open_workbench().await;
    plane.put("/v1/datacenters/d", &data_center(14)).await;
    let of_d = at_work(&plane, workbench, "li", &["approver@d"]).await;
    let of_a = at_work(&plane, workbench, "wang", &["approver@a"]).await;
    // Only who approves everything is a second person for everything.
    at_work(&plane, workbench, "zhao", &["approver"]).await;
    let approval = |asked: OperationReply| format!("/v1/operations/{}/approve", asked.operation.name);

    let asked = plane.try_put("/v1/users/sun", &json!({"roles": ["member"]})).await;
    let person = approval(asked.json().await.unwrap());
    let asked = plane.request(Method::DELETE, "/v1/datacenters/d").send().await.unwrap();
    let deletion = approval(asked.json().await.unwrap());
    assert_eq!(told(&of_d, Method::POST, &person, &json!({})).await, 403, "people are in no data center");
    assert_eq!(told(&of_a, Method::POST, &deletion, &json!({})).await, 403);
    assert_eq!(told(&of_d, Method::POST, &deletion, &json!({})).await, 200);
}

#[test]
fn the_documents_examples_are_policies() {
    let text = DOCUMENT.split("```\n").find(|block| block.contains("@id(")).unwrap();
    assert_eq!(Policies::with(text).map(drop), Ok(()));
}

/// Writes the bank's own policies.
fn write_policies(plane: &Plane, text: &str) {
    let file = plane.policies.with_file_name("access.cedar");
    std::fs::write(&file, text).unwrap();
    std::fs::write(&plane.policies, json!({"policies": file}).to_string()).unwrap();
}

/// Waits until somebody may read something, or may not any more.
async fn until(browser: &Browser, path: &str, status: u16) {
    let began = Instant::now();
    while browser.get(path).await != status {
        assert!(began.elapsed() < DEADLINE, "{path} never answers {status}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

const OWN: &str = r#"
@id("the core is for two people at its own desk")
forbid (principal, action, resource) when { resource has zone && resource.zone == "core" };
@id("qingshen")
forbid (principal, action == Action::"operations.create", resource)
when { resource has tenant && resource.tenant == "qingshen" };
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_bank_forbids_by_zone_and_tenant_what_roles_permit() {
    let mut plane = Plane::with_platform().await;
    let workbench = plane.open_workbench().await;
    plane.put("/v1/units/unit-1", &unit("0-16383", 5401, "zero")).await;
    let li = at_work(&plane, workbench, "li", &["administrator", "operator"]).await;
    let labelled = |mut body: Value, name: &str, label: &str| {
        body["labels"] = json!({name: label});
        body
    };
    plane.put("/v1/datacenters/b", &labelled(data_center(12), "zone", "core")).await;
    assert_eq!(told(&li, Method::POST, "/v1/operations", &move_to("b")).await, 409, "nothing serves");
    write_policies(&plane, OWN);
    until(&li, "/v1/datacenters/b", 403).await;

    assert_eq!(told(&li, Method::POST, "/v1/sites/a/drain", &json!({})).await, 200);
    let drain = li.request(Method::POST, "/v1/sites/b/drain").send().await.unwrap();
    let drain = problem(drain).await;
    assert!(drain.code == Code::Forbidden && drain.detail.contains("at its own desk"), "{drain}");
    assert_eq!(told(&li, Method::POST, "/v1/operations", &move_to("b")).await, 403, "into the zone");
    assert_eq!(told(&li, Method::POST, "/v1/operations", &move_to("c")).await, 409);
    // Nobody gets something into the zone, or out of it, by saying so.
    let into = labelled(data_center(13), "zone", "core");
    assert_eq!(told(&li, Method::PUT, "/v1/datacenters/c", &into).await, 403);
    let out_of = labelled(data_center(12), "zone", "dmz");
    assert_eq!(told(&li, Method::PUT, "/v1/datacenters/b", &out_of).await, 403);

    // What a unit says nothing about, its application does.
    plane.put("/v1/applications/bank", &labelled(application(), "tenant", "qingshen")).await;
    assert_eq!(told(&li, Method::POST, "/v1/operations", &move_to("c")).await, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_that_cannot_be_read_stop_people_and_no_machine() {
    let mut plane = Plane::with_platform().await;
    let workbench = plane.open_workbench().await;
    let li = at_work(&plane, workbench, "li", &["administrator"]).await;
    write_policies(&plane, "permit (principal, action, resource) when { resource.colour == 1 };");
    until(&li, "/v1/status", 403).await;
    let why = problem(li.request(Method::GET, "/v1/datacenters").send().await.unwrap()).await;
    assert!(why.detail.contains("access.cedar: line 1, column"), "{why}");
    let tokens = li.request(Method::POST, "/v1/users/li/tokens").json(&json!({"ttl_s": 60}));
    assert_eq!(tokens.send().await.unwrap().status(), 403, "nor anything with themselves");
    let certificate = plane.request(Method::GET, "/v1/status").send().await.unwrap();
    assert_eq!(certificate.status(), 403, "a person with a certificate is a person");
    for machine in ["dc/a/agent", "dc/a/gateway"] {
        let answer = plane.request_as(machine, Method::GET, "/v1/status").send().await.unwrap();
        assert_eq!(answer.status(), 200, "{machine}");
    }
    let routing = plane.request_as("dc/a/gateway", Method::GET, "/v1/routing").send().await.unwrap();
    assert_eq!(routing.status(), 200);

    // A server that starts with them knows no better, and emptied they permit nothing.
    plane.kill();
    write_policies(&plane, "");
    plane.start_beside("control", "127.0.0.1:0").await;
    let certificate = problem(plane.request(Method::GET, "/v1/status").send().await.unwrap()).await;
    assert!(certificate.detail.contains("there is nothing in it"), "{certificate}");
    write_policies(&plane, OWN);
    plane.until_it_leads().await;
}
