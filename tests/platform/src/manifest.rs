//! Generates and edits the manifest of a test platform.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::{fs, io};

use serde_json::{Value, json};

pub(crate) const SETTINGS: &str = "Settings";
pub(crate) const BANK: &str = "bank";
pub(crate) const LISTS: &str = "lists";
/// Data centers of a test platform, the third one in another region.
pub const DATA_CENTERS: [&str; 3] = ["chengdu-1", "chengdu-2", "guiyang-1"];

/// The networks of a platform's data centers.
#[derive(Debug)]
pub struct Networks {
    /// First two octets of all addresses, such as `127.64`.
    pub prefix: String,
    /// Command prefix of each data center's agent, and then of the witness's agent; empty on loopback.
    pub launchers: Vec<Vec<String>>,
    /// Reserves the networks against other tests.
    pub claim: Option<TcpListener>,
}

/// Writes a manifest with three data centers and three bank units.
pub(crate) fn create(path: &Path, networks: &Networks) -> io::Result<()> {
    let prefix = &networks.prefix;
    let text = include_str!("manifest.yaml")
        .replace("PLATFORM", &format!("test-{}", prefix.replace('.', "-")))
        .replace("PREFIX", prefix);
    fs::write(path, text)?;
    if prefix.starts_with("127.") && networks.launchers.is_empty() {
        return Ok(());
    }

    let launchers: BTreeMap<_, _> = DATA_CENTERS.iter().zip(&networks.launchers).collect();
    edit(
        path,
        SETTINGS,
        "",
        json!({"allow_non_loopback": true, "launchers": launchers}),
    )
}

pub(crate) fn read(path: &Path) -> io::Result<Vec<Value>> {
    let text = fs::read_to_string(path)?;
    serde_saphyr::from_multiple(&text).map_err(|error| io::Error::other(error.to_string()))
}

fn write(path: &Path, documents: &[Value]) -> io::Result<()> {
    let texts: Vec<String> = documents.iter().map(Value::to_string).collect();
    fs::write(path, texts.join("\n---\n") + "\n")
}

/// Merges `patch` into the spec of a document, which is appended if it is missing. The settings match any name.
pub(crate) fn edit(path: &Path, kind: &str, name: &str, patch: Value) -> io::Result<()> {
    let mut documents = read(path)?;
    let existing = documents.iter_mut().find(|document| {
        document["kind"] == kind && (kind == SETTINGS || document["metadata"]["name"] == name)
    });
    match existing {
        Some(document) => merge_patch(&mut document["spec"], patch),
        None => documents.push(json!({"kind": kind, "metadata": {"name": name}, "spec": patch})),
    }

    write(path, &documents)
}

/// Removes all documents of a kind.
pub(crate) fn remove(path: &Path, kind: &str) -> io::Result<()> {
    let mut documents = read(path)?;
    documents.retain(|document| document["kind"] != kind);
    write(path, &documents)
}

/// JSON Merge Patch (RFC 7396): objects are merged, and null removes a field.
fn merge_patch(target: &mut Value, patch: Value) {
    match (target, patch) {
        (Value::Object(fields), Value::Object(changes)) => {
            for (name, change) in changes {
                merge_patch(fields.entry(name).or_insert(Value::Null), change);
            }
            fields.retain(|_, value| !value.is_null());
        }
        (target, patch) => *target = patch,
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const FIRST_DAY: &str = "2025-09-20";

    /// Runs `scripts/drill` with a fake `dujiang` that prints the manifest.
    #[test]
    fn drill_script_backdates_first_business_day() {
        let dir = tempfile::tempdir().unwrap();
        let make = r#"mkdir debug
            printf '#!/bin/sh\ncase $1 in status) exit 1 ;; up) cat "$4" ;; esac\n' >debug/dujiang
            chmod +x debug/dujiang
            TARGET=$PWD "$0" moves unit-1"#;
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/drill");
        let mut command = Command::new("sh");
        command
            .args(["-c", make])
            .arg(script)
            .current_dir(dir.path())
            .env_remove("MANIFEST");

        let output = command.output().unwrap();
        let manifest = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{output:?}");
        assert!(
            manifest.contains(&format!("--first-day, \"{FIRST_DAY}\"")),
            "{manifest}"
        );

        // A scheduled cut-off would close all past days before the drill starts.
        assert!(!manifest.contains("--cut-off"), "{manifest}");
    }
}
