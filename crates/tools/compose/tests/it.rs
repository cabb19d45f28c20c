//! Translates made-up projects. `tests/platform/runtime/compose.py` has the cases that need images.

#![cfg(test)]

use std::fs;
use std::io::{Cursor, Write as _};

use dujiang_compose::{Options, Plan, translate};
use serde_json::{Value, json};
use tempfile::TempDir;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

const DOCKERFILE: &str = "ARG BASE=eclipse-temurin:17-jre
FROM ${BASE}
ENV TZ=Asia/Shanghai JAVA_OPTS=\"-Xmx256m\"
RUN mkdir -p /srv && ln -snf /usr/share/zoneinfo/$TZ /etc/localtime && \\
    echo $TZ > /etc/timezone
WORKDIR /srv
COPY target/orders-*.jar app.jar
EXPOSE 9000
CMD sleep 30; java $JAVA_OPTS -jar app.jar --spring.datasource.password=$DB_PASSWORD
";
const NACOS_SQL: &str = "CREATE DATABASE nacos; USE nacos; CREATE TABLE his_config_info (id int);
INSERT INTO config_info (data_id, group_id, content) VALUES
('shop-orders-dev.yml', 'G', 'url: jdbc:mysql://localhost:3306/shop'), ('common-dev.yml', 'G', 'password: a1'), ('old.yml', 'G', 'password: b2');";

struct Project(TempDir);

impl Project {
    fn new() -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        let settings = "server.port=9001\nspring.application.name=shop_orders\nspring.config.import=nacos:common-${profile}.yml\nxxl.job.executor.port=9999";
        let mut jar = ZipWriter::new(Cursor::new(Vec::new()));
        for (name, text) in [
            (
                "META-INF/MANIFEST.MF",
                "Main-Class: org.springframework.boot.loader.launch.JarLauncher",
            ),
            ("BOOT-INF/classes/application.properties", settings),
            ("BOOT-INF/lib/tomcat-embed-core-11.jar", ""),
            ("BOOT-INF/lib/mysql-connector-j-9.jar", ""),
            ("BOOT-INF/lib/lettuce-core-7.jar", ""),
        ] {
            jar.start_file(name, SimpleFileOptions::default()).unwrap();
            jar.write_all(text.as_bytes()).unwrap();
        }

        project.write(
            "orders/target/orders-1.0.jar",
            jar.finish().unwrap().into_inner(),
        );
        project.write("orders/Dockerfile", DOCKERFILE);
        project
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn translate(&self, compose: impl AsRef<[u8]>) -> Result<Plan, String> {
        self.write("docker/compose.yaml", compose);
        let options = Options {
            domain: ".localhost".to_owned(),
            ..Options::default()
        };
        translate(&self.0.path().join("docker/compose.yaml"), &options)
            .map_err(|error| error.to_string())
    }
}

fn applications(plan: &Plan) -> Value {
    dujiang_yaml::parse::<Value>(&plan.project).unwrap()["applications"].take()
}

const SYSTEM: &str = r#"
x-common: &common
  restart: always
services:
  db:
    image: registry.example/library/mysql:8.4
    container_name: shop_db
    command: --lower_case_table_names=1 --default-time-zone=+08:00 --max-connections=900
    environment: { MYSQL_ROOT_PASSWORD: "${ROOT}", MYSQL_DATABASE: shop }
    volumes: ["./sql:/docker-entrypoint-initdb.d", "data:/var/lib/mysql"]
  cache: { image: redis, command: [redis-server, --maxmemory-policy, allkeys-lfu] }
  nacos: { image: nacos/nacos-server:v2.4.3, privileged: true }
  orders:
    <<: *common
    build: ../orders
    ports: ["127.0.0.1:19000:9000"]
    environment:
      DB_USER: root
      DB_PASSWORD: ${ROOT}
      REPORT_DB_PASSWORD: elsewhere
      REDIS_PASSWORD: ""
      BRANCH: 007
      MODE: off
      GREETING: 你好 $$(name)
    volumes: ["uploads:/srv/uploads", "./logs:/srv/logs", "./config:/srv/config", "/etc/localtime:/etc/localtime:ro"]
    healthcheck: { test: "curl -f http://localhost:9001/actuator/health || exit 1" }
    stop_grace_period: 1m30s
    deploy: { resources: { limits: { cpus: "0.5" } } }
  web:
    image: nginx:alpine
    ports: [{ target: 80, published: 8000 }]
    links: ["orders:api"]
    volumes: ["./dist:/usr/share/nginx/html"]
  tools: { image: adminer, profiles: [debug] }
