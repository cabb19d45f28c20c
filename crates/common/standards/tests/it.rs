//! The shipped standards, the repository's own compliance, and the ways in which a check must not pass.

mod services;
mod sources;
#[cfg(test)]
mod timers;

use std::collections::BTreeSet;
use std::path::Path;

use dujiang_standards::scorecard::scorecards;
use dujiang_standards::{
    Files, Finding, Rulebook, SourceOptions, WaiverSpec, built_in, read_project, subjects_of_files,
    test_examples,
};
use jiff::Timestamp;
use proptest::prelude::*;

const PROJECT: &str = "name: shop\nowner: retail\ncommand: [shop]\nprobe: /health\ncpu_millis: 100\nmemory_mib: 64\nroutes:\n  - prefix: /\n";

fn shipped() -> Rulebook {
    Rulebook {
        standards: built_in(),
        ..Rulebook::default()
    }
}

fn check_at(rulebook: &Rulebook, path: &str, text: &str, second: i64) -> Vec<Finding> {
    let files = Files::from([(path.to_owned(), text.to_owned())]);
    rulebook
        .check_project(
            &subjects_of_files(&files, &SourceOptions::default()),
            Timestamp::from_second(second).unwrap_or_default(),
        )
        .findings
}

fn check(rulebook: &Rulebook, path: &str, text: &str) -> Vec<String> {
    check_at(rulebook, path, text, 0)
        .iter()
        .map(ToString::to_string)
        .collect()
}

/// A rulebook with a single standard, which has the given scope and Rego module.
fn custom(scope: &str, rule: &str) -> Rulebook {
    let standards = built_in().into_values().take(1).map(|mut standard| {
        scope.clone_into(&mut standard.scope);
        rule.clone_into(&mut standard.rule);
        standard.zones = Vec::new();
        ("custom".to_owned(), standard)
    });
    Rulebook {
        standards: standards.collect(),
        ..Rulebook::default()
    }
}

fn rule(condition: &str) -> String {
    format!(
        "package standard\nviolations contains {{\"message\": \"violated\"}} if {{\n{condition}\n}}"
    )
}

#[test]
fn shipped_standards_pass_their_examples() {
    assert!(built_in().len() >= 30);
    for (id, standard) in built_in() {
        assert_eq!(test_examples(&id, &standard, false), [""; 0], "{id}");
    }
}

#[test]
fn deleting_an_openapi_document_removes_its_operations() {
    let options = SourceOptions {
        previous_openapi: Some("openapi: 3.1.0\npaths: {/v1/a: {get: {}}}".to_owned()),
        ..SourceOptions::default()
    };
    let subjects = subjects_of_files(&Files::new(), &options);

    let report = shipped().check_project(&subjects, Timestamp::UNIX_EPOCH);
    assert_eq!(report.findings[0].message, "GET /v1/a was removed");
}

#[test]
fn templates_examples_and_applications_comply() {
    for dir in ["crates/tools/commands/templates", "examples", "apps"] {
        let mut files = read_project(
            &Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("../../..")
                .join(dir),
        )
        .unwrap();
        for text in files.values_mut() {
            *text = text.replace("APPLICATION_NAME", "hello");
        }

        let report = shipped().check_project(
            &subjects_of_files(&files, &SourceOptions::default()),
            Timestamp::UNIX_EPOCH,
        );
        assert_eq!(
            report
                .findings
                .iter()
                // Each of these recipes has one member, as its page warns.
                .filter(|finding| !(finding.to_string().starts_with("middleware/")
                    && finding.to_string().ends_with("[two-data-centers]")))
                // Only a build of an example lists all of its libraries.
                .filter(|finding| finding.kind != "Sbom" || !finding.not_examined)
                .map(ToString::to_string)
                // This migration needs a waiver: the rule cannot see that a view replaces the renamed table.
                .filter(|text| {
                    !(text.starts_with("bank/server/migrations/030_entry_rows.sql:")
                        && text.ends_with("[sql-expand-contract]"))
                })
                .collect::<Vec<_>>(),
            [""; 0],
            "{dir}"
        );
    }
}

