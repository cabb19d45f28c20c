//! Reads the dependencies that a project declares, without running its build. Only a lock file lists transitive
//! dependencies.

mod ancestors;
mod gradle;
mod maven;
mod npm;
mod overrides;
mod pip;
mod toml;

use std::collections::{BTreeMap, BTreeSet};

pub use npm::read_lock as read_npm_lock;
pub use pip::read_metadata as read_python_metadata;

use self::ancestors::enclosing;
use crate::inventory::{Component, Ecosystem, Inventory, ReadError};

const PYTHON_UNLOCKED: &str =
    "only a lock file has all dependencies; commit poetry.lock or uv.lock";

/// A kind of file that declares a project's dependencies, such as a Maven POM, an npm package file or a Cargo lock
/// file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "`Manifest::of` has the file names")]
pub enum Manifest {
    Pom,
    GradleScript,
    GradleCatalog,
    GradleLock,
    GradleProperties,
    NpmPackage,
    NpmLock,
    Requirements,
    PythonProject,
    PythonLock,
    CargoPackage,
    CargoLock,
    Unsupported,
}

impl Manifest {
    /// Recognizes a manifest by its path, whose separator is `/`. Returns `None` for any other file.
    pub fn of(path: &str) -> Option<Self> {
        let mut parts = path.rsplit('/');
        let name = parts.next()?;
        let is_in_requirements = parts.next() == Some("requirements");

        Some(match name {
            "pom.xml" => Self::Pom,
            "build.gradle" | "build.gradle.kts" => Self::GradleScript,
            "libs.versions.toml" => Self::GradleCatalog,
            "gradle.lockfile" => Self::GradleLock,
            "gradle.properties" => Self::GradleProperties,
            "package.json" => Self::NpmPackage,
            "package-lock.json" | "npm-shrinkwrap.json" => Self::NpmLock,
            "pyproject.toml" | "setup.py" | "Pipfile" => Self::PythonProject,
            "poetry.lock" | "uv.lock" => Self::PythonLock,
            "Cargo.toml" => Self::CargoPackage,
            "Cargo.lock" => Self::CargoLock,
            "go.mod" | "Gemfile" | "composer.json" | "build.sbt" => Self::Unsupported,
            _ if name.strip_suffix(".txt")?.starts_with("requirements") || is_in_requirements => {
                Self::Requirements
            }
            _ => return None,
        })
    }

    /// The package registry of the dependencies that this kind of manifest declares, or `None` if the package manager
    /// is unsupported.
    pub fn ecosystem(self) -> Option<Ecosystem> {
        match self {
            Self::Pom
            | Self::GradleScript
            | Self::GradleCatalog
            | Self::GradleLock
            | Self::GradleProperties => Some(Ecosystem::Maven),
            Self::NpmPackage | Self::NpmLock => Some(Ecosystem::Npm),
            Self::Requirements | Self::PythonProject | Self::PythonLock => Some(Ecosystem::Pypi),
            Self::CargoPackage | Self::CargoLock => Some(Ecosystem::Cargo),
            Self::Unsupported => None,
        }
    }
}