"#;

fn system() -> Project {
    let project = Project::new();
    project.write("docker/.env", "ROOT=s3cret\n");
    project.write(
        "docker/sql/2-more.sql",
        "create database if not exists `re-ports`;\nuse `re-ports`",
    );
    project.write("docker/sql/1-shop.sql", "CREATE TABLE 订单 (id int);");
    project.write("docker/sql/3-nacos.sql", NACOS_SQL);
    project.write("docker/config/application.yml", "a: 1");
    project.write("docker/dist/index.html", "");
    project
}

#[test]
fn programs_become_applications() {
    let project = system();
    let plan = project.translate(SYSTEM).unwrap();

    assert_eq!(plan.root, project.0.path().canonicalize().unwrap());
    let expected = json!([{
        "name": "shop-orders",
        "java": {"archive": "orders/target/orders-1.0.jar", "version": 17, "keep_jdbc_url": true,
            "options": ["-Xmx256m"]},
        "env": {"BRANCH": "007", "MODE": "off", "GREETING": "你好 $$(name)", "TZ": "Asia/Shanghai", "SPRING_DATASOURCE_PASSWORD": "$(MYSQL_PASSWORD)",
            "DB_USER": "$(MYSQL_USER)", "DB_PASSWORD": "$(MYSQL_PASSWORD)", "REPORT_DB_PASSWORD": "$(secret.report-db-password)",
            "XXL_JOB_EXECUTOR_ADDRESS": "http://shop-orders:9999/"},
        "uses": {"cache": "redis", "db": "mariadb"},
        "services": ["web"],
        "aliases": {"nacos": "localhost", "orders": "localhost", "shop_db": "db"},
        "ports": [9001, 9000, 9999],
        "routes": [{"prefix": "/"}],
        "probe": "/actuator/health",
        "mounts": {"/app/config": "docker/config", "/srv/config": "docker/config"},
        "paths": {"/srv/logs": "scratch", "/srv/uploads": "volume"},
        "volume": {"quota_mib": 1024},
        "cpu_millis": 500, "memory_mib": 768, "grace_period_s": 90,
    }, {
        "name": "web",
        "static": {},
        "services": ["shop-orders"],
        "aliases": {"api": "shop-orders", "nacos": "localhost", "orders": "shop-orders", "web": "localhost"},
        "ports": [80],
        "routes": [{"prefix": "/"}],
        "hostnames": ["web.localhost"],
        "mounts": {"/usr/share/nginx/html": "docker/dist"},
        "cpu_millis": 500, "memory_mib": 128,
    }]);
    assert_eq!(applications(&plan), expected);
    assert_eq!(
        json!(plan.secrets),
        json!({"shop-orders": {"report-db-password": "elsewhere"}, "web": {}})
    );
}

#[test]
fn engines_become_services_with_their_data() {
    let plan = system().translate(SYSTEM).unwrap();

    let specs: Vec<Value> = plan
        .services
        .iter()
        .map(|service| json!(service.spec))
        .collect();
    let database = json!({"class": "mariadb", "time_zone": "Etc/GMT-8",
        "parameters": {"lower_case_table_names": "1", "schemas": "re-ports,shop"}});
    assert_eq!(
        specs,
        [
            json!({"class": "redis", "parameters": {"eviction": "lru"}}),
            database
        ]
    );
    assert_eq!(
        plan.services[1].dump.as_deref().unwrap(),
        "USE `shop`;\nCREATE TABLE 订单 (id int);\n;\nUSE `shop`;\ncreate database if not exists `re-ports`;\nuse `re-ports`\n;\n-- Dump completed\n"
    );

    let documents = json!({"G/common-dev.yml": "password: a1", "G/shop-orders-dev.yml": "url: jdbc:mysql://localhost:3306/shop"});
    assert_eq!(
        (json!(plan.documents.documents), json!(plan.shared)),
        (documents, json!(["common-dev.yml"]))
    );
    for note in [
        "has its own max-connections",
        "db: the data in its volumes is not copied",
        "tools: left out",
        "old.yml: left out",
    ] {
        assert!(
            plan.notes.iter().any(|line| line.contains(note)),
            "{note}: {:?}",
            plan.notes
        );
    }
}

