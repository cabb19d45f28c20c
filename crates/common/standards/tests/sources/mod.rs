//! Checks that nothing in a project's sources passes unexamined, and that harmless properties are no secrets.

use std::path::Path;

use dujiang_standards::{
    Enforcement, Files, Finding, Report, Rulebook, SourceOptions, WaiverSpec,
    read_uploaded_sources, subjects_of_files,
};
use jiff::Timestamp;
use serde_json::json;

use super::{PROJECT, check, shipped, verdict};

pub(crate) fn report(rulebook: &Rulebook, files: &[(&str, &str)]) -> Report {
    let files: Files = files
        .iter()
        .map(|(path, text)| ((*path).to_owned(), (*text).to_owned()))
        .collect();
    let subjects = subjects_of_files(&files, &SourceOptions::default());
    rulebook.check_project(&subjects, Timestamp::UNIX_EPOCH)
}

#[test]
fn unknown_dependencies_never_pass() {
    let lock = r#"{"packages": {"node_modules/a": {"version": "1.0.0", "license": "MIT"}}}"#;
    let sbom = r#"{"bomFormat": "CycloneDX", "components": [{"name": "a"}]}"#;
    for (path, text, passed) in [
        ("pom.xml", "<project/>", 0),
        ("go.mod", "", 0),
        ("requirements.txt", "flask", 0),
        ("a.cdx.json", sbom, 0),
        // Neither has advisories, and the first has no licenses.
        ("gradle.lockfile", "g:a:1=runtimeClasspath", 1),
        ("package-lock.json", lock, 2),
    ] {
        let report = report(&shipped(), &[(path, text)]);
        let fails = report.findings.iter().any(Finding::is_violation);
        assert_eq!(
            (report.score.passed, fails),
            (passed, passed == 0),
            "{path}"
        );
    }
}

#[test]
fn sbom_supplies_the_versions_that_a_manifest_lacks() {
    let pom = "<project><dependencies>\
        <dependency><groupId>g</groupId><artifactId>managed</artifactId></dependency>\
        <dependency><groupId>g</groupId><artifactId>exact</artifactId><version>2</version></dependency>\
        </dependencies></project>";
    let messages = |libraries: &[&str]| {
        let component = |library| json!({"purl": format!("pkg:maven/g/{library}")});
        let components: Vec<_> = libraries.iter().map(component).collect();
        let sbom = json!({"bomFormat": "CycloneDX", "components": components}).to_string();
        let files = [("shop/pom.xml", pom), ("bom.cdx.json", &sbom)];
        let Report { findings, gaps, .. } = report(&shipped(), &files);
        let messages: String = findings
            .into_iter()
            .map(|finding| finding.message)
            .collect();
        (messages, gaps.into_iter().collect::<String>())
    };

    assert_eq!(messages(&["managed@1", "exact@2"]).0, "");
    for (libraries, expected) in [
        (
            &["managed@1", "exact@2", "fastjson@1.2.47"][..],
            "fastjson 1.2.47",
        ),
        (
            &["managed@1", "exact@1"],
            "does not match the dependency exact",
        ),
        (&["exact@2"], "does not match the dependency managed"),
        (&[], "no exact version"),
    ] {
        let (findings, gaps) = messages(libraries);
        assert!(!findings.is_empty(), "{libraries:?}");
        assert!((findings + &gaps).contains(expected), "{libraries:?}");
    }
}

#[test]
fn enforced_standard_blocks_what_it_has_not_examined() {
    let incomplete = r#"{"bomFormat": "CycloneDX"}"#;
    let lock = "g:a:1=runtimeClasspath";
    for (id, path, text) in [
        ("prohibited-components", "a.cdx.json", incomplete),
        ("approved-licenses", "gradle.lockfile", lock),
        ("no-known-vulnerabilities", "gradle.lockfile", lock),
        ("sql-exact-amounts", "db/migration/V3__Fees.java", ""),
        ("sql-exact-amounts", "migrations/1.sql", "DO '';"),
    ] {
        let is_blocked = |rulebook: &Rulebook| {
            let report = report(rulebook, &[("dujiang.yaml", PROJECT), (path, text)]);
            report.findings.iter().any(Finding::is_blocking)
        };
        let mut rulebook = shipped();
        assert!(!is_blocked(&rulebook), "{id}");

        rulebook.standards.get_mut(id).unwrap().enforcement = Enforcement::Enforce;
        assert!(is_blocked(&rulebook), "{id}");

        let waiver = WaiverSpec {
            standard: id.to_owned(),
            subjects: vec!["shop".to_owned()],
            reason: String::new(),
            expires_at: Timestamp::MAX,
        };
        rulebook.waivers.insert("waiver".to_owned(), waiver);
        assert!(!is_blocked(&rulebook), "{id}");
    }
}

