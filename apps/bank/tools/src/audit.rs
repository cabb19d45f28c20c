//! Runs `dujiang-bank audit`, which recomputes balances, interest and the general ledger from the entries.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_hooks::environment::{Environment, ReplicaEndpoint};
use dujiang_hooks::protocol::{Findings, count};
use dujiang_service::files;
use dujiang_types::{DcId, UnitId};
use serde::Deserialize;
use serde_json::json;
use tokio::process::Command;

/// The maximum number of times that the auditor is run for one check. The auditor omits a unit whose database is too
/// busy to respond, so another attempt may be needed.
const ATTEMPTS: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
struct UnitAudit {
    findings: Vec<Finding>,
    coverage: Coverage,
    /// The number of accounts whose interest was not recomputed, by product.
    #[serde(default)]
    skipped: BTreeMap<String, u64>,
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

/// Audits every unit on its primary, and returns the violations. `homes` are the data centers that run the primaries. A
/// unit that cannot be audited counts as a violation.
pub async fn run(environment: &Environment, homes: &BTreeSet<&DcId>) -> Findings {
    let mut audits = BTreeMap::new();
    let mut error = String::new();
    let missing = |audits: &BTreeMap<String, UnitAudit>| {
        let is_audited = |unit: &&UnitId| {
            audits
                .keys()
                .any(|family| family.split('+').any(|name| name == unit.as_str()))
        };
        environment
            .units
            .keys()
            .filter(|unit| !is_audited(unit))
            .collect::<Vec<_>>()
    };

    for _ in 0..ATTEMPTS {
        match audit(environment, homes).await {
            Ok((families, messages)) => {
                audits = audits.into_iter().chain(families).collect();
                error = messages;
            }
            Err(cause) => error = cause.to_string(),
        }

        if missing(&audits).is_empty() {
            break;
        }

        tokio::time::sleep(RETRY_INTERVAL).await;
    }

    let mut violations: Vec<_> = missing(&audits)
        .iter()
        .map(|unit| format!("{unit} was not audited: {error}"))
        .collect();
    for (units, audit) in &audits {
        violations.extend(
            audit
                .findings
                .iter()
                .map(|Finding { rule, at, detail }| format!("{units}: {rule} at {at}: {detail}")),
        );
    }

    let mut measurements = vec![
        count(
            "entries audited",
            audits.values().map(|audit| audit.coverage.entries).sum(),
            "entries",
        ),
        count(
            "deposits audited",
            audits.values().map(|audit| audit.coverage.deposits).sum(),
            "accounts",
        ),
    ];

    let skipped: u64 = audits
        .values()
        .flat_map(|audit| audit.skipped.values())
        .sum();
    if skipped > 0 {
        measurements.push(count("interest not audited", skipped, "accounts"));
    }

    Findings {
        violations,
        measurements,
        ..Findings::default()
    }
}

/// Runs the auditor once. Returns the results by family of units (units that came from one split, named like
/// `unit-1+unit-2`), and the auditor's error messages.
async fn audit(
    environment: &Environment,
    homes: &BTreeSet<&DcId>,
) -> io::Result<(BTreeMap<String, UnitAudit>, String)> {
    let dir = tempfile::tempdir()?;
    let mut command = Command::new(&environment.command);
    command.args(["audit", "-o", "json"]);
    for dc in homes {
        let dir = dir.path().join(dc.as_str());
        std::fs::create_dir(&dir)?;
        for (option, path) in connection_files(environment, dc, &dir)? {
            command.arg(option).arg(path);
        }
    }

    let output = command.output().await?;
    Ok((
        serde_json::from_slice(&output.stdout).unwrap_or_default(),
        errors_in(&String::from_utf8_lossy(&output.stderr)),
    ))
}

/// The warnings and errors in the auditor's log, as one line of plain text.
fn errors_in(log: &str) -> String {
    #[derive(Deserialize)]
    struct LogLine {
        level: String,
        message: String,
        error: Option<String>,
    }

    let describe = |text: &str| match serde_json::from_str::<LogLine>(text) {
        Ok(line) if line.level == "INFO" => None,
        Ok(line) => Some(line.error.unwrap_or(line.message)),
        Err(_) => Some(text.to_owned()),
    };
    let errors: Vec<String> = log.trim().lines().filter_map(describe).collect();
    errors.join("; ")
}

/// Writes the files that the auditor needs to connect to the replicas in `dc`. Returns each file's path with the
/// command-line option that takes the file.
fn connection_files(
    environment: &Environment,
    dc: &DcId,
    dir: &Path,
) -> io::Result<[(&'static str, PathBuf); 3]> {
    let mut units = Vec::new();
    let mut passwords = BTreeMap::new();
    let mut identity = PathBuf::new();
    for (name, unit) in &environment.units {
        let Some(ReplicaEndpoint {
            host,
            port,
            database,
            user,
            password,
            certificate,
        }) = unit.replicas.get(dc)
        else {
            continue;
        };

        // If `home` were true, one unreachable replica would fail all units. The caller reports each unit that was not audited.
        units.push(
            json!({"unit": name, "application": database, "host": host, "port": port, "database": database,
            "role": user, "slots": unit.slots, "home": false}),
        );
        let versions = json!([{"number": 1, "value": password}]);
        passwords.insert(name, BTreeMap::from([(user, versions)]));
        identity.clone_from(certificate);
    }

    let units_file = dir.join("units.json");
    let keyring = dir.join("keyring.json");
    files::write_json(&units_file, &json!({"dc": dc, "mesh": "", "units": units}))?;

    let keys = json!({"passwords": passwords}).to_string();
    files::write_durably(&keyring, keys.as_bytes(), files::MODE_SECRET)?;
    Ok([
        ("--units", units_file),
        ("--secret", keyring),
        ("--identity", identity),
    ])
}