#[test]
fn examines_a_spring_project() {
    let pom = "<project><dependencies>\n<dependency><groupId>org.apache.logging.log4j</groupId>\
        <artifactId>log4j-core</artifactId><version>2.14.1</version></dependency></dependencies></project>";
    let properties = "debug=true\nspring.datasource.password=hunter2";

    for (path, text, standard, line) in [
        ("pom.xml", pom, "prohibited-components", 2),
        (
            "src/main/resources/application.properties",
            properties,
            "spring-no-debug-mode",
            1,
        ),
        (
            "config/application-dev.properties",
            properties,
            "spring-no-secrets",
            2,
        ),
        (
            "src/main/resources/db/migration/V2__bills.sql",
            "ALTER TABLE bills DROP COLUMN note;",
            "sql-expand-contract",
            1,
        ),
    ] {
        let findings = check_at(&shipped(), path, text, 0);
        let is_expected = |finding: &Finding| {
            finding.standard == standard && finding.line == Some(line) && !finding.not_examined
        };
        assert!(findings.iter().any(is_expected), "{path}: {findings:?}");
        assert!(!format!("{findings:?}").contains("hunter2"));
    }
}

#[test]
fn findings_have_file_and_line() {
    let project = format!("{PROJECT}    limits:\n      timeout_s: 900\n");
    assert!(check(&shipped(), "dujiang.yaml", &project)[0].starts_with("dujiang.yaml:10: "));
    let sql = "-- A comment.\nCREATE TABLE a (\n  id int PRIMARY KEY,\n  amount real\n);";
    assert!(check(&shipped(), "migrations/1.sql", sql)[0].starts_with("migrations/1.sql:4: "));
}

#[test]
fn only_known_statements_are_expand_steps() {
    let rulebook = shipped();
    for sql in [
        "DROP VIEW v",
        "TRUNCATE entries CASCADE",
        "ALTER TABLE a SET SCHEMA old",
        "ALTER TYPE state RENAME VALUE 'a' TO 'b'",
        "CREATE TABLE t (id int); DROP TABLE t, accounts",
        "CREATE TEMP TABLE t (id int); DROP TABLE public.t",
        "CREATE TEMP TABLE t (id int); DROP TABLE t; DROP TABLE t",
        "CREATE TABLE t (id int); SET search_path = other; DROP TABLE t",
        "CREATE VIEW v AS TABLE accounts; DELETE FROM v",
        "WITH gone AS (DELETE FROM a) SELECT 1",
        "SELECT drop_everything()",
        "SELECT setval('numbers', 1)",
        "COPY a FROM PROGRAM 'true'",
        "UPDATE pg_attribute SET attisdropped = true",
    ] {
        let findings = check(&rulebook, "migrations/1/up.sql", sql).concat();
        assert!(
            findings.contains("[sql-expand-contract]"),
            "{sql}: {findings}"
        );
    }
}

/// The standards that report the last of the files, in alphabetical order. A `?` marks what was not examined.
fn verdict(files: &[(&str, &str)]) -> String {
    let last = files.last().map(|(path, _)| *path);
    let report = sources::report(&shipped(), files);
    let own = report
        .findings
        .iter()
        .filter(|finding| finding.file.as_deref() == last);
    let standards: BTreeSet<String> = own
        .inspect(|finding| assert!(!finding.is_error, "{finding}"))
        .map(|finding| {
            format!(
                "{}{}",
                finding.standard,
                if finding.not_examined { "?" } else { "" }
            )
        })
        .collect();
    standards.into_iter().collect::<Vec<_>>().join(" ")
}

#[test]
fn finds_a_prohibited_version_however_it_is_declared() {
    let bom = "<project><properties><json>1.2.75</json></properties><dependencyManagement><dependencies><dependency>\
        <groupId>com.alibaba</groupId><artifactId>fastjson</artifactId><version>${json}</version>\
        </dependency></dependencies></dependencyManagement></project>";
    let lock = "[[package]]\nname = \"six\"\nversion = \"1.16.0\"\n[[ package ]]\nname = \"fastjson\"\nversion = \"1.2.0\"";

    assert_eq!(verdict(&[("bom/pom.xml", bom)]), "prohibited-components");
    assert_eq!(
        verdict(&[("bom/pom.xml", &bom.replace("75", "83"))]),
        "prohibited-components?"
    );
    assert_eq!(verdict(&[("uv.lock", lock)]), "prohibited-components");
}

