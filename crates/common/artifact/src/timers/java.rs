//! Searches the compiled code of a Java application: its own classes, and the libraries that are its own modules.
//!
//! A library is a module of the application if the library has the application's Maven group, or has classes in the
//! application's package. For example, the JAR of `com.bank.shop.Main` has the module `jobs-1.0.jar` with the class
//! `com.bank.shop.jobs.Fees`, but `spring-session-core-3.5.0.jar` is a third party's library.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Seek};
use std::path::{Path, PathBuf};

use dujiang_api::application::numbers::DERIVED_WORKERS;
use dujiang_release::java::JAVA_DIR;
use dujiang_sbom::jar;
use zip::ZipArchive;

use super::class_file::{SearchError, mentions, scheduled_methods};
use super::found::{JAVA_REPEATS, Scheduler, Search, extension, is_settings};

/// The most bytes that one search reads from class files and archives, so that a decompression bomb ends quickly.
const READ_BYTES_MAX: u64 = 2 << 30;
const CLASS_DIRS: [&str; 2] = ["BOOT-INF/classes/", "WEB-INF/classes/"];
/// The packages of Quartz and of its integration, which a shaded archive has among the application's classes.
const QUARTZ_PACKAGES: [&str; 2] = ["org/quartz/", "org/springframework/scheduling/"];

/// The first version of MyBatis-Plus whose worker is a setting.
const MYBATIS_PLUS_WITH_WORKER: [u32; 3] = [3, 5, 7];
/// The workers that a Snowflake id tells apart if both of its fields of five bits are configured.
const CONFIGURED_WORKERS: u16 = 1_024;

trait Input: Read + Seek {}
impl<T: Read + Seek> Input for T {}

/// The files of an archive, or of a directory.
struct Tree<'a> {
    source: Source,
    paths: Vec<String>,
    /// The bytes that the search may still read.
    budget: &'a Cell<u64>,
}

enum Source {
    /// A directory, with the prefix of its files' paths in the project.
    Directory(PathBuf, String),
    /// An archive, with its path for findings.
    Archive(ZipArchive<Box<dyn Input>>, String),
}

/// What distinguishes an application's own modules from other libraries.
#[derive(Default)]
struct Identity {
    group: Option<String>,
    /// A package such as `com/bank/shop/`.
    package: Option<String>,
}

pub(super) fn search(dir: &Path, paths: &[&str], search: &mut Search) {
    let budget = Cell::new(READ_BYTES_MAX);
    let directory = |prefix: &str, paths: Vec<&str>| Tree {
        source: Source::Directory(dir.join(prefix), prefix.to_owned()),
        paths: paths.into_iter().map(str::to_owned).collect(),
        budget: &budget,
    };

    // A build unpacks the application's archive into this directory, beside the platform's own tools.
    let unpacked_dir = format!("{JAVA_DIR}/app/");
    let unpacked = paths
        .iter()
        .filter_map(|path| path.strip_prefix(&unpacked_dir));
    directory(&unpacked_dir, unpacked.collect()).search_application(search);

    let own = paths
        .iter()
        .copied()
        .filter(|path| !Path::new(path).starts_with(JAVA_DIR));
    let compiled = own.filter(|path| extension(path) == "class" || jar::is_archive(path));
    let mut project = directory("", compiled.collect());
    let mut identities = vec![project.search_application(search)];

    for path in project.paths.clone() {
        if jar::is_archive(&path) && !is_library(&path) {
            match project.open(&path) {
                Ok(mut archive) => identities.push(archive.search_application(search)),
                Err(error) => drop(search.timers.unreadable.insert(path, error.to_string())),
            }
        }
    }
    // An archive with a `Class-Path` has its modules beside it.
    project.search_modules(&identities[1..], search);
}

fn is_library(path: &str) -> bool {
    jar::is_archive(path)
        && path
            .split('/')
            .any(|dir| matches!(dir, "lib" | "libs" | "lib-provided"))
        && !path.contains("build/libs/")
}

/// The version of MyBatis-Plus, if `path` is the library with its generator of ids. Empty if the library has been merged
/// into another archive.
fn mybatis_plus_version(path: &str) -> Option<Vec<u32>> {
    if path == "com/baomidou/mybatisplus/core/toolkit/Sequence.class" {
        return Some(Vec::new());
    }

    let version = path
        .rsplit('/')
        .next()?
        .strip_prefix("mybatis-plus-core-")?;
    Some(
        version
            .split(['.', '-'])
            .map_while(|part| part.parse().ok())
            .collect(),
    )
}

