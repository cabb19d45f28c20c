//! Timers and schedulers, which are refused in a process with several instances.

use std::fs;
use std::io::{Cursor, Write as _};

use dujiang_artifact::{BuildOutputs, Metadata, find_timers};
use dujiang_release::project::Project;
use dujiang_release::release::Provenance;
use dujiang_standards::{Files, SourceOptions, read_project, subjects_of_files};
use jiff::Timestamp;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::shipped;

const SEVERAL: &str = "name: shop\nsingleton: false\n";
const SCHEDULED: &str = "Lorg/springframework/scheduling/annotation/Scheduled;";
const LOCK: &str = "Lnet/javacrumbs/shedlock/spring/annotation/SchedulerLock;";
const BOOT: (&str, &[u8]) = (
    "META-INF/MANIFEST.MF",
    b"Main-Class: org.springframework.boot.loader.launch.JarLauncher\r\nStart-Class: com.example.sh\r\n op.Main\r\n",
);

/// The blocking findings about timers in a directory with these files.
fn refusals(project: &str, files: &[(&str, &[u8])]) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    for (name, content) in files.iter().chain([&("dujiang.yaml", project.as_bytes())]) {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    refusals_of(&read_project(dir.path()).unwrap())
}

fn refusals_of(files: &Files) -> Vec<String> {
    let subjects = subjects_of_files(files, &SourceOptions::default());
    let findings = shipped()
        .check_project(&subjects, Timestamp::UNIX_EPOCH)
        .findings;
    findings
        .iter()
        .filter(|finding| {
            finding.is_blocking()
                && (finding.standard.ends_with("-once") || finding.is_about_input())
        })
        .map(ToString::to_string)
        .collect()
}

fn zip(entries: &[(&str, &[u8])]) -> Vec<u8> {
    let mut writer = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in entries {
        writer
            .start_file(*name, SimpleFileOptions::default())
            .unwrap();
        writer.write_all(content).unwrap();
    }
    writer.finish().unwrap().into_inner()
}

/// A class file (JVM specification, section 4.1) whose method `charge` has these annotations.
fn class(name: &str, annotations: &[&str]) -> Vec<u8> {
    let count = u16::try_from(annotations.len()).unwrap();
    let mut attribute = count.to_be_bytes().to_vec();
    for index in 6..6 + count {
        attribute.extend([index, 0].map(u16::to_be_bytes).concat());
    }
    class_with(name, annotations, &attribute)
}

/// A class file with further `constants`, which are numbered from 6, and with the content of one method's annotations.
fn class_with(name: &str, constants: &[&str], attribute: &[u8]) -> Vec<u8> {
    let short = |number: usize| u16::try_from(number).unwrap().to_be_bytes();
    let mut bytes = b"\xCA\xFE\xBA\xBE\0\0\0\x45".to_vec();
    bytes.extend(short(6 + constants.len()));

    bytes.extend([7, 0, 2]);
    for text in [name, "charge", "()V", "RuntimeVisibleAnnotations"]
        .iter()
        .chain(constants)
    {
        bytes.push(1);
        bytes.extend(short(text.len()));
        bytes.extend(text.as_bytes());
    }

    // The class has no superclass, interface or field, and one method with one attribute.
    bytes.extend([0, 1, 0, 0, 0, 1, 0, 3, 4, 1, 5].map(short).concat());
    bytes.extend(u32::try_from(attribute.len()).unwrap().to_be_bytes());
    bytes.extend(attribute);
    bytes.extend(short(0));
    bytes
}

