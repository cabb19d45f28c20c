//! The members of a service when hosts fail: their placement, their replacement and the recovery from one survivor.

use std::time::Duration;

use dujiang_api::ConditionStatus;
use dujiang_api::application::member_set::MemberRecovery;
use dujiang_api::operation::OperationState;
use dujiang_api::service::ServiceMemberState::{NotReady, Ready, Unknown, Writer};
use dujiang_harness::approvals::{approval, expect_awaiting};
use dujiang_harness::browser::signed_in;
use dujiang_harness::fake_hosts;
use dujiang_harness::fleet::UNIT;
use dujiang_harness::host_model::conformance::Suite;
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::send;
use reqwest::Method;
use serde_json::json;

use super::platform::{CLASS, PROD, Platform, class};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn fake_members_conform() {
    let server = TestServer::with_platform().await;
    fake_hosts::add_repository(&server, &server.files).await;
    let _hosts = fake_hosts::start(&server).await;
    server.put(CLASS, &class("serve")).await;
    server
        .put(
            "/v1/services/orders",
            &json!({"spec": {"class": "example"}}),
        )
        .await;

    let suite = Suite {
        operator: &fake_hosts::client(&server, "operator/tester"),
        unit: UNIT.parse().unwrap(),
    };
    Box::pin(suite.check_service(&"orders".parse().unwrap())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn member_stays_with_its_volume_until_it_is_replaced() {
    let platform = Box::pin(Platform::with_service(PROD)).await;
    let Platform { hosts, server, .. } = &platform;
    let replacement = |dc: &str| json!({"application": platform.id(), "dc": dc});
    platform.put_caller().await;
    platform
        .until_reason(PROD, "web", "runs in its data centers")
        .await;
    let routes = platform.members().routes;

    platform
        .assert_refused(
            "drain-host",
            &json!({"host": "a2"}),
            "has the volume of a member",
        )
        .await;

    // After each jump of the clock, the other hosts report again. An ordinary instance would move to the host `a`.
    platform.set_down(&["a2"]);
    for _ in 0..2 {
        server.advance(Duration::from_secs(40)).await;
        platform.until_states([Unknown, Writer, Ready]).await;
    }
    assert_eq!(platform.members().routes, routes);
    let conditions = platform.service().status.conditions;
    assert_eq!(
        [conditions[0].status, conditions[1].status],
        [ConditionStatus::True, ConditionStatus::False],
        "{conditions:?}"
    );

    platform
        .assert_refused(
            "replace-member",
            &replacement("b"),
            "must have caught up first; orders-0",
        )
        .await;

    hosts.run(server, "replace-member", replacement("a")).await;
    let routes = platform.members().routes;
    assert_eq!(routes.members[0].host.as_ref().unwrap().as_str(), "a");
    assert_eq!(platform.volumes(), [1, 0, 0]);
    assert_eq!(
        platform.application("web").status.bindings["orders"].routes,
        routes
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn recovery_needs_a_lost_majority_and_two_people() {
    const KIND: &str = "recover-members";

    let mut platform = Box::pin(Platform::with_service(PROD)).await;
    let console = platform.server.open_console().await;
    let server = &platform.server;
    let tenant = signed_in(server, console, "li", &["tenant-admin@emei"]).await;
    let params = json!({"application": "orders", "dc": "c"});

    platform.set_down(&["a2"]);
    platform.until_states([Unknown, Writer, Ready]).await;
    platform
        .assert_refused(KIND, &params, "orders-1 can commit")
        .await;

    platform.set_unready("b");
    platform.set_unready("c");
    platform.until_states([Unknown, NotReady, NotReady]).await;
    platform
        .assert_refused(KIND, &params, "orders-1 also has data")
        .await;

    platform.set_down(&["a2", "b"]);
    platform.until_states([Unknown, Unknown, NotReady]).await;
    let lost = json!({"application": "orders", "dc": "b"});
    platform
        .assert_refused(KIND, &lost, "orders-1 reports no data")
        .await;

    let request = json!({"type": KIND, "params": params});
    let (status, body) = send(
        &tenant,
        Method::POST,
        &format!("/v1/operations?scope={PROD}"),
        &request,
    )
    .await;
    assert_eq!(status, 403, "{body}");

    let requested = expect_awaiting(platform.request(KIND, &params).await).await;
    let shown = json!(requested.operation).to_string();
    assert!(
        shown.contains("position 1841") && shown.contains("The writes of the last second."),
        "{shown}"
    );

    let approval = format!("{}?scope={PROD}", approval(&requested));
    let approve = async |caller: &str| {
        let response = server
            .request_as(caller, Method::POST, &approval)
            .send()
            .await;
        response.unwrap().status()
    };
    assert_eq!(approve("operator/tester").await, 409);
    assert_eq!(platform.members().recovery, None);
    assert_eq!(approve("operator/another").await, 200);

    platform.set_healthy();
    let finished = platform.finish(&requested.operation).await;
    assert_eq!(
        finished.status.state,
        OperationState::Succeeded,
        "{finished:?}"
    );
    assert_eq!(
        platform.members().recovery,
        Some(MemberRecovery {
            number: 1,
            survivor: 2
        })
    );
    assert_eq!(platform.volumes(), [1, 1, 0]);

    platform.set_down(&[]);
    platform.until_updated().await;
}