/// Reads the dependencies of the manifest at `path`. `files` holds the texts of the project's files by path.
///
/// If the manifest has a lock file, only the dependencies that the lock file lacks are returned. Returns `None` if the
/// lock file lacks nothing, or if `path` is not a manifest.
pub fn read(files: &BTreeMap<String, String>, path: &str) -> Option<Result<Inventory, ReadError>> {
    let manifest = Manifest::of(path)?;
    let text = files.get(path)?.as_str();
    let unread = |gap: &str| Ok(Inventory::incomplete(Vec::new(), gap));

    let declared = match manifest {
        Manifest::Pom => maven::read(files, path),
        Manifest::GradleScript => Ok(gradle::read_script(
            text,
            &enclosing(files, path, "gradle.properties"),
        )),
        Manifest::GradleProperties => return None,
        Manifest::GradleCatalog => toml::read_gradle_catalog(text).map(|mut catalog| {
            // A catalog only offers versions. Each build script that uses the catalog has its own gap until it is locked.
            if files
                .keys()
                .any(|path| Manifest::of(path) == Some(Manifest::GradleLock))
            {
                catalog.gaps.clear();
                catalog
                    .components
                    .retain(|library| library.version.is_some());
            }
            catalog
        }),
        Manifest::GradleLock => gradle::read_lock(text),
        Manifest::NpmPackage => npm::read_package(text),
        Manifest::NpmLock => npm::read_lock(text),
        Manifest::Requirements => Ok(pip::read_requirements(text)),
        Manifest::PythonProject if path.ends_with("setup.py") => unread(PYTHON_UNLOCKED),
        Manifest::PythonProject => toml::read_python_project(text)
            .map(|components| Inventory::incomplete(components, PYTHON_UNLOCKED)),
        Manifest::PythonLock => toml::read_lock(Ecosystem::Pypi, text),
        Manifest::CargoPackage => toml::read_cargo_package(text),
        Manifest::CargoLock => toml::read_lock(Ecosystem::Cargo, text),
        Manifest::Unsupported => unread("this package manager is not supported; supply an SBOM"),
    };

    match (declared, locked(files, path, manifest)) {
        (Ok(Inventory { mut components, .. }), Some(lock)) => {
            components.retain(|wanted| !lock.iter().any(|entry| satisfies(entry, wanted)));
            let gap = format!(
                "the lock file does not match the dependency {}; update it",
                components.first()?.name
            );
            Some(Ok(Inventory::incomplete(components, &gap)))
        }
        (declared, _) => Some(declared),
    }
}

/// Reduces what the manifest at `path` has `declared` to the libraries that `sbom` does not list, such as a version that
/// the manifest pins but never uses. An SBOM that contradicts the manifest is outdated, and changes nothing but the gap.
pub fn subtract_sbom(path: &str, declared: &mut Inventory, sbom: &Inventory) {
    let manifest = Manifest::of(path);
    let ecosystem = manifest.and_then(Manifest::ecosystem);
    let name_of = |library: &Component| match ecosystem {
        Some(ecosystem) => ecosystem.normalize(&library.name),
        None => library.name.clone(),
    };

    let mut listed = BTreeMap::<String, BTreeSet<&str>>::new();
    for library in &sbom.components {
        if library.ecosystem == ecosystem {
            let versions = listed.entry(name_of(library)).or_default();
            versions.extend(library.version.as_deref());
        }
    }
    let is_complete = declared.gaps.is_empty()
        && declared
            .components
            .iter()
            .all(|library| library.version.is_some());
    if listed.is_empty() || is_complete {
        return;
    }

    let is_listed = |library: &Component| {
        let version = library.version.as_deref();
        listed
            .get(&name_of(library))
            .is_some_and(|versions| version.is_none_or(|version| versions.contains(version)))
    };
    // Maven's profiles can declare several versions of one library, and Gradle may choose a newer version.
    let found = declared
        .components
        .iter()
        .filter(|library| is_listed(library));
    let matched: BTreeSet<String> = found.map(name_of).collect();
    let is_gradle = ecosystem == Some(Ecosystem::Maven) && manifest != Some(Manifest::Pom);
    let outdated = declared.components.iter().find(|library| {
        let name = name_of(library);
        let must_match = library.version.is_none() || (!is_gradle && listed.contains_key(&name));
        must_match && !matched.contains(&name)
    });

    if let Some(library) = outdated {
        let gap = format!(
            "the SBOM does not match the dependency {}; write it again",
            library.name
        );
        declared.gaps = [gap].into();
    } else {
        declared.gaps.clear();
        declared.components.retain(|library| !is_listed(library));
    }
}

