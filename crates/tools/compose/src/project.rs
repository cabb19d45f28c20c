//! Writes the `dujiang.yaml`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dujiang_api::application::paths::{PathStorage, Paths};
use dujiang_types::AppId;
use serde::Serialize;
use serde_json::{Value, json};
use serde_saphyr::{FlowMap, FlowSeq};

use crate::container::{Container, platform_name};
use crate::engine::Service;
use crate::error::Problem;
use crate::java::heap_mib;
use crate::program::{Program, Runtime};
use crate::settings::Settings;

const HEADER: &str =
    "# Translated from a Compose file. docs/applications/dujiang-yaml.md describes the fields.\n";
const VOLUME_MIB: u32 = 1_024;
const MEMORY_MIB: u32 = 1_024;
/// What a JVM with a fixed heap gets besides that heap.
const NON_HEAP_MIB: u32 = 512;

type Texts = BTreeMap<String, String>;

/// All containers that an application may reach.
pub(crate) struct Peers<'a> {
    pub(crate) programs: &'a [Program],
    pub(crate) services: &'a [Service],
    /// The containers of Nacos, which each sidecar replaces.
    pub(crate) registries: &'a [Container],
}

#[derive(Serialize)]
struct Project {
    name: AppId,
    applications: Vec<Application>,
}

/// The fields in the order in which a reader wants them.
#[derive(Default, Serialize)]
struct Application {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    root_image: Option<String>,
    #[serde(rename = "static", skip_serializing_if = "Option::is_none")]
    front_end: Option<FlowMap<Texts>>,
    #[serde(flatten)]
    fields: BTreeMap<&'static str, Field>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Field {
    Block(Value),
    List(FlowSeq<Value>),
    Map(FlowMap<Value>),
}

impl Application {
    /// Sets a field on one line, unless the value is empty.
    fn set(&mut self, name: &'static str, value: impl Serialize) {
        let field = match json!(value) {
            Value::Null => return,
            Value::Array(items) if items.is_empty() => return,
            Value::Object(map) if map.is_empty() => return,
            // Users add lines to these fields.
            value if matches!(name, "env" | "mounts" | "aliases") => Field::Block(value),
            list @ Value::Array(_) => Field::List(FlowSeq(list)),
            map @ Value::Object(_) => Field::Map(FlowMap(map)),
            value => Field::Block(value),
        };
        self.fields.insert(name, field);
    }
}

/// The innermost directory with the Compose file and all files of the applications.
pub(crate) fn root(dir: &Path, programs: &[Program]) -> PathBuf {
    let archives = programs
        .iter()
        .filter_map(|program| match &program.runtime {
            Runtime::Java(java) => Some(&java.archive),
            _ => None,
        });
    let paths: Vec<&PathBuf> = programs
        .iter()
        .flat_map(|program| program.storage.mounts.values())
        .chain(archives)
        .collect();
    let holds_all = |root: &&Path| {
        paths
            .iter()
            .all(|path| path.starts_with(root) && path != root)
    };
    dir.ancestors().find(holds_all).unwrap_or(dir).to_owned()
}

/// Returns the file's text, and the secrets of each application.
pub(crate) fn write(
    name: &str,
    root: &Path,
    peers: &Peers<'_>,
    domain: &str,
) -> Result<(String, BTreeMap<AppId, Texts>), Problem> {
    let fronts = fronts(peers.programs);
    let mut applications = Vec::new();
    let mut secrets = BTreeMap::new();
    for program in peers.programs {
        let mut settings = Settings {
            services: used_services(program, peers.services),
            secrets: Texts::new(),
        };
        let mut application = runtime(program, root, &mut settings);
        add_network(&mut application, program, peers, &settings.services);
        add_resources(&mut application, program, root);
        application.set(
            "hostnames",
            Vec::from_iter(
                fronts
                    .contains(&&program.name)
                    .then(|| format!("{}{domain}", program.name)),
            ),
        );

        applications.push(application);
        secrets.insert(program.name.clone(), settings.secrets);
    }

    let first = peers.programs.first().ok_or_else(|| {
        Problem::Syntax("the file has no service that can be an application".to_owned())
    })?;
    let name = platform_name(name).unwrap_or_else(|_| first.name.clone());
    let text = serde_saphyr::to_string(&Project { name, applications })
        .map_err(|error| Problem::Syntax(error.to_string()))?;
    dujiang_release::applications::parse(&text, None, false)
        .map_err(|error| Problem::Syntax(error.cause))?;
    Ok((format!("{HEADER}{text}"), secrets))
}

