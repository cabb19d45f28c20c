//! One container, with the short and the long notations of Compose reduced to one.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use dujiang_api::application::NAME_LEN_MAX;
use dujiang_types::AppId;
use serde_json::{Map, Value};

use crate::dockerfile::Dockerfile;
use crate::error::Problem;
use crate::file::{Entry, File, read_text};
use crate::variables::{self, Unset, Variables, expand};

/// Fields whose purpose the platform serves by itself.
#[rustfmt::skip]
const IGNORED: &[&str] = &[
    "annotations", "develop", "init", "labels", "logging", "memswap_limit", "mem_reservation", "platform", "pull_policy",
    "read_only", "restart", "shm_size", "stdin_open", "tty", "ulimits", "user",
];

#[derive(Debug)]
pub(crate) struct Container {
    pub(crate) name: String,
    /// The value of `image`, or else the name that Compose gives to a built image.
    pub(crate) image: String,
    pub(crate) dockerfile: Option<Dockerfile>,
    /// The image on which the Dockerfile builds, or else `image`.
    pub(crate) base: String,
    pub(crate) entrypoint: Option<Vec<String>>,
    pub(crate) command: Option<Vec<String>>,
    pub(crate) workdir: Option<String>,
    pub(crate) environment: Variables,
    pub(crate) ports: Vec<u16>,
    /// The ports that Docker has opened to other machines.
    pub(crate) published: Vec<u16>,
    pub(crate) volumes: Vec<Volume>,
    /// All names by which other containers reach this container.
    pub(crate) hostnames: BTreeSet<String>,
    pub(crate) networks: BTreeSet<String>,
    /// The containers in `depends_on` and `links`, each with the name by which this container knows it.
    pub(crate) links: Vec<(String, String)>,
    pub(crate) health_check: String,
    pub(crate) limits: Limits,
    /// The fields that were not understood. They do not matter if the platform replaces the container.
    pub(crate) unknown: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Limits {
    pub(crate) memory_mib: Option<u32>,
    pub(crate) cpu_millis: Option<u32>,
    pub(crate) replicas: Option<u32>,
    pub(crate) grace_period_s: Option<u64>,
}

#[derive(Debug, Clone)]
pub(crate) struct Volume {
    pub(crate) source: Source,
    pub(crate) target: PathBuf,
    pub(crate) is_read_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// A path that the Compose file gives relative to itself, made absolute.
    Project(PathBuf),
    /// A path of the machine on which Docker ran.
    Host(PathBuf),
    Named(String),
    /// An anonymous volume, or a tmpfs.
    Temporary,
}

/// The name of an application or a service for the name of a container. A long name loses its last words.
pub(crate) fn platform_name(name: &str) -> Result<AppId, Problem> {
    let mut label = name.to_lowercase().replace(['_', '.'], "-");
    while label.len() > NAME_LEN_MAX {
        label.truncate(label.rfind('-').unwrap_or(0));
    }
    label.parse().map_err(|_| Problem::Name(name.to_owned()))
}

/// Joins two paths, and resolves `.` and `..` without looking at the files.
pub(crate) fn join(base: &Path, path: &str) -> PathBuf {
    let mut joined = PathBuf::new();
    for part in base.join(path).components() {
        match part {
            Component::ParentDir => drop(joined.pop()),
            part => joined.push(part),
        }
    }
    joined
}

/// The last part of an image's name, without its tag: `mysql` for `registry.example/library/mysql:5.7`.
pub(crate) fn short_name(image: &str) -> &str {
    let last = image
        .split('@')
        .next()
        .unwrap_or(image)
        .rsplit('/')
        .next()
        .unwrap_or(image);
    last.split(':').next().unwrap_or(last)
}

/// Reads a size such as `512m` or `2GB`.
pub(crate) fn mebibytes(text: &str) -> Option<u32> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let shift = ["", "k", "m", "g"]
        .iter()
        .position(|known| *known == unit.to_lowercase().trim_end_matches('b'))?;
    u32::try_from(thousandths(number)?.checked_mul(1 << (10 * shift))? / (1_000 << 20)).ok()
}

fn thousandths(number: &str) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    format!("{whole}{fraction:0<3.3}").parse().ok()
}

fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// The items of a list, the keys of a map, or a single value.
fn items(value: Option<Value>) -> Vec<Value> {
    match value {
        Some(Value::Array(items)) => items,
        Some(Value::Object(map)) => map.into_iter().map(|(key, _)| key.into()).collect(),
        other => other.into_iter().collect(),
    }
}