#[test]
fn finds_secrets_and_consoles_in_production_settings() {
    const SECRET: &str = "spring-no-secrets";
    const DEBUG: &str = "spring-no-debug-mode";
    const ACTUATORS: &str = "management.endpoints.web.exposure.include";
    const DRUID: &str = "spring.datasource.druid.statViewServlet.enabled";

    for (name, value, expected) in [
        ("db.pwd", "example", SECRET),
        ("sm4.key", "example", SECRET),
        ("crypto.aesKey", "example", SECRET),
        ("wx.pay.mchKey", "example", SECRET),
        ("signing.keys", "[example]", SECRET),
        ("tls.identity", "'-----BEGIN EC PRIVATE KEY-----'", SECRET),
        ("wx.pay.mchKey", "${MCH_KEY}", ""),
        ("proxy.bypass", "localhost", ""),
        (DRUID, "true", DEBUG),
        (DRUID, "false", ""),
        (ACTUATORS, "health,gateway", DEBUG),
        (ACTUATORS, "[health, jolokia]", DEBUG),
        (ACTUATORS, "shutdown", DEBUG),
        (ACTUATORS, "'*'", DEBUG),
        (ACTUATORS, "health, info", ""),
    ] {
        let text = format!("{name}: {value}");
        assert_eq!(
            verdict(&[("application-prod.yml", &text)]),
            expected,
            "{text}"
        );
    }

    for (name, expected) in [
        ("DB_PWD", "no-secrets-in-environment"),
        ("SM4_KEY", "no-secrets-in-environment"),
        ("ROUTING_KEY", ""),
    ] {
        let project = format!("{PROJECT}env: {{{name}: example}}");
        assert_eq!(verdict(&[("dujiang.yaml", &project)]), expected, "{name}");
    }
}

#[test]
fn judges_the_profiles_and_variables_that_take_effect() {
    const DEBUG: &str = "spring-no-debug-mode";

    for (defaults, env, expected) in [
        ("", "", ""),
        ("spring.profiles.active=dev", "", DEBUG),
        (
            "spring.profiles.active=dev",
            "SPRING_PROFILES_ACTIVE: prod",
            "",
        ),
        (
            "spring.profiles.group.prod=db, dev",
            "SPRING_PROFILES_ACTIVE: prod",
            DEBUG,
        ),
        (
            "",
            "JAVA_TOOL_OPTIONS: -Xss1m -Dspring.profiles.active=dev",
            DEBUG,
        ),
        ("", "SERVER_ERROR_INCLUDE_STACKTRACE: always", DEBUG),
        (
            "",
            r#"SPRING_APPLICATION_JSON: '{"spring.h2.console.enabled": true}'"#,
            DEBUG,
        ),
        ("", "SPRING_DATASOURCE_PASSWORD: $(PGPASSWORD)", ""),
    ] {
        let project = format!("{PROJECT}env: {{{env}}}");
        for development in ["application-dev.yml", "nacos/DEFAULT_GROUP/shop-dev.yml"] {
            let files = [
                ("dujiang.yaml", project.as_str()),
                ("application.properties", defaults),
                (development, "debug: true"),
            ];
            let of_variables = verdict(&[files[1], files[0]]);
            assert_eq!(verdict(&files) + &of_variables, expected, "{files:?}");
        }
    }
}

#[test]
fn import_is_examined_only_with_its_document() {
    let gaps = |data_id: &str| {
        let importing = "spring.application.name: shop\nspring.config.import: ['nacos:${spring.application.name}.yml']";
        let files = [
            ("a/src/application.yml", importing),
            ("b/src/application.yml", importing),
            (&format!("export.zip!/G/{data_id}"), "a: 1"),
        ];
        let files = Files::from(files.map(|(path, text)| (path.to_owned(), text.to_owned())));

        let report = shipped().check_project(
            &subjects_of_files(&files, &SourceOptions::default()),
            Timestamp::UNIX_EPOCH,
        );
        (report.score.not_examined, report.grouped_gaps().len())
    };

    assert_eq!(gaps("shop.yml"), (0, 0));
    assert_eq!(gaps("other.yml"), (4, 1));
}

