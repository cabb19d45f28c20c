//! Checks what the operating system provides: time synchronization, isolation, and the programs that the agent runs.

use std::io;
use std::path::Path;

use dujiang_api::postgres::parameters::major_version;
use dujiang_api::status::diagnosis::{CLOCK_REMEDY, Check, Finding};
use dujiang_postgres::backup::pgbackrest_program;
use dujiang_postgres::{Installation, PostgresError};
use dujiang_service::sandbox::Support;
use dujiang_types::validation::join;
use tokio::process::Command;

pub(super) const CLOCK: Check = Check("clock-sync");
pub(super) const ISOLATION: Check = Check("isolation");
pub(super) const POSTGRESQL: Check = Check("postgresql");
const PGBACKREST: Check = Check("pgbackrest");
const KERNEL: Check = Check("kernel");
const PROGRAMS: Check = Check("programs");

/// The programs that a control host or a witness needs, as pairs of program name and Debian package.
pub(super) const STORE_PROGRAMS: &[(&str, &str)] = &[("etcd", "etcd-server")];
/// The programs that any host except a witness may need, as pairs of program name and Debian package. PostgreSQL and
/// pgBackRest have their own checks.
pub(super) const WORKLOAD_PROGRAMS: &[(&str, &str)] = &[
    ("git", "git"),
    ("prometheus", "prometheus"),
    ("prometheus-alertmanager", "prometheus-alertmanager"),
];

/// For each major version of PostgreSQL, the first release of pgBackRest that accepts it, from its release notes.
const PGBACKREST_MIN: [(u64, [u32; 2]); 4] =
    [(15, [2, 41]), (16, [2, 46]), (17, [2, 53]), (18, [2, 55])];

/// Checks for `dujiang doctor` that the host's clock is synchronized, and warns if it is not. Runs `timedatectl` to
/// read the kernel's synchronization flag, which any NTP client sets.
pub(super) async fn check_clock() -> Finding {
    match output(
        "timedatectl",
        &["show", "--property=NTPSynchronized", "--value"],
    )
    .await
    {
        Ok(answer) if answer == "yes" => CLOCK.passed("the clock is synchronized"),
        Ok(_) => CLOCK.warning("the clock is not synchronized", CLOCK_REMEDY),
        Err(error) => CLOCK.not_examined(
            format!("cannot run timedatectl: {error}"),
            "run the host under systemd, with the package dbus",
        ),
    }
}

/// Checks the version of the running kernel, and names what an older kernel lacks.
pub(super) fn check_kernel() -> Finding {
    match std::fs::read_to_string("/proc/sys/kernel/osrelease") {
        Ok(release) => assess_kernel(release.trim()),
        Err(error) => KERNEL.not_examined(error, "mount /proc"),
    }
}

/// `release` is the output of `uname -r`, such as `4.19.90-52.22.v2207.ky10.aarch64`.
fn assess_kernel(release: &str) -> Finding {
    const REMEDY: &str = "use Linux 5.10 or later";

    let mut numbers = release.split(|character: char| !character.is_ascii_digit());
    let mut next = || numbers.next().and_then(|number| number.parse::<u32>().ok());
    let Some(version) = next().zip(next()) else {
        return KERNEL.not_examined(format!("{release:?} is not a version"), REMEDY);
    };

    if version < (4, 19) {
        KERNEL.failed(format!("Linux {release} is older than 4.19"), REMEDY)
    } else if version < (5, 4) {
        let detail = format!(
            "Linux {release} lacks version 2 of fscrypt, so `dujiang disk encrypt` fails, and lacks pidfds, so the exit of a process is noticed up to 100 ms late"
        );
        KERNEL.warning(detail, REMEDY)
    } else if version < (5, 10) {
        let detail = format!(
            "Linux {release} lacks non-blocking pidfds, so the exit of a process is noticed up to 100 ms late"
        );
        KERNEL.warning(detail, REMEDY)
    } else {
        KERNEL.passed(format!("Linux {release}"))
    }
}

pub(super) fn check_isolation(is_production: bool) -> Finding {
    let remedy =
        "run as root, with bubblewrap, iproute2, nftables and a writable cgroup file system";

    match &Support::of_host().missing {
        None => ISOLATION.passed("sandboxes have their own user, namespaces and cgroup"),
        Some(missing) if is_production => ISOLATION.failed(missing, remedy),
        Some(missing) => ISOLATION.warning(missing, remedy),
    }
}