fn expand_all(value: &mut Value, variables: &Variables) -> Result<(), Problem> {
    match value {
        Value::String(text) => *text = expand(text, variables, Unset::Refused)?,
        Value::Array(items) => items
            .iter_mut()
            .try_for_each(|item| expand_all(item, variables))?,
        Value::Object(map) => map
            .values_mut()
            .try_for_each(|item| expand_all(item, variables))?,
        _ => {}
    }
    Ok(())
}

impl Container {
    pub(crate) fn read(name: &str, entry: &Entry, file: &File) -> Result<Self, Problem> {
        let mut fields = entry.fields.clone();
        fields.retain(|key, value| {
            !IGNORED.contains(&key.as_str()) && !key.starts_with("x-") && !value.is_null()
        });
        fields
            .values_mut()
            .try_for_each(|value| expand_all(value, &file.variables))?;
        if fields.contains_key("extends") {
            return Err(Problem::Unsupported("extends".to_owned()));
        }

        let dockerfile = fields
            .remove("build")
            .map(|build| read_build(&build, &file.dir))
            .transpose()?;
        let image = fields
            .remove("image")
            .as_ref()
            .map_or_else(|| format!("{}-{name}", file.name), text);
        let (networks, mut hostnames) = read_networks(fields.remove("networks"));
        hostnames.insert(name.to_owned());
        hostnames.extend(
            ["container_name", "hostname"]
                .iter()
                .filter_map(|key| fields.remove(*key))
                .map(|name| text(&name)),
        );

        let linked = items(fields.remove("links"))
            .into_iter()
            .chain(items(fields.remove("depends_on")));
        let links = linked.map(|link| {
            let link = text(&link);
            let (target, alias) = link.split_once(':').unwrap_or((&link, &link));
            (target.to_owned(), alias.to_owned())
        });
        let published = items(fields.remove("ports"));
        let exposed = items(fields.remove("expose"));
        let mut volumes = items(fields.remove("volumes"))
            .iter()
            .map(|volume| read_volume(volume, &file.dir))
            .collect::<Result<Vec<_>, _>>()?;
        for path in items(fields.remove("tmpfs")) {
            volumes.push(read_volume(
                &text(&path).split(':').next().into(),
                &file.dir,
            )?);
        }

        Ok(Self {
            name: name.to_owned(),
            base: dockerfile
                .as_ref()
                .map_or(&image, |dockerfile| &dockerfile.base)
                .clone(),
            entrypoint: read_command(fields.remove("entrypoint"))?,
            command: read_command(fields.remove("command"))?,
            workdir: fields.remove("working_dir").as_ref().map(text),
            environment: read_environment(entry, fields.remove("env_file"), file)?,
            ports: published
                .iter()
                .chain(&exposed)
                .map(read_port)
                .collect::<Result<_, _>>()?,
            published: published.iter().map(read_port).collect::<Result<_, _>>()?,
            links: links.collect(),
            health_check: fields
                .remove("healthcheck")
                .map_or_default(|check| check["test"].to_string()),
            limits: read_limits(&mut fields)?,
            unknown: fields.into_iter().map(|(key, _)| key).collect(),
            image,
            dockerfile,
            volumes,
            hostnames,
            networks,
        })
    }

    /// The files of the project that the container sees, each with its path there. A later entry hides an earlier entry.
    pub(crate) fn files(&self) -> Vec<(PathBuf, PathBuf)> {
        let copied = self
            .dockerfile
            .iter()
            .flat_map(|dockerfile| dockerfile.copies.clone());
        let bound = self
            .volumes
            .iter()
            .filter_map(|volume| match &volume.source {
                Source::Project(path) => Some((path.clone(), volume.target.clone())),
                _ => None,
            });
        copied.chain(bound).collect()
    }

    pub(crate) fn reaches(&self, other: &Self) -> bool {
        !self.networks.is_disjoint(&other.networks)
    }
}

fn read_build(build: &Value, dir: &Path) -> Result<Dockerfile, Problem> {
    let context = join(
        dir,
        build.as_str().or(build["context"].as_str()).unwrap_or("."),
    );
    let arguments = match &build["args"] {
        Value::Object(map) => map
            .iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (name.clone(), text(value)))
            .collect(),
        list => items(Some(list.clone()))
            .iter()
            .filter_map(|item| item.as_str()?.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
    };

    // Docker also accepts the name in lower case.
    let usual = if context.join("dockerfile").is_file() {
        "dockerfile"
    } else {
        "Dockerfile"
    };
    let source = match build["dockerfile_inline"].as_str() {
        Some(inline) => inline.to_owned(),
        None => read_text(&join(
            &context,
            build["dockerfile"].as_str().unwrap_or(usual),
        ))?,
    };
    Dockerfile::parse(&source, &context, &arguments)
}

