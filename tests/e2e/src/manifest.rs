//! Generates the manifest of a test platform.

use std::net::TcpListener;

pub(crate) const BANK: &str = "bank";
pub(crate) const LISTS: &str = "lists";
/// Data centers of a test platform, the third one in another region.
pub const DATA_CENTERS: [&str; 3] = ["chengdu-1", "chengdu-2", "guiyang-1"];
/// The first business day: in the past, so that every drill can close a day, and an interest settlement day.
pub(crate) const FIRST_DAY: &str = "2025-09-20";
/// First port of the units' databases.
const DATABASE_PORT: u16 = 5_401;

/// The networks of a platform's data centers.
#[derive(Debug)]
pub struct Networks {
    /// First two octets of all addresses, such as `127.64`.
    pub prefix: String,
    /// Command prefix of each data center's agent; empty on loopback.
    pub launchers: Vec<Vec<String>>,
    /// Reserves the networks against other tests.
    pub claim: Option<TcpListener>,
}

/// A manifest with three data centers and three bank units, plus the lists application if it has arguments.
#[expect(clippy::too_many_lines, reason = "one fixture")]
pub(crate) fn manifest(networks: &Networks, lists: Option<&[&str]>) -> String {
    use std::fmt::Write as _;
    let prefix = &networks.prefix;
    let mut text = format!(
        "platform: test-{}\ntiming: patient\n",
        prefix.replace('.', "-")
    );
    if !prefix.starts_with("127.") {
        text.push_str("allow_non_loopback: true\n");
    }

    let _ = write!(text, "control:\n  listen: {prefix}.1.1:7000\nregions:\n");
    for (region, dcs) in [("chengdu", 0..2), ("guiyang", 2..3)] {
        let _ = writeln!(text, "  - name: {region}\n    data_centers:");
        for dc in dcs {
            let name = DATA_CENTERS[dc];
            let _ = writeln!(
                text,
                "      - name: {name}\n        network: {prefix}.{}.0/24",
                11 + dc
            );
            let _ = writeln!(text, "        gateway: {{ port: 8080, threads: 1 }}");

            if let Some(launcher) = networks.launchers.get(dc) {
                let _ = writeln!(text, "        launcher: {launcher:?}");
            }
        }
    }

    let all = DATA_CENTERS.join(", ");
    let _ = write!(
        text,
        "applications:
  - name: bank
    command: dujiang-bank
    sdk: true
    args: [--first-day, \"{FIRST_DAY}\", --clearing, simulated, --bank-code, \"402651000017\"]
    data_centers: [{all}]
    instances: 1
    routes:
      - {{ prefix: /v1/customers/, key: {{ in: segment, form: hash }}, deduplicates: true }}
      - {{ prefix: /v1/accounts/, key: {{ in: segment, form: {{ numeric: {{ length: 18, check_digit: iso7064-mod11-10 }} }} }}, aliases: true, deduplicates: true }}
      - {{ prefix: /v1/messages/, key: {{ in: segment, form: {{ numeric: {{ length: 18, check_digit: iso7064-mod11-10 }} }} }}, aliases: true, deduplicates: true }}
      - {{ prefix: /v1/aliases/, key: {{ in: segment, form: hash }} }}
      - {{ prefix: /v1/imports/, key: {{ in: segment, form: {{ numeric: {{ length: 6 }} }} }}, deduplicates: true }}
      - {{ prefix: /v1/products/, key: {{ in: segment, form: hash }}, deduplicates: true }}
      - {{ prefix: /v1/rates/, key: {{ in: segment, form: hash }}, deduplicates: true }}
      - {{ prefix: /v1/members/, key: {{ in: segment, form: hash }}, deduplicates: true }}
      - {{ prefix: /, key: {{ in: none }}, deduplicates: true }}
    hooks:
      split: {{ prepare: public.prepare_split, cleanup: public.clean_up_split }}
      import:
        token: {{ scopes: [imports:read, imports:write, cash:write], claims: {{ principal_type: channel, member: \"0000\" }} }}
      workload: [dujiang-bank-tools, hook, workload]
      checker: [dujiang-bank-tools, hook, checker]
      loss_decoder: [dujiang-bank-tools, hook, loss-decoder]
      smoke_test: [dujiang-bank-tools, hook, smoke-test]
      restore_check: SELECT posting FROM public.entries GROUP BY posting, currency HAVING sum(amount_minor) <> 0
      token:
        scopes: [accounts:read, accounts:open, customers:write, payments:write, cash:write, credit:write, corrections:write, holds:write, business-day:write, ledger:read]
        claims: {{ principal_type: channel, member: \"0000\" }}
    reports:
      token: {{ scopes: [ledger:read], claims: {{ principal_type: channel, member: \"0000\" }} }}
      items:
        - {{ name: business-days, title: {{ en: Business days, zh: 营业日 }}, path: /v1/reports/business-days }}
        - {{ name: trial-balance, title: {{ en: Trial balance, zh: 试算平衡表 }}, path: /v1/reports/trial-balance, parameters: [day] }}
    dns: {{ zone: bank.example, names: [www], port: 5300, ttl_s: 2 }}
"
    );

    if let Some(args) = lists {
        let _ = write!(
            text,
            "  - name: lists
    command: dujiang-lists
    sdk: true
    args: {args:?}
    data_centers: [{all}]
    instances: 1
    routes:
      - {{ prefix: /v1/lists/, key: {{ in: segment, form: hash }}, deduplicates: true }}
"
        );
    }

    text.push_str("units:\n");
    let slots = ["0-5460", "5461-10922", "10923-16383"];
    let bank = DATA_CENTERS
        .iter()
        .zip(slots)
        .map(|(home, slots)| (BANK, *home, slots));
    let lists = lists.map(|_| (LISTS, DATA_CENTERS[0], "0-16383"));

    for (number, (application, home, slots)) in bank.chain(lists).enumerate() {
        let port = usize::from(DATABASE_PORT) + number;
        let _ = write!(
            text,
            "  - name: unit-{}
    application: {application}
    home: {home}
    replicas: [{all}]
    slots: [{slots}]
    durability: synchronous
    port: {port}
",
            number + 1
        );
    }

    text
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::Command;

    use super::*;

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