#[test]
fn scheduled_method_in_a_source_file_is_refused_only_in_several_instances() {
    const METHOD: &str = "@Scheduled(cron = \"*/5 * * * * *\")\nvoid charge() {}";
    const LOCKED: &str = "@SchedulerLock(name = \"a\")\n";

    for (project, code, is_refused) in [
        (SEVERAL, METHOD.to_owned(), true),
        ("name: shop\n", METHOD.to_owned(), false),
        ("name: shop\nsingleton: true\n", METHOD.to_owned(), false),
        (
            &format!("{SEVERAL}idempotent_timers: true"),
            METHOD.to_owned(),
            false,
        ),
        (SEVERAL, format!("// {METHOD}"), false),
        (SEVERAL, format!("/*\n{METHOD}\n*/"), false),
        (
            SEVERAL,
            "void a() { log(\"no @Scheduled here\"); }".to_owned(),
            false,
        ),
        (SEVERAL, format!("{LOCKED}{METHOD}"), false),
        (
            SEVERAL,
            format!("{LOCKED}void other() {{}}\n{METHOD}"),
            true,
        ),
        (
            SEVERAL,
            format!("@Scheduled(fixedRate = 1)\nfun a() = b()\n{LOCKED}{METHOD}"),
            true,
        ),
    ] {
        let found = refusals(project, &[("src/main/java/Fees.java", code.as_bytes())]);
        assert_eq!(
            found.len(),
            usize::from(is_refused),
            "{project}{code}: {found:?}"
        );
    }
}

#[test]
fn archive_is_judged_by_its_own_classes_and_modules() {
    let timer = |name: &str| class(name, &[SCHEDULED]);
    let library = |group: &str, name: &str| {
        zip(&[
            (&format!("META-INF/maven/{group}/a/pom.properties"), b""),
            (&format!("{name}.class"), &timer(name)),
        ])
    };
    let archive = zip(&[
        BOOT,
        ("META-INF/maven/com.example/shop/pom.properties", b""),
        (
            "BOOT-INF/classes/com/example/shop/Fees.class",
            &timer("com/example/shop/Fees"),
        ),
        (
            "BOOT-INF/classes/com/example/shop/Locked.class",
            &class("com/example/shop/Locked", &[LOCK, SCHEDULED]),
        ),
        (
            "BOOT-INF/lib/group-1.0.jar",
            &library("com.example", "jobs/Group"),
        ),
        (
            "BOOT-INF/lib/package-1.0.jar",
            &library("other", "com/example/shop/jobs/Package"),
        ),
        (
            "BOOT-INF/lib/session-1.0.jar",
            &library("org.vendor", "org/vendor/Cleanup"),
        ),
    ]);

    let project = format!("{SEVERAL}java: {{archive: shop.jar}}");
    let found = refusals(&project, &[("shop.jar", &archive)]);
    let places: Vec<_> = found
        .iter()
        .map(|text| text.split(" is ").next().unwrap())
        .collect();
    assert_eq!(
        places,
        [
            "shop.jar: com.example.shop.Fees.charge",
            "shop.jar!/BOOT-INF/lib/group-1.0.jar: jobs.Group.charge",
            "shop.jar!/BOOT-INF/lib/package-1.0.jar: com.example.shop.jobs.Package.charge",
        ]
    );
    assert!(
        found[0].contains("add `singleton: true` to dujiang.yaml"),
        "{found:?}"
    );

    let two = format!(
        "{SEVERAL}applications:\n- {{name: a, java: {{archive: a.war}}}}\n- {{name: b, singleton: true, java: {{archive: b.jar}}}}"
    );
    let war = zip(&[("WEB-INF/classes/shop/Fees.class", &timer("shop/Fees"))]);
    let found = refusals(&two, &[("a.war", &war), ("b.jar", &archive)]);
    assert!(
        found.len() == 1 && found[0].starts_with("a.war: shop.Fees.charge"),
        "{found:?}"
    );
}

