//! Assembles generated archives, so that these tests need neither Maven nor a JDK.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Cursor, Write as _};
use std::path::Path;

use dujiang_release::applications;
use dujiang_release::project::Project;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::assembly::Assembler;
use super::{dubbo, gradle, jdk, maven, spring, tools};

const MANIFEST: (&str, &[u8]) = (
    "META-INF/MANIFEST.MF",
    b"Main-Class: org.springframework.boot.loader.launch.Jar\r\n Launcher\r\n",
);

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

fn write(dir: &Path, name: &str, content: impl AsRef<[u8]>) {
    fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
    fs::write(dir.join(name), content).unwrap();
}

fn project(fields: &str) -> Project {
    applications::parse(&format!("{{name: a, {fields}}}"), None, true)
        .unwrap()
        .remove(0)
}

fn assembler(dir: &Path) -> Assembler<'_> {
    Assembler {
        project_dir: dir,
        mirror: None,
        cache: dir.to_owned(),
    }
}

/// Writes what Maven leaves of a Spring Boot module `web` that depends on the project's module `api`.
fn build(dir: &Path, api_class: &str, time: &str) {
    let api = zip(&[
        ("Api.class", api_class.as_bytes()),
        ("META-INF/maven/a/api/pom.properties", time.as_bytes()),
    ]);
    let web = zip(&[
        MANIFEST,
        ("BOOT-INF/classes/application.yml", b"a: b"),
        ("BOOT-INF/lib/api-1.0.jar", &api),
        ("BOOT-INF/lib/spring-boot-3.5.0.jar", b""),
    ]);

    write(
        dir,
        "common/api/target/maven-archiver/pom.properties",
        "artifactId=api\nversion=1.0",
    );
    write(dir, "web/target/web.jar", web);
    write(dir, "web/target/web-sources.jar", zip(&[("A.java", b"")]));
}

#[test]
fn spring_boot_module_becomes_an_ordinary_project() {
    let dir = tempfile::tempdir().unwrap();
    build(dir.path(), "a", "noon");
    let assemble = |fields| assembler(dir.path()).assemble(&project(fields)).unwrap();

    let web =
        assemble("module: web, routes: [{prefix: /}], memory_mib: 1024, java: {options: [-Xss1m]}");
    let template = web.project.template();
    assert_eq!(
        template.args[1..].join(" "),
        "-XX:+HeapDumpOnOutOfMemoryError -XX:HeapDumpPath=/tmp/out-of-memory.hprof \
         -XX:MaxRAMPercentage=56.0 -Xss1m -cp .java/app org.springframework.boot.loader.launch.JarLauncher"
    );
    assert_eq!(template.start_timeout_s, Some(300));
    assert_eq!(
        Vec::from_iter(web.project.libraries),
        [".java/app/BOOT-INF/lib/spring-boot-3.5.0.jar"]
    );
    assert_eq!(web.configuration["application.yml"], "a: b");

    let consumer = assemble("module: web, singleton: true").project.template();
    assert!(consumer.command.is_empty() && consumer.processes["java"].is_singleton());
}

#[test]
fn dubbo_repeats_no_call_unless_the_program_says_so() {
    let own = "dubbo.consumer.retries=1";
    let library = zip(&[("dubbo.properties", own.as_bytes())]);
    let boot =
        |entry: (&str, &[u8])| zip(&[MANIFEST, ("BOOT-INF/lib/dubbo-3.3.0.jar", b""), entry]);
    let unpacked = ".java/app/BOOT-INF/classes/dubbo.properties";
    let shaded = zip(&[
        ("META-INF/MANIFEST.MF", b"Main-Class: A"),
        ("org/apache/dubbo/common/URL.class", b""),
        ("dubbo.properties", own.as_bytes()),
    ]);

    for (archive, path, rest) in [
        (boot(("A.class", own.as_bytes())), unpacked, ""),
        (
            boot(("BOOT-INF/classes/dubbo.properties", own.as_bytes())),
            unpacked,
            own,
        ),
        (
            boot(("BOOT-INF/lib/common-1.jar", library.as_slice())),
            unpacked,
            own,
        ),
        (shaded, ".java/dubbo.properties", own),
    ] {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "web/target/web.jar", archive);
        let web = project("module: web, routes: [{prefix: /}]");
        let args = assembler(dir.path())
            .assemble(&web)
            .unwrap()
            .project
            .template()
            .args;

        let properties = fs::read_to_string(dir.path().join("web").join(path)).unwrap();
        assert_eq!(properties, format!("{}{rest}", dubbo::DEFAULTS));
        assert_eq!(args[0].ends_with(path), path != unpacked);
    }
}