/// The dependencies in the lock file of the manifest at `path`; `None` if the manifest has no readable lock file.
fn locked(
    files: &BTreeMap<String, String>,
    path: &str,
    manifest: Manifest,
) -> Option<Vec<Component>> {
    let names: &[&str] = match manifest {
        Manifest::GradleScript => &["gradle.lockfile"],
        Manifest::NpmPackage => &["npm-shrinkwrap.json", "package-lock.json"],
        Manifest::PythonProject if path.ends_with("pyproject.toml") => &["poetry.lock", "uv.lock"],
        Manifest::CargoPackage => {
            return toml::locked_crates(files.get(path)?, &enclosing(files, path, "Cargo.lock"));
        }
        _ => return None,
    };

    let dir = path.trim_end_matches(|character| character != '/');
    let lock = names
        .iter()
        .find_map(|name| read(files, &format!("{dir}{name}")))?;
    Some(lock.ok()?.components)
}

fn satisfies(entry: &Component, wanted: &Component) -> bool {
    let name = |component: &Component| Some(component.ecosystem?.normalize(&component.name));

    // Gradle uses the locked version, whichever the script names. `npm install` does the opposite.
    let may_differ = wanted.version.is_none() || wanted.ecosystem == Some(Ecosystem::Maven);
    entry.name.len() == wanted.name.len()
        && name(entry) == name(wanted)
        && (may_differ || entry.version == wanted.version)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "<project><artifactId>root</artifactId><properties><v>1</v></properties><dependencyManagement><dependencies>
        <dependency><groupId>g</groupId><artifactId>a</artifactId><version>${v}.0</version></dependency>
        </dependencies></dependencyManagement></project>";
    const MODULE: &str = "<project><parent><artifactId>root</artifactId></parent><properties><v>2</v><loop>${loop}</loop></properties>
        <dependencies><dependency><groupId>g</groupId><artifactId>a</artifactId></dependency>
        <dependency><groupId>g</groupId><artifactId>b</artifactId><version>${loop}</version></dependency>
        <dependency><groupId>g</groupId><artifactId>c</artifactId><scope>test</scope></dependency></dependencies></project>";

    #[test]
    fn reads_each_format_and_admits_its_gaps() {
        for (path, text, expected, is_complete) in [
            ("web/pom.xml", MODULE, "a@2.0 b@?", false),
            (
                "build.gradle",
                "def v = '2'\napi \"g:a:$v\"\napi group: 'g', name: 'b', version: '1.+'\n// api 'g:c:1'\n/*\napi 'g:d:1'\n*/",
                "a@2 b@?",
                false,
            ),
            (
                "libs.versions.toml",
                "[versions]\nv = \"2\"\n[libraries]\nx = { module = \"g:a\", version.ref = \"v\" }",
                "a@2",
                false,
            ),
            (
                "gradle.lockfile",
                "# generated\ng:a:1=runtimeClasspath\ng:b:1=testRuntimeClasspath\nempty=",
                "a@1",
                true,
            ),
            (
                "package.json",
                r#"{"dependencies": {"a": "1.0.0", "b": "^1.0.0", "c": "1"}}"#,
                "a@1.0.0 b@? c@?",
                false,
            ),
            (
                "package-lock.json",
                r#"{"packages": {"": {}, "node_modules/x": {"name": "a", "version": "1.0.0"}}}"#,
                "a@1.0.0",
                true,
            ),
            (
                "package-lock.json",
                r#"{"lockfileVersion": 1, "dependencies": {"a": {"dependencies": {"b": {"version": "1"}}}}}"#,
                "a@? b@1",
                true,
            ),
            (
                "requirements.txt",
                "-r base.txt\na[x] == 1.0 ; python_version < '4' \\\n --hash=sha256:0\nb>=2 # c==1",
                "a@1.0 b@?",
                false,
            ),
            (
                "Cargo.lock",
                "[[package]]\nname = \"own\"\n[[package]]\nname = \"a\"\nversion = \"1.0.0\"\nsource = \"registry+\"",
                "a@1.0.0",
                true,
            ),
            ("Cargo.toml", "[package]\nname = \"a\"", "", false),
        ] {
            let files = [("pom.xml", PARENT), (path, text)]
                .map(|(path, text)| (path.to_owned(), text.to_owned()));
            let inventory = read(&files.into(), path).unwrap().unwrap();
            let found: Vec<String> = inventory
                .components
                .iter()
                .map(|component| {
                    format!(
                        "{}@{}",
                        component.name,
                        component.version.as_deref().unwrap_or("?")
                    )
                })
                .collect();

            assert_eq!(found.join(" "), expected, "{path}");
            assert_eq!(inventory.gaps.is_empty(), is_complete, "{path}");
        }
    }

    /// The components of one of the files, each as `NAME@VERSION:LINE`.
    fn listed(files: &[(&str, &str)], path: &str) -> String {
        let files = files
            .iter()
            .map(|(path, text)| ((*path).to_owned(), (*text).to_owned()));
        let inventory = read(&files.collect(), path).unwrap().unwrap();
        let describe = |component: &Component| {
            let version = component.version.as_deref().unwrap_or("?");
            format!("{}@{version}:{}", component.name, component.line.unwrap())
        };

        inventory
            .components
            .iter()
            .map(describe)
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn reads_every_spelling_of_toml() {
        for (path, text, expected) in [
            (
                "uv.lock",
                "[[package]]\nname = \"a\"\nversion = \"1\"\n[[ package ]]\nname = \"b\"\nversion = \"2\"",
                "a@1:1 b@2:4",
            ),
            (
                "poetry.lock",
                "[[\"package\"]] # c\n'name' = 'a' # c\nversion = \"\\u0031\"",
                "a@1:1",
            ),
            (
                "uv.lock",
                "# [[package]]\npackage = [\n{name = 'a', version = '1'}]",
                "a@1:3",
            ),
            (
                "Cargo.lock",
                "[[package]]\nname = 'a'\nnote = \"\"\"\n[x]\n\"\"\"\nversion = '1'\nsource = 'git'",
                "a@1:1",
            ),
            (
                "Cargo.toml",
                "dependencies.a = '1'\n[ target.'cfg(unix)'.dependencies.x ]\npackage='b'\n[dev-dependencies]\nc = '1'",
                "a@?:1 b@?:2",
            ),
            (
                "pyproject.toml",
                "[project]\ndependencies = ['a[x]',\n\"b (==2)\"]\noptional-dependencies.x = ['c==3']\n\
                 [tool.poetry.dependencies]\npython = '3'\nd = {version = '4'}\ne = '^5'",
                "a@?:2 b@2:3 c@3:4 d@4:7 e@?:8",
            ),
            ("Pipfile", "[packages]\na = '==1'", "a@1:2"),
            (
                "libs.versions.toml",
                "[libraries]\nx = 'g:a:1'\n[libraries.y]\ngroup = 'g'\nname = 'b'\nversion.ref = 'v'\n[versions]\nv = {strictly = '2'}",
                "a@1:2 b@2:3",
            ),
        ] {
            assert_eq!(listed(&[(path, text)], path), expected, "{text}");
        }
    }

    #[test]
    fn reports_the_versions_that_a_pom_pins() {
        let child = |properties: &str| {
            format!(
                "<project><parent><artifactId>root</artifactId></parent>\n\n<properties>{properties}</properties></project>"
            )
        };
        let overriding = child("<v>2</v>");
        let plain = child("<w>2</w>");
        let in_profile = PARENT
            .replace(
                "<dependencyManagement>",
                "<profiles><profile><dependencyManagement>",
            )
            .replace(
                "</dependencyManagement>",
                "</dependencyManagement></profile></profiles>",
            );
        let files = [
            ("pom.xml", PARENT),
            ("a/pom.xml", overriding.as_str()),
            ("b/pom.xml", plain.as_str()),
            ("c/pom.xml", in_profile.as_str()),
        ];

        assert_eq!(listed(&files, "pom.xml"), "a@1.0:2");
        assert_eq!(listed(&files, "a/pom.xml"), "a@2.0:3");
        assert_eq!(listed(&files, "b/pom.xml"), "");
        assert_eq!(listed(&files, "c/pom.xml"), "a@1.0:2");
    }

    #[test]
    fn resolves_versions_that_properties_select() {
        let boot = |rest: &str| {
            format!(
                "<project><parent><groupId>org.springframework.boot</groupId><artifactId>p</artifactId><version>2.7.1</version></parent>\n{rest}</project>"
            )
        };
        let uses = |group: &str, name: &str, version: &str| {
            format!(
                "<dependencies><dependency><groupId>{group}</groupId><artifactId>{name}</artifactId>{version}</dependency></dependencies>"
            )
        };
        let log4j = "<properties><log4j2.version>2.14.1</log4j2.version><java.version>17</java.version></properties>";
        let sibling = "<project><parent><artifactId>root</artifactId><relativePath>../base</relativePath></parent>\n<properties><v>2</v></properties></project>";
        let profile = "<properties><v>2</v></properties><profiles><profile><properties><v>1</v></properties></profile></profiles>";

        for (path, text, expected) in [
            ("pom.xml", boot(log4j), "log4j-core@2.14.1:2"),
            (
                "pom.xml",
                boot(&(uses("g", "log4j-core", "") + log4j)),
                "log4j-core@2.14.1:2",
            ),
            (
                "pom.xml",
                boot("<properties><fastjson.version>1.2.9</fastjson.version></properties>"),
                "fastjson@1.2.9:2",
            ),
            (
                "pom.xml",
                boot(&uses("org.springframework.boot", "a", "")),
                "a@2.7.1:2",
            ),
            (
                "pom.xml",
                boot(&(uses("g", "a", "<version>${v}</version>") + profile)),
                "a@2:2 a@1:2",
            ),
            ("web/pom.xml", sibling.to_owned(), "a@2.0:2"),
            (
                "build.gradle",
                "\next['log4j2.version'] = '2.14.1'".to_owned(),
                "log4j-core@2.14.1:2",
            ),
            (
                "build.gradle",
                "id 'org.springframework.boot' version '2.7.1'\napi 'org.springframework.boot:a'"
                    .to_owned(),
                "a@2.7.1:2",
            ),
            (
                "app/build.gradle",
                "api \"g:a:$v\"".to_owned(),
                "a@3:1 log4j-core@2.15.0:1",
            ),
        ] {
            let files = [
                ("base/pom.xml", PARENT),
                ("app/gradle.properties", "v = 3\nlog4j2.version=2.15.0"),
                (path, &text),
            ];
            assert_eq!(listed(&files, path), expected, "{text}");
        }
    }

    #[test]
    fn outdated_lock_file_hides_nothing() {
        let packages = "[[package]]\nname = \"old\"\nversion = \"1\"";
        for (path, text, lock_path, lock) in [
            (
                "build.gradle",
                "api 'g:NAME:1'",
                "gradle.lockfile",
                "g:old:2=api",
            ),
            (
                "package.json",
                r#"{"dependencies": {"NAME": "^1"}}"#,
                "package-lock.json",
                r#"{"packages": {"node_modules/old": {}}}"#,
            ),
            (
                "Cargo.toml",
                "[dependencies]\nNAME.workspace = true",
                "Cargo.lock",
                packages,
            ),
            (
                "pyproject.toml",
                "[project]\ndependencies = [\n\"NAME[x]>=1\",\n]\nname = \"own\"",
                "uv.lock",
                packages,
            ),
        ] {
            for (name, expected) in [("old", None), ("new", Some(1))] {
                let files = [
                    (path.to_owned(), text.replace("NAME", name)),
                    (lock_path.to_owned(), lock.to_owned()),
                ];
                let missing =
                    read(&files.into(), path).map(|found| found.unwrap().components.len());
                assert_eq!(missing, expected, "{path}");
            }
        }
    }

    #[test]
    fn rejects_garbage() {
        for path in [
            "pom.xml",
            "gradle.lockfile",
            "package.json",
            "package-lock.json",
            "Cargo.lock",
            "Cargo.toml",
            "uv.lock",
            "pyproject.toml",
            "libs.versions.toml",
        ] {
            let files = [(path.to_owned(), "<project>".to_owned())];
            assert!(read(&files.into(), path).unwrap().is_err(), "{path}");
        }
    }
}