#[test]
fn upload_carries_what_only_the_sources_have() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples/spring-cloud");
    let files = read_uploaded_sources(&dir).unwrap();

    let subjects = subjects_of_files(&files, &SourceOptions::default());
    for kind in ["Migration", "SpringConfig", "ScheduledMethods"] {
        assert!(
            subjects.iter().any(|subject| subject.kind == kind),
            "{kind}"
        );
    }
}

#[test]
fn finds_a_resource_in_every_form() {
    let config = "{kind: Config, metadata: {name: a}, spec: {values: {password: x}}}";
    let json =
        json!({"kind": "Config", "metadata": {"name": "a"}, "spec": {"values": {"password": "x"}}});
    let list = "- kind: Config\n  metadata: {name: b}\n  spec: {values: {}}\n- metadata: {name: a}\n  kind: Config\n  spec:\n    values: {password: x}";

    for (path, text, line) in [
        ("a.yaml", config.to_owned(), 1),
        ("a.yaml", list.to_owned(), 7),
        ("application.yaml", list.to_owned(), 7),
        ("a.json", json.to_string(), 1),
        ("a.JSON", format!("[\n{json}]"), 2),
    ] {
        let expected = format!("{path}:{line}: the value password looks like a secret");
        let findings = check(&shipped(), path, &text);
        assert!(findings.concat().contains(&expected), "{findings:?}");
    }

    for (path, text) in [
        ("a.json", r#"{"kind": "Unit", "size": 3}"#),
        (
            "a.yaml",
            "metadata: {{ .Values }\nowner:\n  kind: Application",
        ),
        (
            "a.yaml",
            "apiVersion: v1\nmetadata: !Ref a\nof: {kind: Volume}",
        ),
    ] {
        assert_eq!(verdict(&[("dujiang.yaml", PROJECT), (path, text)]), "");
    }
}

#[test]
fn checks_the_commands_of_a_procfile() {
    let project = PROJECT.replace("command: [shop]\n", "");
    for (procfile, expected) in [
        ("web: ./shop", ""),
        ("web: ./shop --password=x", "no-secrets-in-environment"),
        ("web: ./shop\nmail: perl mail.pl", "approved-runtimes"),
    ] {
        let files = [("dujiang.yaml", project.as_str()), ("Procfile", procfile)];
        assert_eq!(verdict(&files), expected, "{procfile}");
    }
}

#[test]
fn tells_the_name_of_a_thing_from_a_secret() {
    for (name, value, is_secret) in [
        ("spring.cloud.consul.config.data-key", "data", false),
        ("cart.redis-key", "shop:cart:", false),
        ("jwt.header.token", "Authorization", false),
        ("gateway.api-key", "X-API-Key", false),
        ("oauth.param.token", "access_token", false),
        ("app.url.forgot-password", "/forgot", false),
        ("app.reset-password", "/user/resetPassword", false),
        ("sso.url.token", "https://sso:8443/oauth2/token", false),
        ("jwt.expire.token", "3600", false),
        ("store.data-key", "q8Zr1LkP0vXw", true),
        ("crypto.data-key", "changeit", true),
        ("jwt.header.token", "Bearer eyJhbGciOi", true),
        ("jwt.header.token", "mytoken", true),
        ("app.url.token", "/9j4AAQSkZJRg", true),
        ("app.url.password", "hunter2", true),
        ("app.url.token", "https://user:pw@sso/token", true),
        ("app.reset-password", "123456", true),
        ("spring.datasource.password", "/forgot", true),
        ("spring.datasource.password", "Authorization", true),
        ("spring.data.influx.token", "data", true),
    ] {
        let variable = name.to_uppercase().replace(['.', '-'], "_");
        for (path, text) in [
            ("application.properties", format!("{name}={value}")),
            (
                "dujiang.yaml",
                format!("{PROJECT}env: {{{variable}: '{value}'}}"),
            ),
        ] {
            let found = verdict(&[(path, &text)]);
            assert_eq!(found.contains("no-secrets"), is_secret, "{text}");
        }
    }
}
