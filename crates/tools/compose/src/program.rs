//! Decides how a container becomes an application: as a JAR on the hosts' JDK, with the hosts' nginx, or with its image.

use std::path::{Path, PathBuf};
use std::{fs, io};

use dujiang_api::application::paths::PathStorage;
use dujiang_runner::image::{Image, Unpacker};
use dujiang_runner::{ImageError, SpringProgram};
use dujiang_service::files;
use dujiang_types::AppId;
use flate2::read::MultiGzDecoder;
use tempfile::TempDir;

use crate::container::{Container, platform_name, short_name};
use crate::engine::Service;
use crate::error::Problem;
use crate::file::File;
use crate::java::{Java, is_jdk};
use crate::storage::{Root, Storage, shared_volume};
use crate::variables::Variables;

/// The servers whose data an application would lose.
const SERVERS: [&str; 5] = ["mysqld", "mariadbd", "redis-server", "postgres", "mongod"];
/// The variables of a base image, which do not fit the hosts' programs.
const OF_BASE: [&str; 3] = ["CLASSPATH", "JAVA_HOME", "PATH"];

#[derive(Debug)]
pub(crate) enum Runtime {
    Java(Java),
    Nginx,
    Image {
        /// The archive in the project.
        archive: PathBuf,
        /// `None` if the image's own command applies.
        command: Option<Vec<String>>,
        has_jvm: bool,
    },
}

#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) name: AppId,
    pub(crate) container: Container,
    pub(crate) runtime: Runtime,
    pub(crate) spring: Option<SpringProgram>,
    pub(crate) environment: Variables,
    /// The port of HTTP comes first.
    pub(crate) ports: Vec<u16>,
    pub(crate) storage: Storage,
}

/// Gets the images of the containers.
pub(crate) struct Images<'a> {
    dir: &'a Path,
    /// The absolute paths of the archives of `docker save`.
    archives: Vec<PathBuf>,
    is_dry_run: bool,
    scratch: TempDir,
}

impl<'a> Images<'a> {
    pub(crate) fn new(
        file: &'a File,
        archives: &[PathBuf],
        is_dry_run: bool,
    ) -> Result<Self, Problem> {
        let scratch =
            tempfile::tempdir().map_err(|error| Problem::Read(std::env::temp_dir(), error))?;
        let resolve = |(index, path): (usize, &PathBuf)| {
            let plain = scratch.path().join(format!("{index}.tar"));
            let resolved = if path
                .extension()
                .is_some_and(|extension| extension == "gz" || extension == "tgz")
            {
                gunzip(path, &plain).map(|()| plain)
            } else {
                path.canonicalize()
            };
            resolved.map_err(|error| Problem::Read(path.clone(), error))
        };
        Ok(Self {
            dir: &file.dir,
            archives: archives
                .iter()
                .enumerate()
                .map(resolve)
                .collect::<Result<_, _>>()?,
            is_dry_run,
            scratch,
        })
    }

    /// Unpacks the image of `container`, which stays until the next call. Also returns the archive in the project.
    fn get(&self, container: &Container) -> Result<(Image, PathBuf), ImageError> {
        let unpacker = Unpacker {
            dir: self.dir,
            scratch: self.scratch.path(),
            variables: Vec::new(),
        };
        let root = self.scratch.path().join("root");
        let has_tag = container
            .image
            .rsplit('/')
            .next()
            .is_some_and(|name| name.contains(':'));
        let name = format!(
            "{}{}",
            container.image,
            if has_tag { "" } else { ":latest" }
        );
        let unpack = |reference: String| {
            files::remove_dir(&root)?;
            Ok::<_, ImageError>((unpacker.unpack(&reference, &root)?, reference))
        };

        let mut references = self
            .archives
            .iter()
            .map(|path| format!("docker-archive:{}:{name}", path.display()));
        let first = unpack(
            references
                .next()
                .unwrap_or_else(|| format!("docker://{name}")),
        );
        let (image, reference) =
            references.fold(first, |found, next| found.or_else(|_| unpack(next)))?;

        let archive = format!("images/{}.tar", container.name);
        if !self.is_dry_run {
            let new = format!("{archive}.new");
            fs::create_dir_all(self.dir.join("images"))?;
            files::remove_file(&self.dir.join(&new))?;
            unpacker.copy(&reference, &format!("docker-archive:{new}"))?;
            fs::rename(self.dir.join(new), self.dir.join(&archive))?;
        }
        Ok((image, self.dir.join(archive)))
    }
}