/// The verdict on a migration that follows the `earlier` migrations. The migration has version 10, which as text would
/// sort before the earlier versions.
fn verdict_after(earlier: &[&str], sql: &str) -> String {
    let paths: Vec<String> = (2..)
        .take(earlier.len())
        .map(|version| format!("db/migration/V{version}__a.sql"))
        .collect();
    let mut files: Vec<(&str, &str)> = paths
        .iter()
        .map(String::as_str)
        .zip(earlier.iter().copied())
        .collect();
    let sql = format!("SET lock_timeout = '1s';\n{sql}");

    files.push(("db/migration/V10__b.sql", &sql));
    verdict(&files)
}

#[test]
fn table_cannot_lose_its_key() {
    const LOST: &str = "sql-expand-contract sql-primary-key";
    let table = [
        "CREATE TABLE u (id int CONSTRAINT main PRIMARY KEY, n int CONSTRAINT small CHECK (n < 9))",
    ];
    let add_check = "ADD CONSTRAINT c CHECK (true) NOT VALID";

    for (earlier, actions, expected) in [
        (
            &[][..],
            format!("DROP CONSTRAINT u_pkey, {add_check}"),
            LOST,
        ),
        (
            &[],
            format!("DROP CONSTRAINT c, {add_check}"),
            "sql-primary-key?",
        ),
        (&table, format!("DROP CONSTRAINT main, {add_check}"), LOST),
        (&table, "DROP COLUMN id".to_owned(), LOST),
        (&table, "DROP COLUMN n".to_owned(), "sql-expand-contract"),
        (&table, format!("DROP CONSTRAINT small, {add_check}"), ""),
        (
            &table,
            "DROP CONSTRAINT main, ADD PRIMARY KEY USING INDEX i".to_owned(),
            "",
        ),
    ] {
        assert_eq!(
            verdict_after(earlier, &format!("ALTER TABLE u {actions}")),
            expected,
            "{actions}"
        );
    }

    let renamed = [
        "CREATE TABLE t (a int, b int, PRIMARY KEY (a, b))",
        "ALTER TABLE t RENAME b TO c; ALTER TABLE t RENAME CONSTRAINT t_pkey TO k; ALTER TABLE t RENAME TO u",
    ];
    for action in ["DROP c", "DROP CONSTRAINT k"] {
        assert_eq!(
            verdict_after(&renamed, &format!("ALTER TABLE u {action}")),
            LOST,
            "{action}"
        );
    }
}

#[test]
fn set_not_null_passes_only_after_a_validated_check() {
    const SCANS: &str = "sql-constraint-not-valid";
    let add = "ALTER TABLE u ADD CONSTRAINT c CHECK (n IS NOT NULL) NOT VALID;";
    let validate = "ALTER TABLE public.u VALIDATE CONSTRAINT c;";
    let unrelated = "ALTER TABLE u ADD CONSTRAINT c CHECK (n IS NOT NULL OR m > 0) NOT VALID;";
    let set = "ALTER TABLE u ALTER n SET NOT NULL";

    for (earlier, sql, expected) in [
        (
            &[add, validate][..],
            format!("{set}; ALTER TABLE u DROP CONSTRAINT c"),
            "",
        ),
        (&[add], format!("{validate} {set}"), ""),
        (&[add], set.to_owned(), SCANS),
        (&[unrelated], format!("{validate} {set}"), SCANS),
        (&[add, validate], format!("{set}, DROP CONSTRAINT c"), SCANS),
        (&[add, validate], set.replace(" n ", " m "), SCANS),
        (&[add, validate, "DROP TABLE u"], set.to_owned(), SCANS),
    ] {
        let contract = format!("-- dujiang: contract\n{sql}");
        assert_eq!(
            verdict_after(earlier, &contract),
            expected,
            "{earlier:?} {sql}"
        );
    }
}