/// The package of a class file or a class, with slashes and a final slash. Empty for the default package.
fn package_of(class: &str) -> &str {
    class.trim_end_matches(|character| character != '/')
}

impl<'a> Tree<'a> {
    /// Searches an application's classes and modules, and returns the application's identity.
    fn search_application(&mut self, search: &mut Search) -> Identity {
        // Only a build's own start of Spring Boot gives MyBatis-Plus its worker.
        let gets_defaults =
            matches!(&self.source, Source::Directory(_, prefix) if prefix.starts_with(JAVA_DIR));
        let versions = self
            .paths
            .iter()
            .filter_map(|path| mybatis_plus_version(path));
        for version in versions {
            let is_configured =
                gets_defaults && version.as_slice() >= MYBATIS_PLUS_WITH_WORKER.as_slice();
            search.timers.add_generator(if is_configured {
                CONFIGURED_WORKERS
            } else {
                DERIVED_WORKERS
            });
        }

        let main_package = self.main_package();
        let in_class_dirs: Vec<(&String, &str)> = self
            .paths
            .iter()
            .filter_map(|path| {
                Some((
                    path,
                    CLASS_DIRS.iter().find_map(|dir| path.strip_prefix(dir))?,
                ))
            })
            .collect();

        let package = main_package.clone().or_else(|| {
            let classes = in_class_dirs
                .iter()
                .filter(|(path, _)| extension(path) == "class");
            common_package(classes.map(|(_, class)| package_of(class)))
        });
        let own: Vec<String> = if in_class_dirs.is_empty() {
            // A shaded archive merges the classes of its libraries. The application's classes share a domain name.
            let domain: String = main_package
                .iter()
                .flat_map(|package| package.split_inclusive('/').take(2))
                .collect();
            let paths = self.paths.iter();
            paths
                .filter(|path| path.starts_with(&domain) || !path.contains('/'))
                .cloned()
                .collect()
        } else {
            in_class_dirs
                .into_iter()
                .map(|(path, _)| path.clone())
                .collect()
        };
        self.search_files(&own, search);

        let identity = Identity {
            group: self.group().map(str::to_owned),
            package,
        };
        self.search_modules(std::slice::from_ref(&identity), search);
        identity
    }

    fn search_modules(&mut self, identities: &[Identity], search: &mut Search) {
        if identities
            .iter()
            .all(|identity| identity.group.is_none() && identity.package.is_none())
        {
            return;
        }

        for path in self.paths.clone().iter().filter(|path| is_library(path)) {
            match self.open(path) {
                Ok(mut library)
                    if identities
                        .iter()
                        .any(|identity| library.belongs_to(identity)) =>
                {
                    library.search_files(&library.paths.clone(), search);
                }
                Err(error @ SearchError::Size) => {
                    search
                        .timers
                        .unreadable
                        .insert(self.place(path), error.to_string());
                }
                // A file among the libraries need not be an archive, and then supplies no class.
                Ok(_) | Err(_) => {}
            }
        }
    }

    fn belongs_to(&self, Identity { group, package }: &Identity) -> bool {
        let has_group = self
            .group()
            .zip(group.as_deref())
            .is_some_and(|(own, group)| {
                own.strip_prefix(group)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            });
        let has_package = |package: &String| {
            self.paths
                .iter()
                .any(|path| path.starts_with(package) && extension(path) == "class")
        };

        has_group || package.as_ref().is_some_and(has_package)
    }

    fn search_files(&mut self, paths: &[String], search: &mut Search) {
        for path in paths {
            if let Err(error) = self.search_file(path, search) {
                search
                    .timers
                    .unreadable
                    .insert(self.place(path), error.to_string());
            }
        }
    }