/// The applications that get a hostname. Compose files publish most ports only for developers, and the services behind
/// a gateway often trust each request.
fn fronts(programs: &[Program]) -> Vec<&AppId> {
    let rank = |program: &Program| {
        let is_front_end =
            matches!(program.runtime, Runtime::Nginx) || program.ports.first() == Some(&80);
        (
            is_front_end,
            !is_front_end && program.name.as_str().contains("gateway"),
        )
    };
    let published = programs.iter().filter(|program| {
        program.serves_http()
            && program
                .ports
                .first()
                .is_some_and(|port| program.container.published.contains(port))
    });
    let best = published.clone().map(rank).max();
    published
        .filter(|program| Some(rank(program)) == best)
        .map(|program| &program.name)
        .collect()
}

/// Whether the program can have a client for a service of `class`. Only such a program gets an account.
fn may_use(program: &Program, class: &str) -> bool {
    let libraries: &[&str] = match class {
        "mariadb" => &["mysql-", "mariadb-", "r2dbc-", "jasync-"],
        "redis" => &["jedis-", "lettuce-", "redisson-"],
        _ => &["kafka-clients-"],
    };
    !matches!(program.runtime, Runtime::Nginx)
        && program
            .spring
            .as_ref()
            .is_none_or(|spring| spring.has_library(libraries))
}

/// The only service of each class in the container's networks, or else those that the container names.
fn used_services<'a>(program: &Program, services: &'a [Service]) -> Vec<&'a Service> {
    let reached = services.iter().filter(|service| {
        may_use(program, &service.spec.class) && program.container.reaches(&service.container)
    });
    let is_used = |service: &&Service| {
        let is_linked = program
            .container
            .links
            .iter()
            .any(|(name, _)| *name == service.container.name);
        is_linked
            || reached
                .clone()
                .filter(|other| other.spec.class == service.spec.class)
                .count()
                == 1
    };
    reached.clone().filter(is_used).collect()
}

fn relative(path: &Path, root: &Path) -> String {
    path.strip_prefix(root)
        .unwrap_or(path)
        .display()
        .to_string()
}

fn runtime(program: &Program, root: &Path, settings: &mut Settings<'_>) -> Application {
    let mut application = Application {
        name: program.name.to_string(),
        ..Application::default()
    };
    let variables = program
        .environment
        .iter()
        .filter_map(|(name, value)| Some((name.clone(), settings.variable(name, value)?)));
    let mut variables: Texts = variables.collect();

    let mut java = BTreeMap::new();
    if program.spring.is_some()
        && settings
            .services
            .iter()
            .any(|service| service.spec.class == "mariadb")
    {
        java.insert("keep_jdbc_url", json!(true));
    }
    match &program.runtime {
        Runtime::Java(jar) => {
            java.insert("archive", json!(relative(&jar.archive, root)));
            java.extend(jar.version.map(|version| ("version", json!(version))));
            let mut options = Vec::new();
            for option in jar.options.iter().map(|option| settings.word(option)) {
                // Every user of a host can read a process's arguments, and Spring reads a variable like a property.
                match option
                    .strip_prefix("-D")
                    .and_then(|setting| setting.split_once('='))
                {
                    Some((name, value)) if value.starts_with("$(") && program.spring.is_some() => {
                        variables.insert(
                            name.to_uppercase().replace(['.', '-'], "_"),
                            value.to_owned(),
                        );
                    }
                    _ => options.push(option),
                }
            }
            java.extend((!options.is_empty()).then(|| ("options", json!(options))));
        }
        Runtime::Nginx => application.front_end = Some(FlowMap(Texts::new())),
        Runtime::Image {
            archive, command, ..
        } => {
            application.root_image = Some(format!("docker-archive:{}", relative(archive, root)));
            application.set("workdir", &program.container.workdir);
            let command: Option<Vec<String>> = command
                .as_ref()
                .map(|words| words.iter().map(|word| settings.word(word)).collect());
            if program.serves_http() || program.spring.is_some() {
                application.set("command", command);
            } else {
                application.set("processes", json!({"main": {"command": command}}));
            }
        }
    }
    application.set("env", variables);
    application.set("java", java);
    application
}

