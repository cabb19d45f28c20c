//! A program's output on its way through a supervisor to the log.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use dujiang_service::process::{OutputRelay, Priority, Process, Spec};

const ENV_SCRIPT: &str = "DUJIANG_TEST_SCRIPT";
const MIB: u64 = 1 << 20;

#[test]
#[ignore = "subprocess: limits_and_rotates_a_flood runs it"]
fn supervise() {
    let mut command = Command::new("sh");
    command.args(["-ec", &std::env::var(ENV_SCRIPT).unwrap()]);

    let _relay = OutputRelay::attach(&mut command, None).unwrap();
    assert!(command.status().unwrap().success());
}

#[tokio::test]
async fn limits_and_rotates_a_flood() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("flood.log");
    File::create(&log).unwrap().set_len(7 * MIB).unwrap();
    let inode = log.metadata().unwrap().ino();

    let script = "if truncate -s 1G /dev/stdout; then exit 1; fi
        yes $(printf %01000d 0) | head -n 5000
        echo last words > /dev/stderr";
    let supervisor = Process::start(&Spec {
        name: "flood".to_owned(),
        program: std::env::current_exe().unwrap(),
        args: ["--exact", "output::supervise", "--ignored"]
            .map(str::to_owned)
            .into(),
        env: [(ENV_SCRIPT.to_owned(), script.to_owned())].into(),
        dir: dir.path().to_owned(),
        log: log.clone(),
        record: dir.path().join("flood.json"),
        ready: None,
        priority: Priority::Serving,
    });
    assert_eq!(supervisor.unwrap().wait().await.status, Some(0));

    let rotated = log.with_extension("log.1").metadata().unwrap();
    assert_eq!((rotated.ino(), rotated.len() / MIB), (inode, 8));

    let text = fs::read_to_string(&log).unwrap();
    assert!(text.len() < 3 << 20, "{}", text.len());
    assert!(text.contains(" lines of output were dropped]\n"));
    assert!(text.contains("\nlast words\n"));
}