fn gunzip(source: &Path, target: &Path) -> io::Result<()> {
    io::copy(
        &mut MultiGzDecoder::new(fs::File::open(source)?),
        &mut fs::File::create(target)?,
    )
    .map(drop)
}

/// What the way to run a container adds to the container's own settings.
struct Parts {
    runtime: Runtime,
    spring: Option<SpringProgram>,
    environment: Variables,
    ports: Vec<u16>,
}

fn on_hosts(container: &Container) -> Result<Parts, Problem> {
    let built = container.dockerfile.as_ref();
    let is_nginx = short_name(&container.base) == "nginx";
    let instruction = built.and_then(|built| built.needs_build.clone());
    if let Some(instruction) = instruction
        .or((!is_nginx && !is_jdk(&container.base)).then(|| format!("FROM {}", container.base)))
    {
        return Err(Problem::NeedsBuild(instruction));
    }

    let mut environment = built.map_or_default(|built| built.environment.clone());
    environment.extend(container.environment.clone());
    environment.retain(|name, _| !OF_BASE.contains(&name.as_str()));
    let (runtime, spring) = if is_nginx {
        if container
            .files()
            .iter()
            .any(|(_, target)| target.starts_with("/etc/nginx/templates"))
        {
            return Err(Problem::NeedsBuild("/etc/nginx/templates".to_owned()));
        }
        (Runtime::Nginx, None)
    } else {
        let java = Java::of(container, &environment)?;
        let spring = SpringProgram::in_archive(&java.archive)
            .map_err(|error| Problem::Read(java.archive.clone(), error))?;
        // The options of a variable such as `JAVA_OPTS` are among the JVM's options now.
        environment.retain(|_, value| !(value.starts_with('-') && java.has_all(value)));
        (Runtime::Java(java), spring)
    };

    Ok(Parts {
        runtime,
        spring,
        environment,
        ports: built.map_or_default(|built| built.ports.clone()),
    })
}

fn in_image(container: &Container, images: &Images<'_>) -> Result<Parts, Problem> {
    let failed = |error| Problem::Image(container.image.clone(), error);
    let (image, archive) = images.get(container).map_err(failed)?;
    if let Some(server) = SERVERS.iter().find(|server| {
        image
            .files
            .iter()
            .any(|path| path.ends_with(format!("bin/{server}")))
    }) {
        return Err(Problem::Middleware((*server).to_owned()));
    }

    let spring = SpringProgram::among(&image.files).map_err(|error| failed(error.into()))?;
    let is_worker = spring.is_none() && container.ports.is_empty() && image.ports().is_empty();
    let command = if container.entrypoint.is_some() || container.command.is_some() {
        let entrypoint = container
            .entrypoint
            .clone()
            .unwrap_or_else(|| image.entrypoint());
        Some([entrypoint, container.command.clone().unwrap_or_default()].concat())
    } else {
        is_worker.then(|| image.command())
    };

    Ok(Parts {
        runtime: Runtime::Image {
            archive,
            command,
            has_jvm: image.has_jvm(),
        },
        spring,
        environment: container.environment.clone(),
        ports: image.ports(),
    })
}