#[test]
fn files_from_windows_give_the_same_result() {
    let project = system();
    let expected = project.translate(SYSTEM).unwrap().project;

    let saved = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    project.write("orders/Dockerfile", saved(DOCKERFILE));
    project.write("docker/.env", saved("ROOT=s3cret\n"));
    let utf_16: Vec<u8> = saved(SYSTEM)
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    assert_eq!(project.translate(utf_16).unwrap().project, expected);
}

#[test]
fn each_untranslatable_container_is_named() {
    let project = Project::new();
    project.write("docker/files/photo.jpg", "");
    project.write("docker/init.sh", "");
    project.write(
        "fonts/Dockerfile",
        "FROM openjdk:17\nRUN apt-get install fontconfig",
    );
    project.write("node/Dockerfile", "FROM node:26\nCOPY . .");
    project.write("unbuilt/Dockerfile", DOCKERFILE);

    let cases = [
        ("{ image: rabbitmq:4-management }", "does not run rabbitmq"),
        (
            "{ build: ../orders, network_mode: host, cap_add: [NET_ADMIN] }",
            "`cap_add`, `network_mode` is",
        ),
        ("{ build: ../orders, ports: [53/udp] }", "ports: 53/udp"),
        (
            "{ build: ../orders, volumes: [./files:/files] }",
            "files has files",
        ),
        (
            "{ build: ../orders, volumes: [/var/run/docker.sock:/var/run/docker.sock] }",
            "docker.sock is outside",
        ),
        (
            "{ build: ../orders, command: ./start.sh }",
            "the command is not `java",
        ),
        (
            "{ build: ../orders, environment: [A=$MISSING] }",
            "MISSING has no value",
        ),
        ("{ build: ../fonts }", "`RUN apt-get install fontconfig`"),
        (
            "{ image: nginx, volumes: ['./a.conf:/etc/nginx/conf.d/a.conf:ro'] }",
            "a.conf is missing",
        ),
        (
            "{ build: ../orders, volumes: [scratch:/tmp, uploads:/tmp/uploads] }",
            "/tmp/uploads overlaps /tmp",
        ),
        ("{ build: ../node }", "`FROM node:26`"),
        ("{ build: ../unbuilt }", "orders-*.jar is missing"),
        (
            "{ image: mysql, volumes: [./init.sh:/docker-entrypoint-initdb.d/init.sh] }",
            "would run",
        ),
    ];
    let entries = cases
        .iter()
        .enumerate()
        .map(|(index, (entry, _))| format!("\n  c{index}: {entry}"));
    let error = project
        .translate(format!("services:{}", String::from_iter(entries)))
        .unwrap_err();

    for (index, (entry, expected)) in cases.iter().enumerate() {
        let line = error
            .lines()
            .find(|line| line.starts_with(&format!("  c{index}: ")));
        assert!(
            line.is_some_and(|line| line.contains(expected)),
            "{entry}: {error}"
        );
    }
}

#[test]
fn containers_cannot_share_lasting_files_or_a_name() {
    let compose = "services:
  a: { build: ../orders, volumes: [uploads:/uploads] }
  b: { build: ../orders }
  web: { image: nginx, volumes: ['uploads:/var/www:ro'] }";
    let error = Project::new().translate(compose).unwrap_err();

    assert!(
        error.contains("a: the volume /uploads is also used by web"),
        "{error}"
    );
    assert!(error.contains("b: shop-orders is also the name"), "{error}");
}

#[test]
fn names_fit_the_platform_and_only_published_ports_get_a_hostname() {
    let compose = "services:
  mysql: { image: mysql }
  kafka: { image: apache/kafka }
  orders: { build: ../orders, ports: [9999], environment: [SPRING_APPLICATION_NAME=orders-of-the-province-with-a-long-name] }";
    let application = applications(&Project::new().translate(compose).unwrap())[0].take();

    assert_eq!(application["name"], "orders-of-the-province-with-a");
    assert_eq!(application["uses"], json!({"mysql-db": "mariadb"}));
    assert_eq!(application["aliases"]["mysql"], "mysql-db");
    assert_eq!(application.get("hostnames"), None);
}