    fn search_file(&mut self, path: &str, search: &mut Search) -> Result<(), SearchError> {
        if is_settings(path) {
            search.read_quartz_settings(&String::from_utf8_lossy(&self.read(path)?));
        }
        if extension(path) != "class"
            || QUARTZ_PACKAGES
                .iter()
                .any(|package| path.starts_with(package))
        {
            return Ok(());
        }

        let class = self.read(path)?;
        search.is_quartz_clustered |= mentions(&class, "isClustered");
        if ["org/quartz/TriggerBuilder", "TriggerFactoryBean"]
            .iter()
            .any(|name| mentions(&class, name))
        {
            search.quartz_triggers.insert((self.place(path), None));
        }

        if let Some(name) = JAVA_REPEATS.iter().find(|name| mentions(&class, name)) {
            search.timers.schedulers.insert(Scheduler {
                name: (*name).to_owned(),
                file: self.place(path),
                line: None,
            });
        }
        if mentions(&class, "hutool/") && mentions(&class, "Snowflake") {
            search.timers.add_generator(DERIVED_WORKERS);
        }

        let methods = scheduled_methods(&class)?;
        if !methods.is_empty() {
            search
                .timers
                .methods
                .entry(self.place(path))
                .or_default()
                .extend(methods);
        }
        Ok(())
    }

    /// The Maven group in `META-INF/maven/GROUP/ARTIFACT/pom.properties`, unless several archives have been merged.
    fn group(&self) -> Option<&str> {
        let mut groups = self.paths.iter().filter_map(|path| {
            let artifact = path
                .strip_prefix("META-INF/maven/")?
                .strip_suffix("/pom.properties")?;
            artifact.split('/').next()
        });
        groups.next().filter(|_| groups.next().is_none())
    }

    /// The package of the class that starts the application, unless that class has none.
    fn main_package(&mut self) -> Option<String> {
        // In a manifest, a line that starts with a space continues the previous line.
        let manifest = self.read("META-INF/MANIFEST.MF").ok()?;
        let manifest = String::from_utf8_lossy(&manifest)
            .replace('\r', "")
            .replace("\n ", "");
        let value = |name| manifest.lines().find_map(|line| line.strip_prefix(name));

        let class = value("Start-Class:")
            .or(value("Main-Class:"))?
            .trim()
            .replace('.', "/");
        let package = package_of(&class);
        (!package.is_empty() && !package.starts_with("org/springframework/boot/loader/"))
            .then(|| package.to_owned())
    }

    /// The path by which a finding names the file at `path`. For a class in an archive, that is the archive's path.
    fn place(&self, path: &str) -> String {
        match &self.source {
            Source::Directory(_, prefix) => format!("{prefix}{path}"),
            Source::Archive(_, place) if jar::is_archive(path) => format!("{place}!/{path}"),
            Source::Archive(_, place) => place.clone(),
        }
    }

    fn read(&mut self, path: &str) -> Result<Vec<u8>, SearchError> {
        let limit = self.budget.get().min(jar::BYTES_MAX);
        let mut bytes = Vec::new();
        match &mut self.source {
            Source::Directory(dir, _) => open_regular(&dir.join(path))?
                .take(limit + 1)
                .read_to_end(&mut bytes)?,
            Source::Archive(zip, _) => {
                zip.by_name(path)?.take(limit + 1).read_to_end(&mut bytes)?
            }
        };

        let length = bytes.len() as u64;
        self.budget.set(self.budget.get().saturating_sub(length));
        if length > limit {
            Err(SearchError::Size)
        } else {
            Ok(bytes)
        }
    }

    fn open(&mut self, path: &str) -> Result<Tree<'a>, SearchError> {
        let input: Box<dyn Input> = match &self.source {
            Source::Directory(dir, _) => Box::new(BufReader::new(open_regular(&dir.join(path))?)),
            Source::Archive(..) => Box::new(Cursor::new(self.read(path)?)),
        };

        let zip = ZipArchive::new(input)?;
        let names = zip.file_names_raw();
        Ok(Tree {
            paths: names
                .map(|name| String::from_utf8_lossy(name).into_owned())
                .collect(),
            source: Source::Archive(zip, self.place(path)),
            budget: self.budget,
        })
    }
}

/// Opens a file unless it is a FIFO, which would block forever, or a link, which can leave the project.
fn open_regular(path: &Path) -> io::Result<File> {
    if !path.symlink_metadata()?.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    File::open(path)
}

/// The longest package that contains all `packages`. A top-level domain such as `com/` identifies nobody.
fn common_package<'p>(mut packages: impl Iterator<Item = &'p str>) -> Option<String> {
    let mut common = packages.next()?;
    for package in packages {
        while !package.starts_with(common) {
            common = package_of(common.trim_end_matches('/'));
        }
    }
    (common.matches('/').count() > 1).then(|| common.to_owned())
}