/// Checks for `dujiang doctor` that each program exists beside this executable or in `PATH`. `programs` pairs each name
/// with its Debian package, which the remedy names if the program is missing.
pub(super) fn check_programs(programs: &[(&str, &str)]) -> Finding {
    let (missing, packages): (Vec<&str>, Vec<&str>) = programs
        .iter()
        .copied()
        .filter(|(program, _)| dujiang_service::programs::find(program).is_none())
        .unzip();

    if missing.is_empty() {
        PROGRAMS.passed(format!(
            "found {}",
            join(programs.iter().map(|(program, _)| program))
        ))
    } else {
        PROGRAMS.failed(
            format!("cannot find {}", join(missing)),
            &format!("run `apt-get install {}`", packages.join(" ")),
        )
    }
}

/// Checks that the default PostgreSQL and pgBackRest can be run and work together. Returns PostgreSQL's version, and a
/// finding for each program.
pub(super) async fn check_postgres(data: &Path) -> (Option<String>, Vec<Finding>) {
    let (version, major) = match default_version(data).await {
        Ok(found) => found,
        Err(error) => {
            let findings = vec![
                POSTGRESQL.failed(
                    error.chain(),
                    "install the package postgresql, and let its user reach the data directory",
                ),
                PGBACKREST.not_examined(
                    "its support depends on PostgreSQL's version",
                    "repair PostgreSQL first",
                ),
            ];
            return (None, findings);
        }
    };

    let program = pgbackrest_program();
    let pgbackrest = match output(&program, &["version"]).await {
        Ok(banner) => assess_pgbackrest(&banner, major),
        Err(error) => PGBACKREST.failed(
            format!("cannot run {program}: {error}"),
            "run `apt-get install pgbackrest`",
        ),
    };
    let findings = vec![
        POSTGRESQL.passed(format!("the default is {version}")),
        pgbackrest,
    ];

    (Some(version), findings)
}

/// The full version of the default PostgreSQL installation, and its major version.
async fn default_version(data: &Path) -> Result<(String, u64), PostgresError> {
    let installation = Installation::find()?;
    installation.check_reachable(data)?;

    let version = installation.version().await?;
    let major =
        major_version(&version).map_err(|error| PostgresError::Missing(error.to_string()))?;

    Ok((version, major))
}

/// Checks that a pgBackRest release supports the PostgreSQL major version `major`. `banner` is the output of
/// `pgbackrest version`, such as `pgBackRest 2.55.1`.
fn assess_pgbackrest(banner: &str, major: u64) -> Finding {
    let release: Vec<u32> = banner
        .split([' ', '.'])
        .filter_map(|part| part.parse().ok())
        .collect();
    let required = PGBACKREST_MIN
        .iter()
        .find(|(supported, _)| *supported == major);

    match required {
        Some((_, min)) if release.as_slice() >= min.as_slice() => {
            PGBACKREST.passed(format!("{banner} supports PostgreSQL {major}"))
        }
        Some((_, [first, second])) => PGBACKREST.failed(
            format!("{banner} cannot back up PostgreSQL {major}"),
            &format!("install pgBackRest {first}.{second} or later"),
        ),
        None => PGBACKREST.warning(
            format!("it is unknown whether {banner} supports PostgreSQL {major}"),
            "prove it with `dujiang db verify UNIT`",
        ),
    }
}

/// Runs a program, and returns its standard output without surrounding whitespace. If the program fails, the error
/// holds its standard error.
async fn output(program: &str, args: &[&str]) -> io::Result<String> {
    let output = Command::new(program)
        .args(args)
        .kill_on_drop(true)
        .output()
        .await?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();

    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(io::Error::other(text(&output.stderr)))
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::status::diagnosis::Outcome;

    use super::*;

    #[test]
    fn names_what_an_old_kernel_lacks() {
        for (release, expected) in [
            ("3.10.0-1160.el7.x86_64", Outcome::Failed),
            ("4.19.90-52.22.v2207.ky10.aarch64", Outcome::Warning),
            ("5.4.0", Outcome::Warning),
            ("5.10.0-60.18.0.50.oe2203.x86_64", Outcome::Passed),
            ("7.3-rc1", Outcome::Passed),
            ("unknown", Outcome::NotExamined),
        ] {
            assert_eq!(assess_kernel(release).outcome, expected, "{release}");
        }
    }

    #[test]
    fn pgbackrest_must_support_the_major_version() {
        for (banner, major, expected) in [
            ("pgBackRest 2.45", 15, Outcome::Passed),
            ("pgBackRest 2.45", 17, Outcome::Failed),
            ("pgBackRest 2.55.1", 18, Outcome::Passed),
            ("pgBackRest 2.55.1", 99, Outcome::Warning),
            ("garbage", 15, Outcome::Failed),
        ] {
            assert_eq!(
                assess_pgbackrest(banner, major).outcome,
                expected,
                "{banner}"
            );
        }
    }
}