/// Returns the networks, and the container's aliases in them.
fn read_networks(value: Option<Value>) -> (BTreeSet<String>, BTreeSet<String>) {
    let settings = value
        .iter()
        .filter_map(Value::as_object)
        .flat_map(Map::values);
    let aliases = settings
        .flat_map(|network| items(network.get("aliases").cloned()))
        .map(|alias| text(&alias))
        .collect();
    (
        items(value.or(Some("default".into())))
            .iter()
            .map(text)
            .collect(),
        aliases,
    )
}

fn read_command(value: Option<Value>) -> Result<Option<Vec<String>>, Problem> {
    match value {
        Some(Value::String(line)) => shlex::split(&line)
            .map(Some)
            .ok_or(Problem::Invalid("command")),
        value => Ok(value.map(|words| items(Some(words)).iter().map(text).collect())),
    }
}

fn read_environment(
    entry: &Entry,
    files: Option<Value>,
    file: &File,
) -> Result<Variables, Problem> {
    let mut environment = Variables::new();
    for item in items(files) {
        let path = join(
            &file.dir,
            item.as_str()
                .or(item["path"].as_str())
                .ok_or(Problem::Invalid("env_file"))?,
        );
        if item["required"] != false || path.exists() {
            environment.extend(variables::parse_file(&read_text(&path)?, &file.variables)?);
        }
    }

    for (name, value) in &entry.environment.0 {
        let value = value
            .as_ref()
            .map(|value| expand(value, &file.variables, Unset::Refused))
            .transpose()?;
        environment.extend(
            value
                .or_else(|| file.variables.get(name).cloned())
                .map(|value| (name.clone(), value)),
        );
    }
    Ok(environment)
}

fn read_port(port: &Value) -> Result<u16, Problem> {
    let port = text(port.get("target").unwrap_or(port));
    let target = port
        .rsplit(':')
        .next()
        .unwrap_or(&port)
        .trim_end_matches("/tcp");
    target
        .parse()
        .map_err(|_| Problem::Unsupported(format!("ports: {port}")))
}

fn read_volume(volume: &Value, dir: &Path) -> Result<Volume, Problem> {
    let (source, target, is_read_only) = match volume
        .as_str()
        .map(|line| Vec::from_iter(line.split(':')))
        .as_deref()
    {
        Some([target]) => ("", *target, false),
        Some([source, target]) => (*source, *target, false),
        Some([source, target, modes]) => {
            (*source, *target, modes.split(',').any(|mode| mode == "ro"))
        }
        _ => {
            let field = |name| volume[name].as_str().unwrap_or_default();
            (
                field("source"),
                field("target"),
                volume["read_only"] == true,
            )
        }
    };
    if !target.starts_with('/') {
        return Err(Problem::Unsupported(format!("volumes: {}", text(volume))));
    }

    let source = match source.chars().next() {
        None => Source::Temporary,
        Some('.') => Source::Project(join(dir, source)),
        Some('/') if Path::new(source).starts_with(dir) => Source::Project(join(dir, source)),
        Some('/' | '~') => Source::Host(source.into()),
        Some(_) => Source::Named(source.to_owned()),
    };
    Ok(Volume {
        source,
        target: join(Path::new("/"), target),
        is_read_only,
    })
}

fn read_limits(fields: &mut Map<String, Value>) -> Result<Limits, Problem> {
    let deploy = fields.remove("deploy").unwrap_or_default();
    let mut read = |name: &'static str, pointer: &str, parse: fn(&str) -> Option<u32>| {
        let value = fields
            .remove(name)
            .or_else(|| deploy.pointer(pointer).cloned());
        value
            .map(|value| parse(&text(&value)).ok_or(Problem::Invalid(name)))
            .transpose()
    };
    let mut limits = Limits {
        memory_mib: read("mem_limit", "/resources/limits/memory", mebibytes)?,
        cpu_millis: read("cpus", "/resources/limits/cpus", |cores| {
            thousandths(cores)?.try_into().ok()
        })?,
        replicas: read("scale", "/replicas", |count| count.parse().ok())?,
        grace_period_s: None,
    };

    if let Some(period) = fields.remove("stop_grace_period") {
        let parts = text(&period)
            .split_inclusive(['h', 'm', 's'])
            .map(dujiang_types::parse_duration)
            .sum::<Result<std::time::Duration, _>>();
        limits.grace_period_s = Some(
            parts
                .map_err(|_| Problem::Invalid("stop_grace_period"))?
                .as_secs(),
        );
    }
    Ok(limits)
}
