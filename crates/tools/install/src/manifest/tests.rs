//! Tests manifest parsing, validation and diagnostics on variations of the example manifest.

use std::path::Path;
use std::time::Duration;

use dujiang_api::unit::FailoverPolicy::{Automatic, Strict};
use dujiang_pki::testing::TestCa;
use dujiang_service::files;
use dujiang_types::{DcId, Failure};

use super::{Checks, ControlPlane, Diagnostic, Manifest};

const CONTROL: &str = "control: { listen: 127.0.1.1:7000 }";
const TIMING: &str = "timing: patient";
const REPLICAS: &str = "replicas: [chengdu-1, chengdu-2, guiyang-1]";

const WITNESS: &str = "kind: Host
metadata: { name: xian }
spec: { dc: xian, address: 127.0.31.1, witness: true }
---
";

/// The example manifest without its witness, and with a command that exists on every host.
pub(crate) fn example() -> String {
    let source = include_str!("../../../../../examples/two-regions.yaml");
    assert!(source.contains(WITNESS));
    source
        .replace(WITNESS, "")
        .replace("command: dujiang-bank", "command: sh")
}

/// The example with the first occurrence of `from` replaced.
pub(crate) fn with(from: &str, to: &str) -> String {
    assert!(example().contains(from), "the example has no {from:?}");
    example().replacen(from, to, 1)
}

/// The example with another field in its settings.
fn with_setting(field: &str) -> String {
    with(TIMING, &format!("{TIMING}\n  {field}"))
}

fn document(kind: &str, name: &str, spec: &str) -> String {
    format!("---\nkind: {kind}\nmetadata: {{ name: {name} }}\nspec: {{ {spec} }}\n")
}

fn in_production(source: &str) -> String {
    let auth =
        "sdk: true\n  auth: { issuer: 'https://login.example', audience: core, ca_file: /ca.pem }";
    source
        .replace("sdk: true", auth)
        .replace(TIMING, "production: true")
}

pub(crate) fn parse(source: &str) -> Manifest {
    Manifest::parse(Path::new("m.yaml"), source, Checks::Host)
        .map_err(Failure::from)
        .unwrap()
}

fn errors(source: &str) -> Vec<Diagnostic> {
    Manifest::parse(Path::new("m.yaml"), source, Checks::Strict)
        .err()
        .map_or_default(|error| error.errors)
}

fn is_error(error: &Diagnostic, field: &str, message: &str) -> bool {
    error.field == field && error.message.contains(message)
}

#[track_caller]
fn assert_error(source: &str, field: &str, message: &str) {
    let errors = errors(source);
    assert!(
        errors.iter().any(|error| is_error(error, field, message)),
        "{field}: {message}: {errors:#?}"
    );
}

fn dc(name: &str) -> DcId {
    name.parse().unwrap()
}

#[test]
fn parses_example() {
    let manifest = parse(&example());
    assert_eq!(
        manifest.control,
        ControlPlane::Single("127.0.1.1:7000".parse().unwrap())
    );
    assert_eq!(manifest.control_urls(), ["https://127.0.1.1:7000"]);

    let guiyang = &manifest.data_centers[&dc("guiyang-1")];
    assert_eq!(
        (
            guiyang.region.as_str(),
            &*manifest.hosts()[&"guiyang-1".parse().unwrap()]
                .socket(guiyang.gateway.port)
                .to_string()
        ),
        ("guiyang", "127.0.21.1:8080")
    );

    let homes: Vec<_> = manifest
        .units
        .values()
        .map(|unit| (unit.home.as_str(), unit.replicas.len()))
        .collect();
    assert_eq!(
        homes,
        [("chengdu-1", 3), ("chengdu-2", 3), ("guiyang-1", 3)]
    );

    parse(&with_setting("allow_non_loopback: true").replace("127.0.12.0/24", "10.1.12.0/24"));
    parse(
        &include_str!("../../../../../examples/hosts.yaml")
            .replace("command: dujiang-bank", "command: sh"),
    );
}

#[test]
fn only_a_witness_between_equal_regions_makes_both_dispensable() {
    let source = include_str!("../../../../../examples/hosts.yaml")
        .replace("command: dujiang-bank", "command: sh");
    let second_in_chengdu = source.replace("10.2.0.11 }", "10.2.0.11, control: true }");

    assert_eq!(parse(&source).indispensable_region(), None);
    let unequal = parse(&second_in_chengdu);
    assert_eq!(unequal.indispensable_region().unwrap().as_str(), "chengdu");
}

