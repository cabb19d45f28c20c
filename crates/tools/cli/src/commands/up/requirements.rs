//! The Debian packages that the example needs, and the command that installs the missing ones.

use std::process::{Command, Stdio};

use dujiang_postgres::Installation;
use dujiang_postgres::backup::pgbackrest_program;
use dujiang_service::programs;
use dujiang_types::Failure;

/// The interpreter of the mobile bank and of the demonstration.
const PYTHON: &str = "/usr/bin/python3";

/// What shows that a package is installed.
#[derive(Debug, Clone, Copy)]
enum Probe {
    Postgres,
    PgBackRest,
    /// One of these programs is beside `dujiang` or in `PATH`.
    Program(&'static [&'static str]),
    PythonModule(&'static str),
}

#[derive(Debug, Clone, Copy)]
struct Package {
    name: &'static str,
    probe: Probe,
    /// The system service that Debian starts when it installs the package. Dujiang runs its own instances.
    service: Option<&'static str>,
}

impl Package {
    const fn new(name: &'static str, probe: Probe) -> Self {
        Self {
            name,
            probe,
            service: None,
        }
    }

    const fn with_service(self, service: &'static str) -> Self {
        Self {
            service: Some(service),
            ..self
        }
    }

    fn is_installed(&self) -> bool {
        match self.probe {
            Probe::Postgres => Installation::find().is_ok(),
            Probe::PgBackRest => programs::find(&pgbackrest_program()).is_some(),
            Probe::Program(names) => names.iter().any(|name| programs::find(name).is_some()),
            Probe::PythonModule(module) => has_python_module(module),
        }
    }
}

const ETCD: Package = Package::new("etcd-server", Probe::Program(&["etcd"])).with_service("etcd");
const PACKAGES: [Package; 13] = [
    Package::new("postgresql", Probe::Postgres).with_service("postgresql"),
    Package::new("pgbackrest", Probe::PgBackRest),
    Package::new("prometheus", Probe::Program(&["prometheus"])).with_service("prometheus"),
    Package::new(
        "prometheus-alertmanager",
        Probe::Program(&["prometheus-alertmanager"]),
    )
    .with_service("prometheus-alertmanager"),
    Package::new(
        "redis-server",
        Probe::Program(&["redis-server", "valkey-server"]),
    )
    .with_service("redis-server"),
    Package::new("bubblewrap", Probe::Program(&["bwrap"])),
    Package::new("git", Probe::Program(&["git"])),
    Package::new("python3-authlib", Probe::PythonModule("authlib")),
    Package::new("python3-flask", Probe::PythonModule("flask")),
    Package::new("python3-psycopg", Probe::PythonModule("psycopg")),
    Package::new("python3-redis", Probe::PythonModule("redis")),
    Package::new("python3-requests", Probe::PythonModule("requests")),
    Package::new("python3-waitress", Probe::PythonModule("waitress")),
];

/// Fails with the names of all missing packages, so that one installation is enough.
pub(super) fn check(needs_etcd: bool) -> Result<(), Failure> {
    let needed = PACKAGES.into_iter().chain(needs_etcd.then_some(ETCD));
    let missing: Vec<Package> = needed.filter(|package| !package.is_installed()).collect();
    if missing.is_empty() {
        return Ok(());
    }

    let names: Vec<&str> = missing.iter().map(|package| package.name).collect();
    Err(Failure::failed(format!(
        "the example needs these packages: {}",
        names.join(", ")
    ))
    .hint(format!("as root, run: {}", install_command(&missing))))
}

fn install_command(packages: &[Package]) -> String {
    let names: Vec<&str> = packages.iter().map(|package| package.name).collect();
    let install = format!(
        "apt-get install --no-install-recommends {}",
        names.join(" ")
    );

    let services: Vec<&str> = packages
        .iter()
        .filter_map(|package| package.service)
        .collect();
    if services.is_empty() {
        install
    } else {
        format!("systemctl mask {}; {install}", services.join(" "))
    }
}

/// Looks the module up without importing it, because the imports would take a second.
fn has_python_module(module: &str) -> bool {
    const SCRIPT: &str =
        "import importlib.util, sys; sys.exit(not importlib.util.find_spec(sys.argv[1]))";
    Command::new(PYTHON)
        .args(["-c", SCRIPT, module])
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installation_starts_no_service() {
        assert_eq!(
            install_command(&PACKAGES[..2]),
            "systemctl mask postgresql; apt-get install --no-install-recommends postgresql pgbackrest"
        );
        assert_eq!(
            install_command(&PACKAGES[1..2]),
            "apt-get install --no-install-recommends pgbackrest"
        );
    }

    #[test]
    fn tells_present_from_missing() {
        assert!(has_python_module("json") && !has_python_module("no_such_module"));
    }

    #[test]
    fn both_installations_bring_every_package() {
        let control = include_str!("../../../../../../deploy/debian/control");
        let script = include_str!("../../../../../../scripts/install-deps");
        for Package { name, .. } in PACKAGES.into_iter().chain([ETCD]) {
            assert!(
                control.split([' ', ',', '\n']).any(|word| word == name),
                "{name}"
            );
            assert!(script.contains(&format!("need {name} ")), "{name}");
        }
    }
}
