//! Tests that metrics are collected and replicated again after a disk was full.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::Command;

use jiff::Timestamp;

use crate::fixture::Fixture;

/// A small file system that is unmounted on drop.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(path: PathBuf) -> Self {
        fs::create_dir_all(&path).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=32m", "tmpfs"]);
        assert!(mount.arg(&path).status().unwrap().success());

        Self(path)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "engines: needs root to mount a small file system"]
async fn replication_resumes_after_a_full_disk() {
    let fixture = Fixture::new().await;
    let disk = SmallDisk::mount(fixture.dir(0).join("telemetry/metrics"));
    let a = fixture.start(0);
    let b = fixture.start(1);
    fixture.wait_for_series(1, r#"node_load1{dc="a"}"#).await;

    let filler = disk.0.join("filler");
    let error = io::copy(&mut io::repeat(0), &mut File::create(&filler).unwrap()).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);

    let is_stopped = async || fixture.pid(0, "prometheus").is_none().then_some(());
    fixture.wait_for("Prometheus to stop", is_stopped).await;

    // The other collector must not answer as if it had the metrics of a.
    let alerts = format!("https://{}/api/v2/alerts", fixture.address(1));
    let warns = async || {
        let response = fixture.client("control").get(&alerts).send().await.ok()?;
        let mut warnings = response.headers().get_all("warning").iter();
        let names_a = warnings.any(|text| text.to_str().unwrap().contains("arrived from a,"));
        names_a.then_some(())
    };
    fixture.wait_for("a warning about a", warns).await;

    let logs = format!("https://{}/v1/logs", fixture.address(1));
    let warns_of_logs = async || {
        let response = fixture.client("control").get(&logs).send().await.ok()?;
        let mut warnings = response.headers().get_all("warning").iter();
        let names_a = warnings.any(|text| text.to_str().unwrap().contains("collector in a "));
        names_a.then_some(())
    };
    fixture
        .wait_for("a warning about logs", warns_of_logs)
        .await;
    fs::remove_file(filler).unwrap();

    // Remote write reads the write-ahead log, so a new sample in b proves that a has repaired its log.
    let now = Timestamp::now().as_second();
    let new_sample = format!(r#"timestamp(node_load1{{dc="a"}}) > {now}"#);
    fixture.wait_for_series(1, &new_sample).await;

    tokio::join!(a.stop(), b.stop());
}