#[test]
fn release_records_the_timers_of_its_unpacked_archive() {
    let dir = tempfile::tempdir().unwrap();
    let text = format!("{SEVERAL}command: [java, -cp, .java/app, Launcher]\nfiles: [.java]");
    let module = zip(&[(
        "com/example/shop/Jobs.class",
        &class("com/example/shop/Jobs", &[SCHEDULED]),
    )]);
    for (name, content) in [
        ("dujiang.yaml", text.as_bytes()),
        (".java/app/META-INF/MANIFEST.MF", BOOT.1),
        (
            ".java/app/BOOT-INF/classes/Fees.class",
            &class("Fees", &[SCHEDULED]),
        ),
        (".java/app/BOOT-INF/lib/jobs-1.0.jar", &module),
    ] {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    let outputs = BuildOutputs {
        provenance: Provenance {
            commit: "a".repeat(40),
            committed_at: Timestamp::UNIX_EPOCH,
            image: None,
        },
        junit: Vec::new(),
        sbom: None,
    };
    let metadata =
        Metadata::collect(dir.path(), &Project::parse(&text).unwrap(), &outputs).unwrap();
    let found = refusals_of(&metadata.0);
    assert!(
        found.len() == 2 && found[1].contains("com.example.shop.Jobs.charge"),
        "{found:?}"
    );
}

#[test]
fn class_that_cannot_be_read_passes_only_in_a_singleton() {
    let mut nested = vec![0, 1, 0, 6, 0, 1, 0, 3];
    nested.extend(b"[\0\x01".repeat(100_000));
    let whole = class("Fees", &[SCHEDULED]);

    for (bytes, cause) in [
        (
            class_with("Fees", &[SCHEDULED], &nested),
            "nest more than 256 values",
        ),
        (whole[..whole.len() - 5].to_vec(), "a class file is damaged"),
    ] {
        let archive = zip(&[BOOT, ("BOOT-INF/classes/Fees.class", &bytes)]);
        let found = refusals(SEVERAL, &[("shop.jar", &archive)]);
        assert!(found.len() == 1 && found[0].contains(cause), "{found:?}");
        assert_eq!(refusals("name: shop", &[("shop.jar", &archive)]), [""; 0]);
    }
}

#[test]
fn repeating_task_in_an_archive_is_refused() {
    let class = class_with("Jobs", &["scheduleWithFixedDelay"], &[0, 0]);
    let archive = zip(&[BOOT, ("BOOT-INF/classes/Jobs.class", &class)]);
    assert_eq!(refusals(SEVERAL, &[("shop.jar", &archive)]).len(), 1);
}

#[test]
fn workers_of_a_generator_are_recorded() {
    let hutool = class_with(
        "Ids",
        &["cn/hutool/core/util/IdUtil", "getSnowflakeNextId"],
        &[0, 0],
    );
    let other = class_with("Ids", &["cn/hutool/core/util/StrUtil"], &[0, 0]);
    let library = |version: &str| format!("BOOT-INF/lib/mybatis-plus-core-{version}.jar");
    let recent = zip(&[BOOT, (&library("3.5.19"), b"")]);

    for (path, content, expected) in [
        (
            ".java/app/BOOT-INF/classes/Ids.class".to_owned(),
            hutool,
            Some(32),
        ),
        (
            ".java/app/BOOT-INF/classes/Ids.class".to_owned(),
            other,
            None,
        ),
        (
            format!(".java/app/{}", library("3.5.5")),
            Vec::new(),
            Some(32),
        ),
        (
            format!(".java/app/{}", library("3.5.19")),
            Vec::new(),
            Some(1_024),
        ),
        ("shop.jar".to_owned(), recent, Some(32)),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let place = dir.path().join(&path);
        fs::create_dir_all(place.parent().unwrap()).unwrap();
        fs::write(place, content).unwrap();

        let found = find_timers(dir.path(), [path.as_str()]).unwrap_or_default();
        let found: serde_json::Value = serde_json::from_str(&found).unwrap_or_default();
        assert_eq!(found["snowflake_workers"].as_u64(), expected, "{path}");
    }
}

#[test]
fn quartz_needs_clustering() {
    let triggers = class_with("Jobs", &["org/quartz/TriggerBuilder"], &[0, 0]);
    let property = "spring.quartz.properties.org.quartz.jobStore.isClustered";

    for (settings, is_refused) in [
        (String::new(), true),
        (format!("{property}=false"), true),
        (format!("#{property}=true"), true),
        (format!("{property}=true"), false),
    ] {
        let archive = zip(&[
            BOOT,
            ("BOOT-INF/classes/Jobs.class", &triggers),
            (
                "BOOT-INF/classes/application.properties",
                settings.as_bytes(),
            ),
        ]);
        let found = refusals(SEVERAL, &[("shop.jar", &archive)]);
        assert_eq!(
            found.len(),
            usize::from(is_refused),
            "{settings}: {found:?}"
        );
    }
}

#[test]
fn scheduler_in_a_command_is_refused_with_its_process() {
    for (command, is_refused) in [
        ("celery -A shop beat -l info", true),
        ("cd src && python -m celery -A shop worker -B", true),
        (".venv/bin/celery --app=shop worker --beat", true),
        ("rq cron jobs.py", true),
        ("celery -A beat worker -Q beat", false),
        ("celery -A shop worker; echo beat", false),
        ("celery -A shop beat -S redbeat.RedBeatScheduler", false),
        ("rqscheduler -i 5", false),
    ] {
        let procfile = format!("web: gunicorn shop.wsgi\nclock: {command}\n");
        let files = [("Procfile", procfile.as_bytes())];
        let found = refusals(SEVERAL, &files);
        assert_eq!(found.len(), usize::from(is_refused), "{command}: {found:?}");

        let line = "processes: { clock: { singleton: true } }";
        assert!(found.iter().all(|text| text.contains(line)), "{found:?}");
        assert_eq!(refusals(&format!("{SEVERAL}{line}"), &files), [""; 0]);
        assert_eq!(refusals("name: shop", &files), [""; 0]);
    }

    let beat = format!("{SEVERAL}command: celery beat");
    let settings = b"beat_scheduler = 'redbeat.RedBeatScheduler'";
    assert_eq!(refusals(&beat, &[]).len(), 1);
    assert_eq!(refusals(&beat, &[("settings.py", settings)]), [""; 0]);
}

#[test]
fn library_counts_where_the_program_uses_it() {
    const PYTHON: &str = "from apscheduler.schedulers.background import BackgroundScheduler\nBackgroundScheduler().start()\n";
    const NODE: &str = "const cron = require('node-cron');\ncron.schedule('* * * * *', charge);\n";
    const INTERVAL: &str = "const http = require('http');\nsetInterval(charge, 1000);\n";
    const SCRIPT: &str = "#!/bin/sh\ncelery -A shop beat &\nexec celery -A shop worker\n";
    const CLOCK: &str = "processes: {clock: {command: python clock.py, singleton: true}}";
    const BEAT: &str = "processes: {beat: {command: celery beat, singleton: true}}";

    for (fields, path, code, place) in [
        (
            "",
            "shop/jobs.py",
            PYTHON,
            Some("shop/jobs.py:2: APScheduler"),
        ),
        ("", "server.js", NODE, Some("server.js:2: node-cron")),
        (
            BEAT,
            "shop/jobs.py",
            PYTHON,
            Some("shop/jobs.py:2: APScheduler"),
        ),
        (
            CLOCK,
            "shop/wsgi.py",
            PYTHON,
            Some("shop/wsgi.py:2: APScheduler"),
        ),
        (
            CLOCK,
            "shop/__init__.py",
            PYTHON,
            Some("shop/__init__.py:2: APScheduler"),
        ),
        (
            "files: [shop]",
            "shop/jobs.py",
            PYTHON,
            Some("shop/jobs.py:2: APScheduler"),
        ),
        ("files: [shop]", "tools/jobs.py", PYTHON, None),
        (CLOCK, "clock.py", PYTHON, None),
        (CLOCK, "shop/jobs.py", PYTHON, None),
        ("idempotent_timers: true", "server.js", NODE, None),
        (
            "",
            "shop/management/commands/runapscheduler.py",
            PYTHON,
            None,
        ),
        ("", "tests/jobs.py", PYTHON, None),
        ("", "venv/lib/site-packages/a.py", PYTHON, None),
        ("", "node_modules/a/index.js", NODE, None),
        (
            "",
            "a.js",
            "import cron from \"node-cron\";\ncron.validate(text);",
            None,
        ),
        ("", "a.js", "setInterval(refresh, 1000);", None),
        ("", "server.js", INTERVAL, Some("server.js:2: setInterval")),
        ("", "public/a.js", INTERVAL, None),
        (
            "",
            "src/Fees.java",
            "pool.scheduleAtFixedRate(charge, 0, 1, DAYS);",
            Some("src/Fees.java:1: scheduleAtFixedRate"),
        ),
        (
            "processes: {jobs: {command: bash bin/jobs.sh}}",
            "bin/jobs.sh",
            SCRIPT,
            Some("bin/jobs.sh:2: celery beat"),
        ),
        ("", "bin/jobs.sh", SCRIPT, None),
        ("", "a.py", "from schedule.models import Event", None),
    ] {
        let project = format!("{SEVERAL}command: gunicorn shop.wsgi\n{fields}");
        let found = refusals(&project, &[(path, code.as_bytes())]);
        let places: Vec<_> = found
            .iter()
            .map(|text| text.split(" would ").next().unwrap())
            .collect();
        assert_eq!(places, Vec::from_iter(place), "{fields} {path}");
    }
}

#[test]
fn image_for_several_instances_must_declare_what_no_search_can_see() {
    const IMAGE: &str = "image: registry.example/shop:1\ncommand: [shop]\n";
    const TIMERS: &str = "idempotent_timers: true";
    const IDS: &str = "snowflake_workers: 1024";

    for (project, expected) in [
        ("name: shop\n".to_owned(), &[][..]),
        (SEVERAL.to_owned(), &[TIMERS, IDS]),
        (format!("{SEVERAL}{TIMERS}\n"), &[IDS]),
        (
            format!("{SEVERAL}{TIMERS}\nsnowflake_workers: 32\n"),
            &[IDS],
        ),
        (format!("{SEVERAL}{IDS}\n"), &[TIMERS]),
        (format!("{SEVERAL}{TIMERS}\n{IDS}\n"), &[]),
    ] {
        let found = refusals(&format!("{project}{IMAGE}"), &[]).concat();
        let asked: Vec<_> = [TIMERS, IDS]
            .into_iter()
            .filter(|line| found.contains(line))
            .collect();
        assert_eq!(asked, expected, "{project}{found}");
    }
}

#[test]
fn timer_without_a_library_or_in_a_bundle_is_refused() {
    let bundle = format!(
        "{}require(\"node:http\"); window.a; setInterval(charge, 1000)",
        "var a = 1;\n".repeat(200_000)
    );

    for (name, code, expected) in [
        (
            "app.py",
            "while True:\n    charge()\n    time.sleep(60)\n",
            "app.py:1: a loop that sleeps",
        ),
        (
            "main.go",
            "for range time.Tick(time.Hour) {\n",
            "main.go:1: time.Tick",
        ),
        (
            "dist/server.js",
            &bundle,
            "dist/server.js:200001: setInterval",
        ),
    ] {
        let found = refusals(
            &format!("{SEVERAL}command: ./run"),
            &[(name, code.as_bytes())],
        );
        assert!(
            found.len() == 1 && found[0].starts_with(expected),
            "{found:?}"
        );
    }
}

#[test]
fn annotation_that_wraps_scheduled_is_refused() {
    // The class's own attributes follow its methods, and take the place of the final count of zero.
    let mut annotation = class("shop/Nightly", &[SCHEDULED]);
    let (start, end) = (annotation.len() - 24, annotation.len() - 2);
    let attributes = annotation[end - 14..end].to_vec();
    annotation.truncate(start);
    annotation.extend([0, 0].into_iter().chain(attributes));

    let war = zip(&[("WEB-INF/classes/shop/Nightly.class", &annotation)]);
    let found = refusals(
        &format!("{SEVERAL}java: {{archive: a.war}}"),
        &[("a.war", &war)],
    );
    assert!(
        found.len() == 1 && found[0].starts_with("a.war: @shop.Nightly is @Scheduled"),
        "{found:?}"
    );
}