#[test]
fn domain_of_an_earlier_migration_rewrites_only_with_a_constraint() {
    const REWRITES: &str = "sql-no-table-rewrite";
    let domains = "CREATE DOMAIN a AS int; CREATE DOMAIN public.b AS int CHECK (VALUE < 10)";
    for (change, expected) in [
        ("ALTER DOMAIN b DROP DEFAULT", ""),
        ("ALTER DOMAIN a SET NOT NULL", REWRITES),
        ("ALTER DOMAIN a ADD CHECK (VALUE < 9) NOT VALID", REWRITES),
        ("DROP DOMAIN a; CREATE DOMAIN a AS b", REWRITES),
        ("DROP DOMAIN a; ALTER DOMAIN b RENAME TO a", REWRITES),
    ] {
        let verdict = verdict_after(&[domains, change], "ALTER TABLE u ADD c a");
        assert_eq!(verdict, expected, "{change}");
    }
}

#[test]
fn float_column_passes_only_as_a_measurement() {
    for (column, expected) in [
        ("acct_bal", "sql-exact-amounts"),
        ("zhye", "sql-exact-amounts?"),
        ("branch_lat", ""),
    ] {
        let sql = format!("CREATE TABLE a (id int PRIMARY KEY, {column} float8)");
        assert_eq!(verdict_after(&[], &sql), expected, "{column}");
    }
}

#[test]
fn placeholders_and_swagger_are_examined() {
    for (sql, expected) in [
        (
            "CREATE TABLE ${schema}.a (id int PRIMARY KEY); CREATE INDEX ON \"${schema}\".a (id)",
            "",
        ),
        (
            "DROP TABLE ${flyway:defaultSchema}.a",
            "sql-expand-contract",
        ),
        ("GRANT SELECT ON a TO ${reader}", ""),
        ("${statements};", "sql-expand-contract?"),
    ] {
        assert_eq!(verdict_after(&[], sql), expected, "{sql}");
    }

    let swagger = "swagger: '2.0'\nbasePath: /v1\nsecurityDefinitions: {a: {type: basic}}\nsecurity: [{a: []}]\n\
        produces: [application/problem+json]\n\
        paths: {/bills: {get: {responses: {'200': {schema: {properties: {fee: {type: integer}}}}, '404': {schema: {}}}}}}";
    assert_eq!(verdict(&[("openapi.yaml", swagger)]), "");
    assert_eq!(
        verdict(&[("openapi.yaml", &swagger.replace("integer", "number"))]),
        "api-exact-amounts"
    );
}

#[test]
fn reads_a_dump_but_lets_no_comment_pose_as_its_rows() {
    let dump = "\\restrict key\nSET lock_timeout = 0; SELECT pg_catalog.set_config('search_path', '', false);
        CREATE TABLE public.a (id int NOT NULL, 备注 text); ALTER TABLE public.a OWNER TO shop;
        ALTER TABLE public.a ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (SEQUENCE NAME public.s START WITH 1);
        \nCOPY public.a (id, 备注) FROM stdin;\n1\tit's\n\\.
        ALTER TABLE ONLY public.a ADD CONSTRAINT k PRIMARY KEY (id); CREATE INDEX i ON public.a USING gin (备注 public.gin_trgm_ops);";
    assert_eq!(check(&shipped(), "migrations/1.sql", dump), [""; 0]);

    let hidden = "/*\nCOPY a FROM stdin;\n*/ DROP TABLE a; /*\n\\.\n*/";
    assert!(check_at(&shipped(), "migrations/1.sql", hidden, 0)[0].not_examined);
}

#[test]
fn reports_and_scorecards_count_what_was_not_examined() {
    let rulebook = custom("Migration", &rule("input.is_contract"));
    let migrations = [
        "SELECT 1",
        "-- dujiang: contract",
        "CALL unknown()",
        "SELEC",
    ];
    let files: Files = migrations
        .into_iter()
        .enumerate()
        .map(|(index, sql)| (format!("migrations/{index}.sql"), sql.to_owned()))
        .collect();

    let report = rulebook.check_project(
        &subjects_of_files(&files, &SourceOptions::default()),
        Timestamp::UNIX_EPOCH,
    );
    let score = report.score;
    assert_eq!(score.to_string(), "1 passed, 1 failed, 2 not examined");
    assert_eq!(scorecards(report)[""].total, score);
    assert_eq!(
        rulebook
            .check_project(&[], Timestamp::UNIX_EPOCH)
            .without_input,
        ["custom"]
    );
}

