//! Replaces the containers of MySQL, Redis and Kafka by services of the platform.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use dujiang_api::service::ServiceSpec;
use dujiang_service::text_file;
use dujiang_types::AppId;
use regex::bytes::Regex;

use crate::container::{Container, Source, platform_name, short_name};
use crate::error::Problem;
use crate::file::read_text;

const INIT_DIR: &str = "/docker-entrypoint-initdb.d";
const SCRIPT_MIB_MAX: u64 = 256;
/// Servers that keep data, or that clients reach without HTTP.
#[rustfmt::skip]
const MIDDLEWARE: &[&str] = &[
    "activemq", "cassandra", "clickhouse-server", "consul", "elasticsearch", "emqx", "etcd", "kibana", "logstash", "memcached",
    "minio", "mongo", "opensearch", "postgres", "rabbitmq", "rocketmq", "seata-server", "sentinel-dashboard",
];

static SCHEMA: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?im-u)^\s*(?:use|create\s+(?:database|schema)(?:\s+/\*.*?\*/)?(?:\s+if\s+not\s+exists)?)\s+`?([\w$-]+)";
    Regex::new(pattern).expect("a test uses the pattern")
});

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Engine {
    MySql,
    Redis,
    Kafka,
    Nacos,
    ZooKeeper,
}

impl Engine {
    /// `None` for an image that can be an application.
    pub(crate) fn of(image: &str) -> Result<Option<Self>, Problem> {
        Ok(Some(match short_name(image) {
            "mysql" | "mysql-server" | "mariadb" | "percona" | "percona-server" => Self::MySql,
            "redis" | "valkey" => Self::Redis,
            "kafka" | "cp-kafka" | "kafka-native" => Self::Kafka,
            "nacos" | "nacos-server" => Self::Nacos,
            "zookeeper" | "cp-zookeeper" => Self::ZooKeeper,
            name if MIDDLEWARE.contains(&name) => return Err(Problem::Middleware(name.to_owned())),
            _ => return Ok(None),
        }))
    }
}

/// A service that replaces a container.
#[derive(Debug)]
pub struct Service {
    /// The service's name.
    pub name: AppId,
    /// The class and the parameters.
    pub spec: ServiceSpec,
    /// The scripts of the container's first start, as one dump.
    pub dump: Option<String>,
    /// The scripts that have Nacos's documents.
    pub(crate) nacos_sql: String,
    pub(crate) container: Container,
}

impl Service {
    pub(crate) fn new(
        engine: Engine,
        container: Container,
        notes: &mut Vec<String>,
    ) -> Result<Self, Problem> {
        // A service's own schema has the service's name.
        let suffix = if ["mysql", "sys"].contains(&container.name.to_lowercase().as_str()) {
            "-db"
        } else {
            ""
        };
        let name = platform_name(&format!("{}{suffix}", container.name))?;
        if name.as_str() != container.name {
            notes.push(format!("the service is named {name}"));
        }

        let mut service = Self {
            name,
            spec: ServiceSpec::default(),
            dump: None,
            nacos_sql: String::new(),
            container,
        };
        let mut settings = service.settings()?;
        service.spec.time_zone = service.container.environment.get("TZ").cloned();

        let class = match engine {
            Engine::MySql => {
                service.read_scripts()?;
                service.translate_mysql(&mut settings);
                "mariadb"
            }
            Engine::Redis => {
                service.translate_redis(&mut settings);
                "redis"
            }
            Engine::Kafka => {
                service.translate_kafka(notes);
                "kafka"
            }
            Engine::Nacos | Engine::ZooKeeper => {
                return Err(Problem::Middleware("zookeeper".to_owned()));
            }
        };
        class.clone_into(&mut service.spec.class);

        if !settings.is_empty() {
            notes.push(format!(
                "the class {class} has its own {}",
                dujiang_types::validation::join(settings.keys())
            ));
        }
        let has_data = |(source, target): &(PathBuf, PathBuf)| {
            target.starts_with("/var/lib") && !children(source).is_empty()
        };
        let is_elsewhere = service
            .container
            .volumes
            .iter()
            .any(|volume| matches!(volume.source, Source::Named(_) | Source::Host(_)));
        if is_elsewhere || service.container.files().iter().any(has_data) {
            notes.push("the data in its volumes is not copied".to_owned());
        }
        Ok(service)
    }

    /// The server's settings from its files and its command, with `-` for `_` in their names.
    fn settings(&self) -> Result<BTreeMap<String, String>, Problem> {
        let mut lines = Vec::new();
        for (source, _) in self.container.files() {
            let paths = if source.is_dir() {
                children(&source)
            } else {
                vec![source]
            };
            for path in paths
                .iter()
                .filter(|path| path.is_file() && has_extension(path, &["cnf", "conf"]))
            {
                lines.extend(read_text(path)?.lines().map(str::to_owned));
            }
        }

        let built = self
            .container
            .dockerfile
            .as_ref()
            .map(|dockerfile| &dockerfile.command);
        let command = self
            .container
            .command
            .as_ref()
            .or(built)
            .map_or_default(|words| words.join(" "));
        lines.extend(
            format!(" {command}")
                .split(" --")
                .skip(1)
                .map(str::to_owned),
        );

        let lines = lines
            .iter()
            .map(|line| line.trim())
            .filter(|line| line.starts_with(char::is_alphabetic));
        let pairs = lines.map(|line| line.split_once(['=', ' ']).unwrap_or((line, "")));
        Ok(pairs
            .map(|(name, value)| {
                (
                    name.replace('_', "-"),
                    value.trim_matches([' ', '=', '"', '\'']).to_owned(),
                )
            })
            .collect())
    }

    fn set(&mut self, name: &str, value: &str) {
        self.spec
            .parameters
            .insert(name.to_owned(), value.to_owned());
    }

    fn translate_mysql(&mut self, settings: &mut BTreeMap<String, String>) {
        if settings
            .remove("lower-case-table-names")
            .is_some_and(|value| value != "0")
        {
            self.set("lower_case_table_names", "1");
        }
        if let Some(mode) = settings.remove("sql-mode") {
            self.set("sql_mode", &mode);
        }

        // The signs of these zones are the opposite of their offsets.
        let zone =
            settings
                .get("default-time-zone")
                .and_then(|zone| match zone.strip_suffix(":00") {
                    Some(hours) => Some(format!(
                        "Etc/GMT{:+}",
                        -i16::from(hours.parse::<i8>().ok()?)
                    )),
                    None => zone.contains('/').then(|| zone.clone()),
                });
        if zone.is_some() {
            settings.remove("default-time-zone");
            self.spec.time_zone = zone;
        }
    }

    fn translate_redis(&mut self, settings: &mut BTreeMap<String, String>) {
        match settings.remove("maxmemory-policy") {
            Some(policy) if policy.starts_with("allkeys") => self.set("eviction", "lru"),
            Some(policy) if policy.starts_with("volatile") => self.set("eviction", "volatile-lru"),
            _ => {}
        }
        if settings
            .remove("notify-keyspace-events")
            .is_some_and(|events| !events.is_empty())
        {
            self.set("keyspace_events", "all");
        }
    }

    fn translate_kafka(&mut self, notes: &mut Vec<String>) {
        let listed = self
            .container
            .environment
            .get("KAFKA_CREATE_TOPICS")
            .map_or("", String::as_str);
        let topics = listed
            .split_terminator(',')
            .map(|topic| Vec::from_iter(topic.trim().split(':').take(2)).join(":"));
        match Vec::from_iter(topics).join(",").as_str() {
            "" => notes.push(format!(
                "create its topics with `dujiang service update {} --set topics=NAME:PARTITIONS`",
                self.name
            )),
            topics => self.set("topics", topics),
        }
    }

    /// Joins the scripts in the order in which the image would run them. Nacos's own database is left out.
    fn read_scripts(&mut self) -> Result<(), Problem> {
        let mut scripts = BTreeMap::new();
        for (source, target) in self.container.files() {
            if target == Path::new(INIT_DIR) && source.is_dir() {
                scripts.extend(
                    children(&source)
                        .into_iter()
                        .map(|path| (path.file_name().map(ToOwned::to_owned), path)),
                );
            } else if target.starts_with(INIT_DIR) {
                scripts.insert(target.file_name().map(ToOwned::to_owned), source);
            }
        }

        let variables = &self.container.environment;
        let default = variables
            .get("MYSQL_DATABASE")
            .or(variables.get("MARIADB_DATABASE"))
            .cloned();
        let mut schemas = BTreeSet::from_iter(default.clone());
        let mut dump = String::new();
        for path in scripts.values() {
            if !path.exists() {
                return Err(Problem::Missing(path.clone()));
            } else if has_extension(path, &["sh", "gz", "bz2", "xz", "zst"]) {
                return Err(Problem::InitScript(path.clone()));
            } else if !has_extension(path, &["sql"]) {
                continue;
            }

            let sql = File::open(path).and_then(|file| text_file::read_up_to(file, SCRIPT_MIB_MAX));
            let sql = sql.map_err(|error| Problem::Read(path.clone(), error))?;
            let named = SCHEMA
                .captures_iter(sql.as_bytes())
                .map(|found| String::from_utf8_lossy(&found[1]).into_owned());
            let named: BTreeSet<String> = named.filter(|name| name != "mysql").collect();
            let start = default
                .as_ref()
                .map_or_default(|name| format!("USE `{name}`;\n"));

            if sql.contains("his_config_info") {
                self.nacos_sql.extend([&sql, "\n;\n"]);
                if named.len() == 1 && named.first() != default.as_ref() {
                    continue;
                }
            }
            dump.extend([&start, &sql, "\n;\n"]);
            schemas.extend(named);
        }

        self.dump = (!dump.is_empty()).then(|| dump + "-- Dump completed\n");
        schemas.remove(self.name.as_str());
        if !schemas.is_empty() {
            self.set("schemas", &Vec::from_iter(schemas).join(","));
        }
        Ok(())
    }
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension()
        .is_some_and(|own| extensions.iter().any(|known| own == *known))
}

/// The entries of a directory, without hidden files such as `.gitkeep`.
pub(crate) fn children(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries
        .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}
