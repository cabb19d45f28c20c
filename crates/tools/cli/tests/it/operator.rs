//! Tests `dujiang operator create`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use dujiang_api::PlatformId;
use dujiang_pki::{Bundle, CaDirectory, IssuancePolicy};

fn create(data: &Path, name: &str, out: &Path) -> Option<i32> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dujiang"));
    command
        .args(["operator", "create", name, "--days", "2", "--out"])
        .arg(out)
        .arg("--data")
        .arg(data);
    command.stdin(Stdio::null()).output().unwrap().status.code()
}

#[test]
fn issues_operator_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("zhang.pem");
    assert_eq!(
        create(dir.path(), "zhang", &out),
        Some(1),
        "there is no CA yet"
    );

    CaDirectory::of(dir.path())
        .prepare(&PlatformId::new("demo").unwrap(), IssuancePolicy::default())
        .unwrap();
    assert_eq!(
        create(dir.path(), "Zhang San", &out),
        Some(1),
        "invalid name"
    );
    assert!(!out.exists());
    assert_eq!(create(dir.path(), "zhang", &out), Some(0));

    let bundle = Bundle::read(&out).unwrap();
    assert_eq!(
        bundle.name().unwrap().to_string(),
        "spiffe://demo/operator/zhang"
    );

    let validity = bundle
        .not_after()
        .unwrap()
        .duration_since(SystemTime::now())
        .unwrap();
    assert!(
        validity > Duration::from_secs(47 * 3_600) && validity <= Duration::from_secs(48 * 3_600),
        "{validity:?}"
    );
    assert_eq!(out.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(
        create(dir.path(), "li", &out),
        Some(2),
        "an existing file is not overwritten"
    );
}