#[test]
fn missing_field_or_broken_rule_is_never_a_pass() {
    for (module, cause) in [
        (
            rule("input.spec.cache.memory_mib > 1024"),
            "lacks spec.cache.memory_mib",
        ),
        (
            rule("some route in input.spec.routes\nroute.limits.timeout_s > 9"),
            "lacks spec.routes.*.limits.timeout_s",
        ),
        (rule("count(input.spec.instances) > 0"), "count"),
        (rule("input.spec.instances / 0 > 0"), "divide by zero"),
        (rule("input.spec.instances > 0.1"), "not allowed"),
        (
            rule("count(numbers.range(1, 999999999)) > 0"),
            "not allowed",
        ),
        (
            rule("false").replace("package standard", "package standrad"),
            "package must be",
        ),
        (
            rule("false").replace("violations", "violation"),
            "cannot be evaluated",
        ),
        (
            "package standard\nviolations := true".to_owned(),
            "must be a set",
        ),
        (rule("true true +"), "rule.rego:"),
    ] {
        let findings = check_at(&custom("Application", &module), "dujiang.yaml", PROJECT, 0);
        assert!(
            matches!(&findings[..], [finding] if finding.is_error && finding.standard == "custom" && finding.message.contains(cause)),
            "{module}: {findings:?}"
        );
    }
}

#[test]
fn no_rule_no_subject_or_unparsable_file_is_an_error() {
    for (rulebook, path, text, cause) in [
        (
            Rulebook::default(),
            "dujiang.yaml",
            PROJECT,
            "no standard is published",
        ),
        (
            shipped(),
            "migrations/1.sql",
            "SELECT '\n-- dujiang: contract\n'",
            "directive",
        ),
        (shipped(), "README.md", "", "no standard applies"),
        (shipped(), "dujiang.yaml", "name: [", "dujiang.yaml:"),
        (
            shipped(),
            "migrations/1.sql",
            "SELECT 1;\nALTER TABEL a;",
            "1.sql:2: invalid SQL",
        ),
        (
            shipped(),
            "openapi.yaml",
            "swagger: '1.2'",
            "not an OpenAPI 3",
        ),
        (
            shipped(),
            "a.cdx.json",
            "{\"bomFormat\": 1}",
            "not a CycloneDX",
        ),
        (
            shipped(),
            "unit.yaml",
            "kind: Unit\nmetadata: {name: a}\nspec: {}",
            "missing field",
        ),
    ] {
        let findings = check_at(&rulebook, path, text, 0);
        assert!(
            matches!(&findings[..], [finding] if finding.is_error && finding.is_violation() && finding.to_string().contains(cause)),
            "{findings:?}"
        );
    }
}

#[test]
fn waiver_covers_one_subject_until_it_expires() {
    let mut rulebook = custom("Application", &rule("true"));
    let expires_at = Timestamp::from_second(100).unwrap();
    let waiver = WaiverSpec {
        standard: "custom".to_owned(),
        subjects: vec!["shop".to_owned()],
        reason: String::new(),
        expires_at,
    };
    rulebook.waivers.insert("waiver".to_owned(), waiver);

    for (name, second, is_violation) in [
        ("shop", 99, false),
        ("shop", 100, true),
        ("shop-2", 99, true),
    ] {
        let findings = check_at(
            &rulebook,
            "dujiang.yaml",
            &PROJECT.replace("shop", name),
            second,
        );
        assert_eq!(
            findings[0].is_violation(),
            is_violation,
            "{name} at {second}"
        );
    }
}

#[test]
fn waiver_covers_only_its_own_project() {
    let mut rulebook = custom("Application", &rule("true"));
    let waiver = WaiverSpec {
        standard: "custom".to_owned(),
        subjects: vec!["shop".to_owned(), "leshan/web/dev/shop".to_owned()],
        reason: String::new(),
        expires_at: Timestamp::MAX,
    };
    rulebook
        .waivers
        .insert("emei/web/waiver".to_owned(), waiver);

    for (environment, is_violation) in [
        ("emei/web/dev", false),
        ("leshan/web/dev", true),
        ("union/core/production", true),
    ] {
        let project = format!("{PROJECT}environment: {environment}\n");
        let findings = check_at(&rulebook, "dujiang.yaml", &project, 0);
        assert_eq!(findings[0].is_violation(), is_violation, "{environment}");
    }
}

