//! Tests that a process survives when its log cannot be written.

use crate::support::TestServer;

#[tokio::test]
async fn survives_unwritable_log() {
    TestServer::with(None, "/dev/full")
        .await
        .expect("get units", 0, "no units")
        .await;
}