impl Program {
    pub(crate) fn new(
        container: Container,
        images: &Images<'_>,
        notes: &mut Vec<String>,
    ) -> Result<Self, Problem> {
        if !container.unknown.is_empty() {
            return Err(Problem::Unsupported(container.unknown.join("`, `")));
        }

        // A vendor's archives need not have the images that the hosts can replace.
        let is_stock = short_name(&container.base) == "nginx" || is_jdk(&container.base);
        let parts = match on_hosts(&container) {
            Err(_)
                if !images.archives.is_empty() || container.dockerfile.is_none() && !is_stock =>
            {
                in_image(&container, images)?
            }
            parts => parts?,
        };
        if let Runtime::Image { archive, .. } = &parts.runtime {
            notes.push(format!(
                "the image {} is copied to {}",
                container.image,
                archive.display()
            ));
        }
        let root = match &parts.runtime {
            Runtime::Java(java) => Root::Java(java),
            Runtime::Nginx => Root::Nginx,
            Runtime::Image { .. } => Root::Image,
        };
        let storage = Storage::of(&container, root)?;
        for (path, _) in storage
            .paths
            .iter()
            .filter(|(_, kind)| **kind == PathStorage::Volume)
        {
            notes.push(format!(
                "{path} is kept on a volume, which needs the platform's object store"
            ));
        }

        let property = |name: &str| {
            let variable = parts
                .environment
                .get(&name.to_uppercase().replace('.', "_"))
                .cloned();
            let options = if let Runtime::Java(java) = &parts.runtime {
                &java.options[..]
            } else {
                &[]
            };
            let option = options
                .iter()
                .find_map(|option| option.strip_prefix(&format!("-D{name}=")));
            let spring = parts.spring.as_ref()?;
            option
                .map(str::to_owned)
                .or(variable)
                .or_else(|| spring.property(name))
        };
        // Nacos lets a program register only under its application's name.
        let name = platform_name(
            &property("spring.application.name").unwrap_or_else(|| container.name.clone()),
        )?;
        if name.as_str() != container.name {
            notes.push(format!("the application is named {name}"));
        }

        let mut ports = Vec::from_iter(
            property("server.port")
                .and_then(|port| port.parse::<u16>().ok())
                .filter(|port| *port > 0),
        );
        let executor_port =
            property("xxl.job.executor.port").and_then(|port| port.parse::<u16>().ok());
        for port in container
            .ports
            .iter()
            .chain(&parts.ports)
            .chain(&executor_port)
        {
            if !ports.contains(port) {
                ports.push(*port);
            }
        }

        // An executor of XXL-JOB would register its instance's address, which no other sandbox can reach.
        let mut environment = parts.environment;
        if let Some(port) = executor_port {
            let address = format!("http://{name}:{port}/");
            environment
                .entry("XXL_JOB_EXECUTOR_ADDRESS".to_owned())
                .or_insert(address);
        }

        Ok(Self {
            name,
            runtime: parts.runtime,
            spring: parts.spring,
            environment,
            container,
            ports,
            storage,
        })
    }

    pub(crate) fn serves_http(&self) -> bool {
        let has_port = !self.ports.is_empty() || matches!(self.runtime, Runtime::Nginx);
        self.spring
            .as_ref()
            .map_or(has_port, SpringProgram::has_web_server)
    }
}

/// The problems between containers, each with the name of one container.
pub(crate) fn conflicts(programs: &[Program], services: &[Service]) -> Vec<(String, Problem)> {
    let mut problems = Vec::new();
    for program in programs {
        let others = programs
            .iter()
            .filter(|other| other.container.name != program.container.name);
        let mut report = |problem| problems.push((program.container.name.clone(), problem));

        let mut names = others
            .clone()
            .map(|other| &other.name)
            .chain(services.iter().map(|service| &service.name));
        if names.any(|name| *name == program.name) {
            report(Problem::SameName(program.name.to_string()));
        }
        for other in others {
            if let Some(path) =
                shared_volume(&program.container, &program.storage, &other.container)
            {
                report(Problem::SharedVolume(path, other.container.name.clone()));
            }
        }
    }
    problems
}
