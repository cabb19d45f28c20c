//! The backups of machines and volumes in the platform's status.

use dujiang_harness::fake_incus;
use dujiang_harness::server::TestServer;
use dujiang_harness::tenants::make_cloud;
use serde_json::json;

use crate::apiserver::deletion::delete;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extended: starts a control plane"]
async fn failing_backups_of_disks_are_problems_until_the_disks_are_deleted() {
    let server = TestServer::with_platform().await;
    make_cloud(&server).await;
    fake_incus::add_pool(&server, "dev-test").await;

    // Without a repository, every backup fails.
    let backup = json!({"interval_hours": 24, "retention": 2});
    let machine = json!({"spec": {"flavor": "small", "image": "linux", "backup": backup}});
    let volume = json!({"spec": {"size_gib": 1, "backup": backup}});
    for (kind, document) in [("machine", machine), ("volume", volume)] {
        let path = format!("/v1/{kind}s/web?scope=emei/web/dev");
        let title = format!("the backups of the {kind} emei/web/dev/web are failing or overdue");
        server.put(&path, &document).await;
        server
            .wait_for("/v1/status", |status| {
                status["summary"]["problems"].to_string().contains(&title)
            })
            .await;

        let (code, body) = delete(&server, &path).await;
        assert!(code < 300, "{body}");
        server
            .wait_for("/v1/status", |status| status["backup_faults"][0].is_null())
            .await;
    }
}
