//! Runs `dujiang-bank audit`, which recomputes balances, interest and the general ledger from the entries.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::{DcId, UnitId};
use dujiang_drill::environment::{Environment, ReplicaEndpoint};
use dujiang_drill::protocol::{Findings, count};
use dujiang_service::files;
use serde::Deserialize;
use serde_json::json;
use tokio::process::Command;

/// The auditor omits a unit whose database is too busy to respond.
const ATTEMPTS: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
struct UnitAudit {
    findings: Vec<Finding>,
    coverage: Coverage,
}

#[derive(Deserialize)]
struct Finding {
    rule: String,
    at: String,
    detail: String,
}

#[derive(Deserialize)]
struct Coverage {
    entries: u64,
    deposits: u64,
}

/// Audits the primaries in `homes`. A unit that cannot be audited is a violation.
pub(crate) async fn run(environment: &Environment, homes: &BTreeSet<&DcId>) -> Findings {
    let (mut audits, mut errors) = (BTreeMap::new(), Vec::new());
    for _ in 0..ATTEMPTS {
        errors.clear();
        for dc in homes {
            match audit(environment, dc).await {
                Ok(units) => audits.extend(units),
                Err(error) => errors.push(format!("{dc}: {error}")),
            }
        }
        if environment.units.keys().all(|unit| audits.contains_key(unit)) {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    let mut violations = Vec::new();
    for unit in environment.units.keys() {
        let describe = |Finding { rule, at, detail }: &Finding| format!("{unit}: {rule} at {at}: {detail}");
        match audits.get(unit) {
            Some(audit) => violations.extend(audit.findings.iter().map(describe)),
            None => violations.push(format!("{unit} was not audited: {}", errors.join("; "))),
        }
    }
    let measurements = vec![
        count("entries audited", audits.values().map(|audit| audit.coverage.entries).sum(), "entries"),
        count("deposits audited", audits.values().map(|audit| audit.coverage.deposits).sum(), "accounts"),
    ];
    Findings { violations, measurements, ..Findings::default() }
}

async fn audit(environment: &Environment, dc: &DcId) -> Result<BTreeMap<UnitId, UnitAudit>, String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let mut command = Command::new(&environment.command);
    command.args(["audit", "-o", "json"]);
    for (option, path) in connection_files(environment, dc, dir.path()).map_err(|error| error.to_string())? {
        command.arg(option).arg(path);
    }
    let output = command.output().await.map_err(|error| error.to_string())?;
    serde_json::from_slice(&output.stdout)
        .map_err(|error| format!("{error}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

/// Writes the files with which the auditor connects to the replicas in `dc`, and returns each with its option.
fn connection_files(
    environment: &Environment,
    dc: &DcId,
    dir: &Path,
) -> io::Result<[(&'static str, PathBuf); 3]> {
    let (mut units, mut passwords, mut identity) = (Vec::new(), BTreeMap::new(), PathBuf::new());
    for (name, unit) in &environment.units {
        let Some(ReplicaEndpoint { host, port, database, user, password, certificate }) =
            unit.replicas.get(dc)
        else {
            continue;
        };
        units.push(
            json!({"unit": name, "application": database, "host": host, "port": port, "database": database,
            "role": user, "slots": unit.slots}),
        );
        passwords.insert(name, BTreeMap::from([(user, password)]));
        identity.clone_from(certificate);
    }
    let (units_file, keyring) = (dir.join("units.json"), dir.join("keyring.json"));
    files::write_json(&units_file, &json!({"dc": dc, "mesh": "", "units": units}))?;
    let keys = json!({"passwords": passwords, "message_key": ""}).to_string();
    files::write_durably(&keyring, keys.as_bytes(), files::MODE_SECRET)?;
    Ok([("--units", units_file), ("--secret", keyring), ("--identity", identity)])
}
