//! Tests that `store restore` gives nobody's access back, against a real control server.

use std::fs;

use dujiang_access::api::User;
use dujiang_local::data_dir::{DataDir, REDB_FILE};
use dujiang_service::layout::MARKER_FILE;

use crate::approvals::requested;
use crate::login::PASSWORD;
use crate::support::{EXAMPLE, TestServer, dujiang, printed};

const RESTORE: &str = "store restore backup.store --yes";

impl TestServer {
    /// Runs a command as root on the control host, and returns its output.
    async fn on_host(&self, line: &str) -> String {
        let mut command = dujiang();
        command.args(line.split(' ')).args(["--data", "."]);
        let output = command.current_dir(self.dir.path()).output().await.unwrap();
        assert!(output.status.success(), "{line}: {}", printed(&output));
        printed(&output)
    }

    async fn add_user(&self, name: &str, role: &str) {
        let create = ["user", "create", name, "--role", role, "-o", "json"];
        let user: User = serde_json::from_slice(&self.as_operator(&create).await.stdout).unwrap();
        self.set_password(name, &user.one_time_password.unwrap())
            .await;
    }

    async fn can_sign_in(&self, name: &str) -> bool {
        let login = ["login", &self.console, "--user", name];
        self.run(&login, &format!("{PASSWORD}\n"))
            .await
            .status
            .success()
    }
}

/// A server whose directory counts as a platform's data directory.
async fn restorable() -> TestServer {
    let server = TestServer::start().await;
    let empty = tempfile::tempdir().unwrap();
    let marker = DataDir::create(empty.path()).unwrap().join(MARKER_FILE);
    fs::copy(marker, server.path(MARKER_FILE)).unwrap();
    server
}

/// A server with the users li, wang and the approver sun. After its backup, li was disabled, and the server stopped.
async fn after_departure() -> TestServer {
    let mut server = restorable().await;
    for (name, role) in [("li", "auditor"), ("wang", "auditor"), ("sun", "approver")] {
        server.add_user(name, role).await;
    }
    server.expect("store backup backup.store", 0, "").await;
    server.expect("user disable li", 0, "").await;
    server.stop().await;
    server
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn user_who_has_left_stays_disabled() {
    let mut server = after_departure().await;
    let restored = server.on_host(RESTORE).await;
    assert!(!restored.contains("locked"), "{restored}");

    server.resume().await;
    assert!(!server.can_sign_in("li").await);
    assert!(server.can_sign_in("wang").await);
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn replaced_secret_stays_replaced() {
    let mut server = restorable().await;
    server.apply(EXAMPLE).await;
    let stored = async |server: &TestServer| {
        let secret = server
            .as_operator(&["get", "secret", "bank", "-o", "json"])
            .await;
        let secret: serde_json::Value = serde_json::from_slice(&secret.stdout).unwrap();
        secret["spec"]["secrets"].clone()
    };

    server.set_secret("bank", "signing", "leaked").await;
    server.set_secret("bank", "sms", "leaked").await;
    let leaked = stored(&server).await;
    server.expect("store backup backup.store", 0, "").await;
    server.set_secret("bank", "signing", "new").await;
    server.expect("secret unset bank sms", 0, "").await;
    let replaced = stored(&server).await;
    assert!(replaced["signing"] != leaked["signing"] && replaced["sms"].is_null());
    server.stop().await;

    let restored = server.on_host(RESTORE).await;
    assert!(!restored.contains("secrets/bank"), "{restored}");
    server.resume().await;
    assert_eq!(stored(&server).await, replaced);
    server.stop().await;

    fs::remove_file(server.path(REDB_FILE)).unwrap();
    let restored = server.on_host(RESTORE).await;
    assert!(
        restored.contains("replaced since: secrets/bank"),
        "{restored}"
    );
}

#[tokio::test]
#[ignore = "extended: starts a control plane"]
async fn two_people_unlock_the_accounts_after_the_store_was_lost() {
    let mut server = after_departure().await;
    fs::remove_file(server.path(REDB_FILE)).unwrap();
    let restored = server.on_host(RESTORE).await;
    assert!(restored.contains(": li, sun, wang\n"), "{restored}");

    fs::remove_file(server.path("zhang.pem")).unwrap();
    server
        .on_host("operator create zhang --out zhang.pem")
        .await;
    server
        .on_host("operator create second --out second.pem")
        .await;
    server.resume().await;
    for name in ["li", "wang"] {
        assert!(!server.can_sign_in(name).await, "{name}");
    }

    let approve = async |change: &str| {
        let request = server.expect(change, 0, "dujiang approve").await;
        let name = requested(&request);
        let url = &server.control;
        let approval = format!("approve {name} --yes --identity second.pem --control {url}");
        let approved = server.on_host(&approval).await;
        request + &approved
    };
    approve("user enable wang").await;
    assert!(!server.can_sign_in("wang").await);

    let reset = approve("user reset wang").await;
    let shares = reset
        .lines()
        .filter_map(|line| line.split_once("shown only once: "));
    let shares: Vec<&str> = shares.map(|(_, share)| share).collect();
    server.set_password("wang", &shares.join("-")).await;
    assert!(server.can_sign_in("wang").await);
}
