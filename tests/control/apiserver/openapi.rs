//! The OpenAPI document, unknown routes, health probes and metrics.

use std::time::Duration;

use dujiang_harness::server::{TestServer, problem};
use dujiang_types::{Code, Problem};
use reqwest::Method;
use serde_json::{Value, json};

#[tokio::test]
async fn serves_every_documented_route() {
    let server = TestServer::with_platform().await;
    let document = server.get("/openapi.json").await;
    let mut operations = 0;
    for (path, item) in document["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys() {
            let path = path
                .replace("{kind}", "units")
                .replace("{name}", "unit-9")
                .replace("{host}", "a");
            let name = method.to_uppercase();
            let mut request = server.request(Method::from_bytes(name.as_bytes()).unwrap(), &path);
            if name == "PUT" || name == "POST" {
                request = request.json(&json!({}));
            }

            let response = request.send().await.unwrap();
            let status = response.status().as_u16();
            operations += 1;
            if status >= 400 {
                let problem = problem(response).await;
                // No telemetry collector runs in this test.
                let expected = [
                    Code::RequestInvalid,
                    Code::NotFound,
                    Code::MetricsUnavailable,
                ];
                let is_unsigned = path.ends_with("/webhook") && problem.code == Code::Forbidden;
                let lacks_host_key =
                    path == "/v1/identities/agent" && problem.code == Code::Forbidden;
                let lacks_repository = problem.detail.starts_with("there is no repository");
                let is_unassigned = problem.code == Code::Forbidden
                    && problem.detail.contains("is not in the assignment");
                assert!(
                    is_unsigned
                        || lacks_host_key
                        || lacks_repository
                        || is_unassigned
                        || expected.contains(&problem.platform_code().unwrap()),
                    "{name} {path}: {problem}"
                );
            } else {
                assert!(
                    item[method]["responses"].get(status.to_string()).is_some(),
                    "{name} {path}: {status}"
                );
            }
        }
    }

    assert_eq!(operations, 139);
}

#[tokio::test]
async fn unknown_routes_return_problems() {
    let server = TestServer::start().await;
    let send = async |method: Method, path: &str| -> Problem {
        problem(server.request(method, path).send().await.unwrap()).await
    };
    assert_eq!(send(Method::GET, "/").await.code, Code::RouteUnknown);
    assert_eq!(
        send(Method::GET, "/v2/units").await.code,
        Code::RouteUnknown
    );
    assert_eq!(
        send(Method::GET, "/v1/operations/op-1/approve").await.code,
        Code::MethodNotAllowed
    );
    assert_eq!(
        send(Method::PATCH, "/v1/units/unit-1").await.code,
        Code::MethodNotAllowed
    );
    assert_eq!(
        send(Method::POST, "/healthz").await.code,
        Code::MethodNotAllowed
    );
    assert_eq!(
        send(Method::GET, "/v1/units/%FF").await.code,
        Code::RequestInvalid
    );
}

#[tokio::test]
async fn health_and_metrics_are_served() {
    let server = TestServer::with_platform().await;
    for path in ["/healthz", "/readyz"] {
        assert_eq!(
            server
                .request(Method::GET, path)
                .send()
                .await
                .unwrap()
                .status(),
            200,
            "{path}"
        );
    }

    // The cache lags slightly behind the last write.
    let text = async {
        loop {
            let text = server
                .request(Method::GET, "/metrics")
                .send()
                .await
                .unwrap()
                .text()
                .await
                .unwrap();

            if text.contains("dujiang_control_datacenters 3")
                && text.contains("dujiang_control_applications 1")
            {
                return text;
            }

            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };

    let text = tokio::time::timeout(dujiang_harness::server::DEADLINE, text)
        .await
        .unwrap();
    assert!(text.ends_with("# EOF\n"));
    assert!(
        text.contains(r#"method="PUT",route="/v1/{kind}/{name}",status="201""#),
        "{text}"
    );
}

fn references(value: &Value, targets: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            if let Some(Value::String(reference)) = map.get("$ref") {
                targets.push(reference.clone());
            }
            map.values().for_each(|value| references(value, targets));
        }
        Value::Array(list) => list.iter().for_each(|value| references(value, targets)),
        _ => {}
    }
}

#[tokio::test]
async fn document_is_self_contained() {
    let document = TestServer::start().await.get("/openapi.json").await;
    assert!(
        document["openapi"].as_str().unwrap().starts_with("3.1."),
        "{}",
        document["openapi"]
    );

    let mut targets = Vec::new();
    references(&document, &mut targets);
    assert!(targets.len() > 20);

    targets.retain(|reference| {
        document
            .pointer(reference.strip_prefix('#').unwrap())
            .is_none()
    });
    assert_eq!(targets, Vec::<String>::new(), "dangling references");

    for (path, item) in document["paths"].as_object().unwrap() {
        let names: Vec<&str> = path.split(['{', '}']).skip(1).step_by(2).collect();
        for (method, operation) in item.as_object().unwrap() {
            let responses = operation["responses"].as_object().unwrap();
            assert!(
                responses
                    .keys()
                    .any(|status| status.starts_with('2') || status == "101"),
                "{method} {path}"
            );
            assert!(
                responses
                    .values()
                    .all(|response| response["description"].is_string()),
                "{method} {path}"
            );

            for name in &names {
                let parameters = operation["parameters"].as_array().unwrap();
                let is = |value: &&Value| {
                    value["in"] == "path" && value["name"] == **name && value["required"] == true
                };
                assert_eq!(
                    parameters.iter().filter(is).count(),
                    1,
                    "{method} {path}: {name}"
                );
            }
        }
    }
}

#[tokio::test]
async fn openapi_reference_is_current() {
    let server = TestServer::start().await;
    let actual = server
        .request(Method::GET, "/openapi.json")
        .send()
        .await
        .unwrap()
        .text()
        .await
        .unwrap();

    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/openapi.json"
    );
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, &actual).unwrap();
    }

    assert!(
        std::fs::read_to_string(path).is_ok_and(|text| text == actual),
        "{path} is stale; rerun with UPDATE=1"
    );
}