#[test]
fn installation_is_for_production_and_needs_a_repository() {
    let source = include_str!("../../../../../examples/hosts.yaml")
        .replace("command: dujiang-bank", "command: sh");
    assert!(!source.contains("\n  production:") && parse(&source).settings.production);
    assert!(
        parse(&source)
            .units
            .values()
            .all(|unit| unit.failover == Strict)
    );

    let without_provider = source.replace("  auth:", "  # auth:");
    assert_error(&without_provider, "spec.auth", "set `production: false`");
    let trial = without_provider.replace("  time_zone:", "  production: false\n  time_zone:");
    assert!(!parse(&trial).settings.production && !parse(&example()).settings.production);

    let source = source.replace("name: default", "name: other");
    assert_error(&source, "", "add a BackupRepository named default");
}

/// Original text, replacement, number of errors, and the first error's field and message.
#[rustfmt::skip]
const INVALID: &[(&str, &str, usize, &str, &str)] = &[
    ("home: chengdu-1\n", "home: chengdu-1\n  colour: red\n", 1, "spec.colour", "unknown field `colour`, expected one of `application`"),
    ("name: chengdu-1", "name: Chengdu_1", 5, "metadata.name", "\"Chengdu_1\" is not a"),
    ("timing: patient", "timing: 10s", 1, "spec.timing", "patient"),
    ("kind: Settings", "kind: Zone", 1, "kind", "starts with the platform's Settings"),
    ("kind: Settings", "kind: Settings\nkind: Settings", 1, "", "the key occurs twice"),
    ("kind: Template", "kind: Secret", 1, "kind", "plain text"),
    ("name: chengdu-2", "name: chengdu-1", 5, "metadata.name", "already defined in document 2"),
    ("name: unit-2", "name: unit-1", 1, "metadata.name", "already defined in document 6"),
    (REPLICAS, "replicas: [chengdu-1, chengdu-3]", 2, "spec.replicas", "chengdu-3 does not exist; did you mean `chengdu-1`?"),
    (REPLICAS, "replicas: [chengdu-2, guiyang-1]", 1, "spec.home", "not one of the replicas"),
    (REPLICAS, "replicas: [chengdu-1]", 1, "spec.replicas", "at least 2 replicas"),
    (REPLICAS, "replicas: [chengdu-1, chengdu-1, chengdu-2]", 1, "spec.replicas", "contains duplicates"),
    (REPLICAS, "replicas: []", 2, "spec.home", "not one of the replicas"),
    (REPLICAS, "replicas: chengdu-1", 1, "spec.replicas", "write a list"),
    ("home: chengdu-1", "home: shanghai", 1, "spec.home", "(chengdu-1, chengdu-2, guiyang-1)"),
    ("home: chengdu-1", "home:", 1, "spec.home", "null; write a text in quotes"),
    ("application: bank", "application: bnak", 1, "spec.application", "did you mean `bank`?"),
    ("[5461-10922]", "[5400-10922]", 1, "spec.slots[0]", "overlaps 0-5460 of unit-1"),
    ("[5461-10922]", "[5471-10922]", 1, "metadata.name", "slots 5461-5470 of bank belong to no unit"),
    ("[5461-10922]", "[5461-20000]", 1, "spec.slots[0]", "slot range"),
    ("[5461-10922]", "[10922-5461]", 1, "spec.slots[0]", "slot range"),
    ("port: 5402", "port: 5401", 1, "spec.port", "used by the database of unit-1"),
    ("port: 5402", "port: 7100", 1, "spec.port", "7100"),
    ("port: 5402", "port: 8080", 1, "spec.port", "used by the gateway of chengdu-1"),
    ("port: 5402", "port: 0", 1, "spec.port", "1024"),
    ("port: 5402", "port: five", 1, "spec.port", "\"five\""),
    ("port: 5402", "port: 70000", 1, "spec.port", "70000"),
    ("port: 8080", "port: 7200", 1, "spec.gateway.port", "7200"),
    ("threads: 1", "threads: 0", 1, "spec.gateway.threads", "between 1 and 64"),
    ("{ port: 8080, threads: 1, dmz: { port: 8443 } }", "8080", 1, "spec.gateway", "invalid type"),
    ("127.0.12.0/24", "127.0.11.0/24", 1, "spec.network", "overlaps 127.0.11.0/24 of chengdu-1"),
    ("127.0.12.0/24", "127.0.12.0/28", 1, "spec.network", "8 to 24"),
    ("127.0.12.0/24", "10.1.12.0/24", 1, "spec.network", "allow_non_loopback"),
    ("127.0.1.1:7000", "192.168.1.1:7000", 1, "spec.control.listen", "allow_non_loopback"),
    ("127.0.1.1:7000", "127.0.1.1", 1, "spec.control.listen", "invalid socket address"),
    ("127.0.1.1:7000", "127.0.11.1:7100", 1, "spec.control.listen", "also used by the agent of chengdu-1"),
    ("127.0.1.1:7000", "127.0.1.1:0", 1, "spec.control.listen", "port 0"),
    ("listen:", "lisen:", 1, "spec.control.lisen", "did you mean `listen`?"),
    ("durability: synchronous", "durability: synchronus", 1, "spec.durability", "did you mean `synchronous`?"),
    ("durability: synchronous", "durability: total", 1, "spec.durability", "`synchronous` or `asynchronous`"),
    ("port: 5401", "port: 5401\n  buffers_mb: 8", 1, "spec.buffers_mb", "between 16 and 65535"),
    ("command: sh", "command: dujiang-bnak", 1, "spec.command", "`dujiang-bnak` was not found"),
    ("command: sh", "command: ./target/bank", 1, "spec.command", "use an absolute path"),
    ("data_centers: [chengdu-1, chengdu-2, guiyang-1]", "data_centers: [chengdu-1, chengdu-2]", 3, "spec.replicas", "does not run in guiyang-1"),
    ("name: bank", "name: gateway", 6, "metadata.name", "reserved name"),
    ("name: bank", "name: postgres", 6, "metadata.name", "reserved name"),
    ("prefix: /v1/accounts/", "prefix: v1/accounts/", 1, "spec.routes[1].prefix", "must start with '/'"),
    ("prefix: /v1/customers/", "prefix: /v1/", 7, "spec.routes[1].prefix", "`/v1/` matches first"),
    ("form: hash", "form: sha", 1, "spec.routes[0].key", "`hash` or `numeric`"),
    ("in: segment", "in: path", 1, "spec.routes[0].key.in", "unknown variant `path`"),
    ("in: segment", "in: header, name: X Y", 1, "spec.routes[0].key.name", "not a header name"),
    ("in: segment", "in: header", 1, "spec.routes[0].key", "missing field `name`"),
    ("in: none", "in: none, form: hash", 1, "spec.routes[8].key.form", "has no effect"),
    ("instances: 1", "instances: 0", 1, "spec.instances", "between 1 and 32"),
    ("args: [", "args: yes # [", 1, "spec.args", "write a list"),
    ("instances: 1", "instances: 1\n  env: { DUJIANG_DC: x }", 1, "spec.env.DUJIANG_DC", "reserved"),
    ("instances: 1", "instances: 1\n  env: { A: [1] }", 1, "spec.env.A", "write a text in quotes"),
    ("instances: 1", "instances: 1\n  slo: { latency: 100% }", 1, "spec.slo.latency", "below 100%"),
    ("instances: 1", "instances: 1\n  slo: { threshold_ms: 300 }", 1, "spec.slo.threshold_ms", "one of 1, 5, 10"),
    (TIMING, "allow_non_loopback: maybe", 1, "spec.allow_non_loopback", "write true or false"),
    (CONTROL, "control: [", 1, "", "invalid YAML"),
    ("kind: Unit", "kind: Unti", 1, "kind", "did you mean `Unit`?"),
];

