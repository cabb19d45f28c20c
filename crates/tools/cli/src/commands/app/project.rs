//! A project's `dujiang.yaml`, and the templates of new projects.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use dujiang_api::instances::InstanceTemplate;
use dujiang_api::platform::RouteRule;
use dujiang_api::workload::{AutoscaleSpec, CacheSpec, JobSpec};
use dujiang_api::{AppId, DcId};
use dujiang_devcluster::Failure;
use dujiang_service::files;
use serde::Deserialize;
use serde_json::{Value, json};

pub(super) const PROJECT_FILE: &str = "dujiang.yaml";

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(super) enum Template {
    /// Python with psycopg; needs python3-psycopg on the hosts
    Python,
    /// Java with JDBC; needs default-jdk-headless and libpostgresql-jdbc-java on the hosts
    Java,
    /// Rust with axum and tokio-postgres
    Rust,
}

impl Template {
    /// Creates the directory `name` with the template's files.
    pub(super) fn create(self, name: &AppId) -> Result<(), Failure> {
        let files: &[_] = match self {
            Self::Python => &[
                (PROJECT_FILE, include_str!("../../../templates/python/dujiang.yaml")),
                ("app.py", include_str!("../../../templates/python/app.py")),
            ],
            Self::Java => &[
                (PROJECT_FILE, include_str!("../../../templates/java/dujiang.yaml")),
                ("App.java", include_str!("../../../templates/java/App.java")),
            ],
            Self::Rust => &[
                (PROJECT_FILE, include_str!("../../../templates/rust/dujiang.yaml")),
                ("Cargo.toml", include_str!("../../../templates/rust/Cargo.toml.in")),
                ("src/main.rs", include_str!("../../../templates/rust/main.rs")),
            ],
        };
        let dir = Path::new(name.as_str());
        let absolute =
            fs::create_dir(dir).and_then(|()| dir.canonicalize()).map_err(Failure::file("create", dir))?;
        for (file, text) in files {
            let path = dir.join(file);
            let text = text
                .replace("APPLICATION_NAME", name.as_str())
                .replace("PROJECT_DIR", &absolute.to_string_lossy());
            fs::create_dir_all(files::parent(&path))
                .and_then(|()| fs::write(&path, text))
                .map_err(Failure::file("write", &path))?;
        }
        Ok(())
    }
}

/// The content of `dujiang.yaml`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Project {
    pub(super) name: AppId,
    environment: Option<String>,
    image: Option<String>,
    command: Vec<String>,
    #[serde(default)]
    env: BTreeMap<String, String>,
    #[serde(default)]
    files: Vec<String>,
    probe: Option<String>,
    cpu_millis: Option<u32>,
    memory_mib: Option<u32>,
    instances: Option<u16>,
    autoscale: Option<AutoscaleSpec>,
    data_centers: Option<BTreeSet<DcId>>,
    #[serde(default)]
    hostnames: Vec<String>,
    #[serde(default)]
    routes: Vec<RouteRule>,
    #[serde(default)]
    database: bool,
    cache: Option<CacheSpec>,
    #[serde(default)]
    services: Vec<AppId>,
    #[serde(default)]
    jobs: Vec<JobSpec>,
}

impl Project {
    pub(super) fn read(dir: &Path) -> Result<Self, Failure> {
        let path = dir.join(PROJECT_FILE);
        let text = fs::read_to_string(&path).map_err(|error| {
            Failure::file("read", &path)(error).hint("`dujiang app new NAME` creates a project")
        })?;
        serde_saphyr::from_str(&text).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
    }

    /// What an instance runs, without the content of its files.
    pub(super) fn template(&self) -> Result<InstanceTemplate, Failure> {
        let (command, args) = self
            .command
            .split_first()
            .ok_or_else(|| Failure::usage(format!("{PROJECT_FILE}: command is empty")))?;
        Ok(InstanceTemplate {
            command: command.clone(),
            image: self.image.clone(),
            args: args.to_vec(),
            env: self.env.clone(),
            files: BTreeMap::new(),
            probe: self.probe.clone(),
            memory_mib: self.memory_mib,
            cpu_millis: self.cpu_millis,
            services: self.services.clone(),
        })
    }

    /// Writes the project's fields into an application's spec, and keeps the others.
    pub(super) fn apply_to(&self, dir: &Path, spec: &mut Value) -> Result<(), Failure> {
        let mut template = self.template()?;
        for (name, path) in self.files.iter().map(|name| (name, dir.join(name))) {
            template
                .files
                .insert(name.clone(), fs::read_to_string(&path).map_err(Failure::file("read", &path))?);
        }
        let Self { environment, autoscale, hostnames, routes, database, cache, jobs, .. } = self;
        let fields = json!({"environment": environment, "autoscale": autoscale, "hostnames": hostnames, "routes": routes,
            "database": database, "cache": cache, "jobs": jobs});
        for (name, value) in [json!(template), fields].iter().filter_map(Value::as_object).flatten() {
            spec[name] = value.clone();
        }
        if let Some(instances) = self.instances {
            spec["instances"] = instances.into();
        }
        if let Some(data_centers) = &self.data_centers {
            spec["data_centers"] = json!(data_centers);
        }
        Ok(())
    }
}