#[test]
fn fingerprint_follows_code_and_settings_but_not_time() {
    let dir = tempfile::tempdir().unwrap();
    let fingerprint = |class, time, fields| {
        build(dir.path(), class, time);
        assembler(dir.path()).fingerprint(&project(fields)).unwrap()
    };

    let first = fingerprint("a", "noon", "module: web");
    assert_eq!(first, fingerprint("a", "night", "module: web"));
    assert_ne!(first, fingerprint("b", "noon", "module: web"));
    assert_ne!(first, fingerprint("a", "noon", "module: web, env: {A: b}"));

    write(dir.path(), "web/migrations/1_a.sql", "");
    assert_ne!(first, fingerprint("a", "noon", "module: web"));
}

#[test]
fn refuses_an_archive_that_cannot_run() {
    for (content, cause) in [
        (zip(&[("A.class", b"")]), "no Main-Class"),
        (zip(&[MANIFEST, ("../../../a", b"")]), "not a relative path"),
        (
            zip(&[("WEB-INF/web.xml", b"")]),
            "PackageMirror named maven",
        ),
        (b"text".to_vec(), "cannot read a.jar"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "a.jar", content);

        let error = assembler(dir.path())
            .assemble(&project("java: {archive: a.jar}"))
            .err()
            .unwrap();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[test]
fn refuses_an_altered_agent() {
    let dir = tempfile::tempdir().unwrap();
    let agent = tools::OPENTELEMETRY_AGENT;
    let path = format!(
        "io/opentelemetry/javaagent/opentelemetry-javaagent/{}/{}",
        agent.version,
        agent.file_name()
    );
    write(dir.path(), &path, "altered");

    let mirror = format!("file://{}", dir.path().display());
    let error = agent.fetch(Some(&mirror), dir.path()).unwrap_err();
    assert!(error.to_string().contains("expected SHA-256"), "{error}");
}

#[test]
fn data_source_is_set_only_if_it_is_unambiguous() {
    let libraries = ["postgresql-42.jar", "mysql-connector-j-9.jar"];
    for (fields, driver) in [
        ("database: true", Some("postgresql")),
        ("uses: {a: mariadb}", Some("mysql")),
        ("database: false", None),
        ("database: true, uses: {a: mariadb}", None),
        ("uses: {a: mariadb, b: mariadb}", None),
        ("database: true, env: {spring.datasource.url: own}", None),
    ] {
        let env = spring::defaults(&project(fields), &libraries, &BTreeMap::new()).env;
        let url = env.get("SPRING_DATASOURCE_URL");
        assert_eq!(
            url.and_then(|url| url.split(':').nth(1)),
            driver,
            "{fields}"
        );
    }
}

#[test]
fn probe_is_omitted_where_it_could_be_refused() {
    for (library, settings, has_probe) in [
        ("a.jar", "exposure.include: '*'", true),
        ("a.jar", "exposure.include: prometheus", false),
        ("a.jar", "context-path: /shop", false),
        ("spring-security-web-6.jar", "", false),
    ] {
        let libraries = [
            "spring-boot-actuator-3.5.0.jar",
            "tomcat-embed-core-10.jar",
            library,
        ];
        let configuration = [(String::new(), settings.to_owned())].into();

        let defaults = spring::defaults(&project("java: {}"), &libraries, &configuration);
        assert_eq!(defaults.probe.is_some(), has_probe, "{library} {settings}");
    }
}

#[test]
fn maven_builds_all_modules_in_one_step() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["pom.xml", "a/pom.xml", "b/c/pom.xml", "a/ready.jar"] {
        write(dir.path(), name, "");
    }

    let modules = [
        project("module: a, java: {maven_args: [\"-Da=b'c\"]}"),
        project("module: b/c"),
    ];
    let script = maven::step(&modules, dir.path()).unwrap().run;
    assert!(
        script.ends_with(r"'--projects' 'a,b/c' '-Da=b'\''c' package"),
        "{script}"
    );

    for fields in [
        "command: [own]",
        "module: a, build: make",
        "module: a, java: {archive: ready.jar}",
    ] {
        assert!(maven::step(&[project(fields)], dir.path()).is_none());
    }
}

#[test]
fn gradle_builds_only_what_is_not_built_otherwise() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["settings.gradle.kts", "old/pom.xml", "build/libs/ready.jar"] {
        write(dir.path(), name, "");
    }

    for (fields, is_built) in [
        ("module: web", true),
        ("java: {archive: build/libs/chosen.jar}", true),
        ("java: {archive: build/libs/ready.jar}", false),
        ("module: old", false),
        ("build: make", false),
        ("command: [own], java: {version: 25}", false),
    ] {
        let step = gradle::step(&[project(fields)], dir.path());
        assert_eq!(step.is_some(), is_built, "{fields}");
    }
}

#[test]
fn reads_both_forms_of_a_jdk_version() {
    let releases = ["1.8.0_452", "11.0.2", "25"]
        .map(|version| jdk::feature_release(&format!("JAVA_VERSION=\"{version}\"")));
    assert_eq!(releases, [Some(8), Some(11), Some(25)]);
}