#[test]
fn amounts_are_exact_at_a_limit() {
    // 2^53 + 1 minor units, which a double cannot represent.
    let rulebook = custom("Tenant", &rule("input.budget_minor + 1 > 9007199254740993"));
    let tenant =
        |budget| format!("kind: Tenant\nmetadata: {{name: a}}\nspec: {{budget: '{budget}'}}");
    assert_eq!(
        ["90071992547409.92", "90071992547409.93"].map(|amount| check(
            &rulebook,
            "a.yaml",
            &tenant(amount)
        )
        .len()),
        [0, 1]
    );
}

#[test]
#[ignore = "extended: large input"]
fn deep_nesting_does_not_overflow_the_stack() {
    let sql = format!("SELECT {}1{};", "(".repeat(3_000), ")".repeat(3_000));
    assert!(check(&shipped(), "migrations/1.sql", &sql).len() <= 1);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    #[ignore = "full: thousands of generated inputs"]
    fn arbitrary_rules_and_files_do_not_panic(text in "[a-z\"`#\\\\{}.:=, \n\\[\\]é(;']{0,60}") {
        for path in ["dujiang.yaml", "migrations/1.sql", "openapi.yaml", "a.cdx.json"] {
            check(&custom("Application", &rule(&text)), path, &text);
        }
        prop_assert!(check(&custom("Application", &text), "dujiang.yaml", PROJECT).len() == 1);
    }
}

#[test]
fn a_damaged_archive_is_an_unreadable_input() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("damaged-archive");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("log-1.0.jar"), "damaged").unwrap();

    let subjects = subjects_of_files(&read_project(&dir).unwrap(), &SourceOptions::default());
    let report = shipped().check_project(&subjects, Timestamp::UNIX_EPOCH);

    let finding = &report.findings[0];
    assert!(finding.is_about_input());
    assert_eq!(finding.file.as_deref(), Some("log-1.0.jar"));
}

#[test]
fn prohibited_library_is_found_behind_its_starter() {
    // The versions of Log4j are those in the POMs of `spring-boot-dependencies`.
    for (boot, property, is_allowed) in [
        ("2.7.18", "<log4j2.version>2.14.1</log4j2.version>", false),
        (
            "2.7.18",
            "<log4j2.version>${unknown}</log4j2.version>",
            false,
        ),
        ("2.6.2", "", false),
        ("${unknown}", "", false),
        ("2.6.2", "<log4j2.version>2.17.1</log4j2.version>", true),
        ("2.5.9", "", true),
        ("3.3.0", "", true),
    ] {
        let pom = format!(
            "<project><parent><groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-parent</artifactId>\
             <version>{boot}</version></parent><properties>{property}</properties><dependencies><dependency>\
             <groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-log4j2</artifactId>\
             </dependency></dependencies></project>"
        );
        let findings = check_at(&shipped(), "pom.xml", &pom, 0);
        assert!(findings.iter().all(|finding| !finding.is_error));
        let is_found = findings
            .iter()
            .any(|finding| finding.message.contains("log4j-core"));
        assert_eq!(is_found, !is_allowed, "{boot} {property}");
    }
}

#[test]
fn secret_in_plain_text_blocks_by_default() {
    let project = format!("{PROJECT}env: {{DB_PASSWORD: x}}");
    for (path, text) in [
        ("dujiang.yaml", project.as_str()),
        ("application.yml", "db: {password: x}"),
        (
            "a.yaml",
            "kind: Config\nmetadata: {name: a}\nspec: {values: {api-key: x}}",
        ),
    ] {
        let findings = check_at(&shipped(), path, text, 0);
        let blocks = |finding: &Finding| finding.is_blocking() && !finding.is_error;
        assert!(findings.iter().any(blocks), "{path}");
    }
}
