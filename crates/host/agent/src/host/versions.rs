//! The versions of Dujiang that are installed side by side, and the version that the host has selected.
//!
//! Each version is a directory `versions/VERSION`, which no later package changes. The link `current` in the data
//! directory points to the selected version. The agent starts every process from the agent's own version directory, so
//! only a change of that link changes what runs.

use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs, io};

use dujiang_service::files;
use dujiang_types::tolerant;
use dujiang_types::version::{self, BuildInfo};
use tokio::time::timeout;

pub(crate) const PROGRAM: &str = "dujiang";
const VERSIONS_DIR: &str = "versions";
const CURRENT_LINK: &str = "current";
/// The name of the link to the version that ran before the last switch. The link keeps the package's scripts from
/// removing the version that a rollback needs.
const PREVIOUS_LINK: &str = "previous";
const INSPECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The versions of Dujiang that are installed side by side, with the host's data directory, whose link `current`
/// selects the version to run.
#[derive(Debug)]
pub(crate) struct Versions {
    root: PathBuf,
    data: PathBuf,
}

impl Versions {
    /// The versions that are installed in the same `versions` directory as `program`. Fails if `program` is not part of
    /// an installation, as in a build directory.
    pub(crate) fn beside(program: &Path, data: &Path) -> io::Result<Self> {
        let root = files::parent(files::parent(program));
        if !root.ends_with(VERSIONS_DIR) {
            return Err(io::Error::other(format!(
                "the agent runs {}, which is not in a directory {VERSIONS_DIR}/VERSION; install the package",
                program.display()
            )));
        }

        Ok(Self {
            root: root.to_owned(),
            data: data.to_owned(),
        })
    }

    /// The build information of each installed version of Dujiang that starts on this host and accepts its data
    /// directory, as [`Self::inspect`] checks. Other versions are logged and omitted.
    pub(crate) async fn list(&self) -> io::Result<Vec<BuildInfo>> {
        let mut builds = Vec::new();
        for entry in fs::read_dir(&self.root)? {
            let version = entry?.file_name().to_string_lossy().into_owned();
            match self.inspect(&version).await {
                Ok(build) => builds.push(build),
                Err(error) => tracing::warn!(version, %error, "an installed version is unusable"),
            }
        }

        Ok(builds)
    }

    /// Runs a version's executable, which proves that it starts here and accepts the data directory.
    pub(crate) async fn inspect(&self, version: &str) -> io::Result<BuildInfo> {
        version::parse(version).map_err(io::Error::other)?;
        let program = self.root.join(version).join(PROGRAM);
        let failed =
            |cause: &str| io::Error::other(format!("{}: {}", program.display(), cause.trim()));

        let mut command = tokio::process::Command::new(&program);
        command
            .args(["version", "--check-data", "--output=json", "--data"])
            .arg(&self.data)
            .kill_on_drop(true);
        let output = timeout(INSPECT_TIMEOUT, command.output())
            .await?
            .map_err(|error| failed(&error.to_string()))?;
        if !output.status.success() {
            return Err(failed(&String::from_utf8_lossy(&output.stderr)));
        }

        let build: BuildInfo = tolerant::from_slice(&output.stdout)?;
        if build.version != version {
            return Err(failed(&format!("it is version {}", build.version)));
        }
        Ok(build)
    }

    /// Points the link `current` at `version`, which the caller has inspected, and replaces this process by that
    /// version's agent. Returns only on failure.
    pub(crate) fn switch(&self, own_program: &Path, version: &str) -> io::Result<()> {
        let old = files::parent(own_program);
        let new = self.root.join(version);
        self.link(PREVIOUS_LINK, old)?;
        self.link(CURRENT_LINK, &new)?;

        let error = execute(&new);
        self.link(CURRENT_LINK, old)?;
        Err(error)
    }

    /// Points the symbolic link `name` in the host's data directory at `target`, atomically and durably.
    fn link(&self, name: &str, target: &Path) -> io::Result<()> {
        let link = self.data.join(name);
        let temporary = link.with_extension("new");

        files::remove_file(&temporary)?;
        symlink(target, &temporary)?;
        fs::rename(temporary, link)?;
        files::sync_dir(&self.data)
    }
}

/// Replaces this process by the `dujiang` executable in `dir`, with the same arguments. Returns only the error of a
/// failure.
///
/// The process keeps its ID, so systemd notices nothing, and the new agent adopts the child processes as it would after
/// a crash.
fn execute(dir: &Path) -> io::Error {
    Command::new(dir.join(PROGRAM))
        .args(env::args_os().skip(1))
        .exec()
}

/// Makes this process run the version of Dujiang that the host in `data` has selected, by executing that version if
/// necessary. A host that has not selected a version yet selects the running version.
///
/// Fails if the selected version is no longer installed. An executable outside an installation always continues as
/// itself.
pub fn run_selected_version(data: &Path) -> io::Result<()> {
    let program = env::current_exe()?;
    let own = files::parent(&program);
    let Ok(versions) = Versions::beside(&program, data) else {
        return Ok(());
    };

    let link = data.join(CURRENT_LINK);
    if !link.is_symlink() {
        return versions.link(CURRENT_LINK, own);
    }

    let selected = fs::canonicalize(link.join(PROGRAM))?;
    if selected == program {
        return Ok(());
    }
    Err(execute(files::parent(&selected)))
}