#[test]
fn reports_field_position_and_remedy() {
    let mut mismatches = Vec::new();
    for &(from, to, count, field, message) in INVALID {
        let source = with(from, to);
        let errors = errors(&source);
        let is_at_field = |error: &Diagnostic| {
            let text = &source.lines().nth(error.line - 1).unwrap()[error.column - 1..];
            let key = field.rsplit('.').next().unwrap();
            text.starts_with(if key.ends_with(']') { &to[1..] } else { key })
        };

        if errors.len() != count
            || !is_error(&errors[0], field, message)
            || !is_at_field(&errors[0])
        {
            mismatches.push(format!("{to:?}: {errors:?}"));
        }
    }

    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn reports_all_errors_with_snippets() {
    let source = with("network: 127.0.12.0/24", "network: 10.0.0.0/8")
        .replace("command: sh", "command: no-such-command")
        .replace("slots: [0-5460]", "slots: [0-5000]")
        .replace("home: guiyang-1", "home: guiyang-2");
    let line_of = |text| {
        1 + source
            .lines()
            .position(|line| line.trim_start().starts_with(text))
            .unwrap()
    };

    let lines = [
        "network: 10.",
        "metadata: { name: bank",
        "command: no-such",
        "home: guiyang-2",
    ]
    .map(line_of);
    let invalid = Manifest::parse(Path::new("m.yaml"), &source, Checks::Host).unwrap_err();
    assert_eq!(
        invalid
            .errors
            .iter()
            .map(|error| error.line)
            .collect::<Vec<_>>(),
        lines
    );

    let text = Failure::from(invalid).to_string();
    for expected in [
        "4 errors in m.yaml",
        &format!("m.yaml:{}:3", lines[3]),
        "|   home: guiyang-2",
    ] {
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn rejects_other_files_with_one_error() {
    for source in [
        "",
        "- a\n",
        "a: b: c\n",
        "a: &x [*x]\n",
        "\u{0}",
        "{",
        "'",
        "\u{5f20}: [",
    ] {
        let invalid = Manifest::parse(Path::new("m.yaml"), source, Checks::Host).unwrap_err();
        assert!(
            matches!(invalid.errors[..], [Diagnostic { line: 1, .. }]),
            "{invalid:?}"
        );
        assert!(
            Failure::from(invalid)
                .message()
                .starts_with("1 error in m.yaml")
        );
    }

    let missing =
        Failure::from(Manifest::read(Path::new("nowhere.yaml"), Checks::Host).unwrap_err());
    assert!(
        missing.message().contains("cannot read the file"),
        "{missing}"
    );
}

#[test]
fn secures_client_traffic_by_default() {
    let gateway = |fields| with("threads: 1", &format!("threads: 1, {fields}"));
    let manifest = parse(&gateway("plain_http: true"));
    let urls: Vec<_> = manifest.gateway_urls().into_values().collect();
    assert_eq!(
        urls,
        [
            "http://127.0.11.1:8080",
            "https://127.0.12.1:8080",
            "https://127.0.21.1:8080"
        ]
    );

    let production = in_production(&example());
    assert_error(
        &with_setting("production: true"),
        "spec.auth",
        "is required in production",
    );
    assert_error(
        &production.replace("https://login", "http://login"),
        "spec.auth.issuer",
        "https://",
    );
    assert_error(
        &production.replace(", ca_file: /ca.pem", ""),
        "spec.auth.ca_file",
        "is required",
    );

    let field = "spec.gateway.certificates";
    assert_error(
        &gateway("certificates: [/dev/null]"),
        field,
        "no certificate",
    );
    assert_error(
        &gateway("plain_http: true, certificates: [/a]"),
        field,
        "conflicts with",
    );
}

#[test]
fn etcd_needs_three_members() {
    let manifest = parse(&with(CONTROL, ""));
    assert_eq!(manifest.control, ControlPlane::Replicated);

    let urls = [
        "https://127.0.11.1:7000",
        "https://127.0.12.1:7000",
        "https://127.0.21.1:7000",
    ];
    assert_eq!(manifest.control_urls(), urls);

    let data_center = "region: r, network: 127.0.11.0/24, gateway: { port: 8080, threads: 1 }";
    let one = document("Settings", "p", "") + &document("DataCenter", "a", data_center);
    assert_error(&one, "spec.control", "needs 3 members and would have 1");
}

#[test]
fn needs_a_data_center_but_no_application() {
    let source = example();
    let (infrastructure, _) = source.split_once("\nkind: Application").unwrap();
    assert!(parse(infrastructure).applications.is_empty());

    assert_error(&document("Settings", "p", CONTROL), "", "has no DataCenter");
    assert_error(
        &(example() + &document("Settings", "p", "")),
        "metadata.name",
        "are named two-regions",
    );
}

#[test]
fn locates_errors_in_lists_and_after_empty_documents() {
    let list = "---\n---\n- kind: Flavor\n  metadata: { name: tiny }\n  spec: { cpu: one }\n";
    let errors = errors(&(example() + list));
    assert!(
        is_error(&errors[0], "spec.cpu", "invalid type"),
        "{errors:?}"
    );
    assert_eq!(errors[0].line, example().lines().count() + 5);
}

#[test]
fn bounds_certificate_lifetime() {
    let lifetime = |value| with_setting(&format!("certificates: {{ lifetime_s: {value} }}"));
    assert_eq!(parse(&example()).settings.certificates.lifetime_s, 86_400);
    assert_eq!(
        parse(&lifetime(5_400)).settings.certificates.lifetime_s,
        5_400
    );
    for invalid in [0, 59, 604_801] {
        assert_error(
            &lifetime(invalid),
            "spec.certificates.lifetime_s",
            "between 60 and 604800",
        );
    }
}

#[test]
fn launched_data_center_has_no_local_listeners() {
    let launcher = |value| with_setting(&format!("launchers: {{ chengdu-1: {value} }}"));
    let manifest = parse(&launcher("[nsenter, -t, '42']"));
    assert_eq!(
        manifest.settings.launchers,
        [(
            dc("chengdu-1"),
            ["nsenter", "-t", "42"].map(String::from).to_vec()
        )]
        .into()
    );
    assert!(
        !manifest
            .listeners()
            .iter()
            .any(|(address, _)| address.to_string().starts_with("127.0.11."))
    );
    assert_error(&launcher("ssh"), "spec.launchers.chengdu-1", "write a list");
}

#[test]
fn reads_telemetry_and_slo() {
    let telemetry = |fields: &str| {
        with(
            "region: guiyang",
            &format!("region: guiyang\n  telemetry: {{ {fields} }}"),
        )
    };
    let alerts = "alerts: { warning: mailto:li@bank.example, heartbeat: https://beat.example/x }";
    let mail =
        "mail: { server: \"mail.bank.example:25\", from: dujiang@bank.example, plain: true }";
    let slo = "instances: 1\n  slo: { availability: 99.95%, threshold_ms: 250 }";
    let manifest = parse(&telemetry(&format!("{alerts}, {mail}")).replace("instances: 1", slo));
    let spec = &manifest.data_centers[&dc("guiyang-1")].telemetry;
    assert_eq!(spec.alerts["warning"], "mailto:li@bank.example");
    assert_eq!(spec.alerts["heartbeat"], "https://beat.example/x");
    assert!(spec.mail.as_ref().unwrap().plain);
    let slo = manifest.applications.values().next().unwrap().slo;
    assert_eq!(
        format!("{} {} {}", slo.availability, slo.latency, slo.threshold_ms),
        "99.95% 99% 250"
    );

    assert_error(
        &telemetry(alerts),
        "spec.telemetry.alerts.warning",
        "needs an SMTP server",
    );
    let invalid = telemetry(
        "alerts: { critical: pager, heartbeat: mailto:a@b }, mail: { server: mail, from: li }",
    );
    assert_error(&invalid, "spec.telemetry.alerts.critical", "not a URL");
    assert_error(
        &invalid,
        "spec.telemetry.alerts.heartbeat",
        "must start with https://",
    );
    assert_error(&invalid, "spec.telemetry.mail.server", "HOST:PORT");
    assert_error(&invalid, "spec.telemetry.mail.from", "not an email address");
    assert_eq!(errors(&invalid).len(), 4);
}

#[test]
fn validates_custom_policies() {
    let source = |policies: &str| with_setting(&format!("policies: {policies:?}"));
    for (policies, message) in [
        (
            "forbid (principal, action, resource)\nwhen { resource.colour == \"red\" };",
            "line 2, column ",
        ),
        ("forbid (principal, action, resource)", "line 1, column "),
    ] {
        assert_error(&source(policies), "spec.policies", message);
    }

    let valid = r#"forbid (principal, action, resource) when { resource has zone && resource.zone == "core" };"#;
    assert_eq!(
        parse(&source(valid)).settings.policies.as_deref(),
        Some(valid)
    );

    let settings = parse(&example()).settings;
    assert_eq!(
        (
            settings.policies,
            settings.production,
            settings.approve_moves
        ),
        (None, false, false)
    );

    let settings = parse(&in_production(&with_setting("approve_moves: true"))).settings;
    assert!(settings.production && settings.approve_moves);
}

#[test]
fn console_needs_loopback_or_certificate() {
    assert_eq!(parse(&example()).console_urls(), ["http://127.0.1.1:7080"]);
    assert_error(
        &with_setting("console: { listen: 10.1.1.1:443 }"),
        "spec.console.listen",
        "set `console.tls`",
    );
    assert_error(
        &with_setting("console: { tls: console.pem }"),
        "spec.console.tls",
        "absolute path",
    );

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("console.pem");
    let source = with_setting(&format!(
        "console: {{ listen: 10.1.1.1:443, tls: {} }}",
        file.display()
    ));
    assert_error(&source, "spec.console.tls", "No such file");
    let ca = TestCa::new("bank");
    let valid = ca.bundle("control").to_pem();
    let other = TestCa::new("bank").bundle("control").to_pem();
    let key_at = |pem: &str| pem.find("-----BEGIN PRIVATE KEY").unwrap();
    let expired = ca
        .ca()
        .issue_for(
            &ca.name("control"),
            &["127.0.0.1".parse().unwrap()],
            Duration::ZERO,
        )
        .unwrap();
    for (pem, message) in [
        ("", "no certificate"),
        (expired.ca_certificate(), "subject alternative name"),
        (&valid[..key_at(&valid)], "encrypted"),
        (
            &format!("{}{}", &valid[..key_at(&valid)], &other[key_at(&other)..]),
            "key does not",
        ),
        (&expired.to_pem(), "the certificate expired on "),
    ] {
        files::write_credential(&file, pem).unwrap();
        assert_error(&source, "spec.console.tls", message);
    }
    // An expired certificate does not prevent a start.
    assert_eq!(parse(&source).console_urls(), ["https://127.0.0.1"]);
    let default_address = source.replace("listen: 10.1.1.1:443, ", "");
    assert_eq!(
        parse(&default_address).console_urls(),
        ["https://127.0.0.1:7080"]
    );
    assert_eq!(
        parse(&default_address.replace(CONTROL, "")).console_urls(),
        ["https://127.0.0.1:7080"]
    );
}

#[test]
fn each_application_has_its_own_slots() {
    let application = "command: sh, data_centers: [chengdu-1, chengdu-2], instances: 1, \
                       routes: [{ prefix: /v1/lists/, key: { in: segment, form: hash } }]";
    let unit = "application: lists, home: chengdu-1, replicas: [chengdu-1, chengdu-2], \
                slots: [0-16383], durability: synchronous, port: 5404";
    let source = example()
        + &document("Application", "lists", application)
        + &document("Unit", "unit-4", unit);
    parse(&source);

    let errors = errors(&source.replace("[0-16383]", "[0-16000]"));
    assert!(
        errors.len() == 1 && is_error(&errors[0], "metadata.name", "slots 16001-16383 of lists"),
        "{errors:?}"
    );
}

#[test]
fn witness_joins_one_member_per_region() {
    let witness = document(
        "Host",
        "vote",
        "dc: vote, address: 127.0.51.1, witness: true",
    );
    assert_eq!(
        parse(&(example() + &witness)).hosts().len(),
        3,
        "it needs etcd"
    );

    let source = with(CONTROL, "") + &witness;
    let manifest = parse(&source);
    let members: Vec<String> = manifest
        .members()
        .iter()
        .map(|(dc, host)| format!("{dc} {host}"))
        .collect();
    assert_eq!(
        members,
        [
            "chengdu-1 127.0.11.1",
            "guiyang-1 127.0.21.1",
            "vote 127.0.51.1"
        ]
    );
    assert_eq!(
        manifest.control_urls(),
        ["https://127.0.11.1:7000", "https://127.0.21.1:7000"]
    );

    for (from, to, field, message) in [
        ("dc: vote", "dc: guiyang-1", "spec.dc", "a third location"),
        (
            "name: vote",
            "name: guiyang-1",
            "metadata.name",
            "is a data center",
        ),
        (
            "127.0.51.1",
            "127.0.12.1",
            "spec.address",
            "network of chengdu-2",
        ),
        (
            "127.0.51.1",
            "10.0.0.1",
            "spec.address",
            "not a loopback address",
        ),
        (
            "region: chengdu",
            "region: third",
            "spec.witness",
            "2 regions, not 3",
        ),
    ] {
        assert_error(&source.replacen(from, to, 1), field, message);
    }
}

#[test]
fn production_defaults_to_strict_failover() {
    let policies = |source: &str| {
        parse(source)
            .units
            .into_values()
            .map(|unit| unit.failover)
            .collect::<Vec<_>>()
    };
    assert_eq!(policies(&example()), [Automatic; 3]);

    let overridden = with("port: 5402", "port: 5402\n  failover: automatic");
    assert_eq!(
        policies(&in_production(&overridden)),
        [Strict, Automatic, Strict]
    );
}