fn add_network(
    application: &mut Application,
    program: &Program,
    peers: &Peers<'_>,
    services: &[&Service],
) {
    let own = &program.container;
    let callees = peers
        .programs
        .iter()
        .filter(|peer| peer.name != program.name && own.reaches(&peer.container));
    let callees: Vec<&Program> = callees
        .filter(|peer| peer.serves_http() || peer.spring.is_some())
        .collect();
    application.set(
        "services",
        Vec::from_iter(callees.iter().map(|callee| &callee.name)),
    );
    application.set(
        "uses",
        BTreeMap::from_iter(
            services
                .iter()
                .map(|service| (&service.name, &service.spec.class)),
        ),
    );

    let named = callees
        .iter()
        .map(|callee| (&callee.container, callee.name.as_str()));
    let named = named.chain(
        services
            .iter()
            .map(|service| (&service.container, service.name.as_str())),
    );
    let local = peers
        .registries
        .iter()
        .chain([own])
        .map(|container| (container, "localhost"));
    let mut aliases = BTreeMap::new();
    for (container, name) in named.chain(local) {
        let linked = own
            .links
            .iter()
            .filter(|(target, _)| *target == container.name)
            .map(|(_, alias)| alias);
        aliases.extend(
            container
                .hostnames
                .iter()
                .chain(linked)
                .filter(|alias| *alias != name)
                .map(|alias| (alias, name)),
        );
    }
    application.set("aliases", aliases);

    application.set("ports", &program.ports);
    application.set(
        "routes",
        program.serves_http().then(|| json!([{"prefix": "/"}])),
    );
    application.set("probe", probe(program));
}

/// The path of a health check that requests a URL of the container's first port.
fn probe(program: &Program) -> Option<&str> {
    let url = program
        .container
        .health_check
        .split_once("http://")?
        .1
        .split(['"', '\'', ' ', '\\'])
        .next()?;
    let (address, path) = url.split_at(url.find('/')?);
    let port = address
        .split_once(':')
        .map_or(Some(80), |(_, port)| port.parse().ok());
    (port == program.ports.first().copied()).then_some(path)
}

fn add_resources(application: &mut Application, program: &Program, root: &Path) {
    let Program {
        storage, container, ..
    } = program;
    let paths: &Paths = &storage.paths;
    let has_volume = paths.values().any(|kind| *kind == PathStorage::Volume);
    application.set(
        "mounts",
        BTreeMap::from_iter(
            storage
                .mounts
                .iter()
                .map(|(target, source)| (target, relative(source, root))),
        ),
    );
    application.set("paths", paths);
    application.set(
        "volume",
        has_volume.then(|| json!({"quota_mib": VOLUME_MIB})),
    );
    application.set(
        "singleton",
        (container.limits.replicas > Some(1) && !has_volume).then_some(false),
    );
    application.set("grace_period_s", container.limits.grace_period_s);

    let (words, memory_mib, cpu_millis) = match &program.runtime {
        Runtime::Java(java) => (&java.options[..], MEMORY_MIB, 1_000),
        Runtime::Image {
            command, has_jvm, ..
        } => (
            command.as_deref().unwrap_or_default(),
            if *has_jvm { MEMORY_MIB } else { MEMORY_MIB / 2 },
            1_000,
        ),
        Runtime::Nginx => (&[][..], 128, 500),
    };
    let with_heap = heap_mib(words.iter().chain(program.environment.values()))
        .map(|heap| heap.saturating_add(NON_HEAP_MIB));
    application.set(
        "memory_mib",
        container
            .limits
            .memory_mib
            .or(with_heap)
            .unwrap_or(memory_mib),
    );
    application.set(
        "cpu_millis",
        container.limits.cpu_millis.unwrap_or(cpu_millis),
    );
}
