//! Starts a runner process once for each pipeline run, and reads the run's progress, log and package. The synchronous
//! methods block the thread. The runner's own code is in the crate `dujiang-runner`, which the agent does not link.

mod sandbox;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use dujiang_release::build::{BuildLog, BuildProgress, BuildRequest, Repository};
use dujiang_release::job::{
    DEPENDENCIES_FILE, Job, LOG_FILE, PACKAGE_FILE, PROGRESS_FILE, SOURCE_FILE, Task, WORK_DIR,
};
use dujiang_service::sandbox::Sandbox;
use dujiang_service::shares::{Capacity, Shares, Slot};
use dujiang_service::trash::Trash;
use dujiang_service::{files, lock};
use dujiang_types::{AppId, OperationId, Scope, ScopeLevel};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// The first Unix user ID for pipelines, above the IDs of applications.
const UID_BASE: u32 = 600_000;
const UID_COUNT: u32 = 100_000;
/// How many pipeline runs a host executes at the same time, and how those places are shared among tenants.
const CAPACITY: Capacity = Capacity {
    per_tenant: 1,
    shared: 2,
    reserved: 2,
};
/// The number of each pipeline's newest runs whose logs a host keeps. The files of older runs are deleted.
const RETAINED: usize = 30;
/// The directory of the workspaces that several pipelines share, beside the directories of the pipelines.
const SHARED_DIR: &str = ".workspaces";
/// How long a shared workspace is kept after its last run.
const SHARED_RETENTION: Duration = Duration::from_secs(14 * 24 * 3600);
/// The most shared workspaces that a host keeps for one tenant.
const SHARED_PER_TENANT: usize = 16;
const LOG_PART_BYTES: u64 = 256 << 10;

/// A run in progress, which has its pipeline's directory and its workspace to itself.
#[derive(Debug)]
struct ActiveRun {
    pipeline: AppId,
    workspace: PathBuf,
    process_group: u32,
}

/// Starts and tracks the pipeline runs of one host, each in a sandboxed runner process. A run's log, progress and
/// package are kept in `DIR/PIPELINE/runs/RUN`.
#[derive(Debug)]
pub(crate) struct Builds {
    dir: PathBuf,
    /// The platform's data directory, which the sandbox hides from pipeline runs.
    data: PathBuf,
    /// The path of the `dujiang` executable, which is started as the runner process of each pipeline run.
    program: PathBuf,
    env: BTreeMap<String, String>,
    running: Arc<Mutex<BTreeMap<OperationId, ActiveRun>>>,
    slots: Shares,
    is_production: AtomicBool,
}

impl Builds {
    /// Creates the manager of the runs in `dir`, and removes leftover scratch files. `env` holds the variables that
    /// mark a runner as a process of the platform.
    pub(crate) fn new(
        dir: PathBuf,
        data: PathBuf,
        program: PathBuf,
        env: BTreeMap<String, String>,
    ) -> Self {
        // Runs end with their agent. A directory that cannot be removed harms no later run.
        let _ = files::remove_dir(&dir.join(sandbox::SCRATCH_DIR));

        Self {
            dir,
            data,
            program,
            env,
            running: Arc::default(),
            slots: Shares::new(CAPACITY),
            is_production: AtomicBool::new(false),
        }
    }

    /// Records whether the platform is in production, where a run must have a file system of its own.
    pub(crate) fn set_production(&self, is_production: bool) {
        self.is_production.store(is_production, Ordering::Relaxed);
    }

    fn run_dir(&self, pipeline: &AppId, run: &OperationId) -> PathBuf {
        self.dir
            .join(pipeline.as_str())
            .join("runs")
            .join(run.as_str())
    }

    /// Ties the directory `dir` to `owner`, an ID such as the pipeline's UID, in a marker file. If the directory had
    /// another owner, such as an earlier pipeline with the same name, its content is discarded first, so that no files
    /// pass between owners.
    fn claim_dir(&self, dir: &Path, owner: &str) -> io::Result<()> {
        // A poll and a run can start together.
        static CLAIMING: Mutex<()> = Mutex::new(());
        let _claiming = lock(&CLAIMING);

        let marker = dir.with_extension("owner");
        let previous = files::if_exists(fs::read_to_string(&marker))?;
        if previous.as_deref() == Some(owner) {
            return Ok(());
        }

        Trash::within(&self.dir).discard(dir)?;
        fs::create_dir_all(files::parent(dir))?;
        fs::write(marker, owner)
    }

    /// Marks a shared workspace as used now, and discards the shared workspaces whose retention has ended, and
    /// the least recently used workspaces of a tenant that has too many. A workspace is named `DIGEST.TENANT`.
    fn renew_shared(&self, workspace: &Path) -> io::Result<()> {
        fs::create_dir_all(workspace)?;
        File::open(workspace)?.set_modified(std::time::SystemTime::now())?;

        let mut of_tenant = Vec::new();
        for entry in fs::read_dir(self.dir.join(SHARED_DIR))? {
            let entry = entry?;
            let idle = entry.metadata()?.modified()?.elapsed().unwrap_or_default();
            if idle > SHARED_RETENTION {
                Trash::within(&self.dir).discard(&entry.path())?;
            } else if entry.path().extension() == workspace.extension() {
                of_tenant.push((idle, entry.path()));
            }
        }

        of_tenant.sort();
        for (_, surplus) in of_tenant.iter().skip(SHARED_PER_TENANT) {
            Trash::within(&self.dir).discard(surplus)?;
        }

        Ok(())
    }

    fn prepare(
        &self,
        pipeline: &AppId,
        workspace: &Path,
        task: Task,
    ) -> io::Result<(Command, Job, Sandbox)> {
        let dir = self.dir.join(pipeline.as_str());
        fs::create_dir_all(&dir)?;

        let hash = workspace
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .bytes()
            .fold(0, |hash, byte| (hash * 131 + u32::from(byte)) % UID_COUNT);
        let job = Job {
            uid: UID_BASE + hash,
            dir,
            workspace: workspace.to_owned(),
            task,
        };
        let refuses_scan = self.is_production.load(Ordering::Relaxed);
        let sandbox = sandbox::create(&job, &self.program, &self.data, refuses_scan)?;

        let mut command = sandbox.privileged_command(&self.program);
        command
            .args(["runner", "--data"])
            .arg(&self.data)
            .envs(&self.env);
        command
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());

        Ok((command, job, sandbox))
    }

    /// The path to which a run's uploaded source is downloaded before [`Self::start`]. A restart of the agent removes
    /// the file.
    pub(crate) fn source_path(&self, run: &OperationId) -> PathBuf {
        self.dir.join(sandbox::SCRATCH_DIR).join(run.as_str())
    }

    /// Asks the Git server, from a sandboxed runner process, for the ID of the commit at the head of a pipeline's
    /// branch. Blocks until the runner has exited.
    pub(crate) fn resolve(&self, pipeline: &AppId, repository: Repository) -> io::Result<String> {
        let dir = self.dir.join(pipeline.as_str());
        self.claim_dir(&dir, &repository.pipeline_uid)?;
        let (command, job, _sandbox) = self.prepare(pipeline, &dir, Task::Resolve(repository))?;
        finish(spawn(command, &job)?)
    }

    /// Waits until a run of a pipeline in `scope` may start. Keep the slot until the run has ended.
    ///
    /// Returns `None` at once for a run that was started before the agent restarted, because only its outcome is left to report.
    pub(crate) async fn wait_for_slot(
        &self,
        pipeline: &AppId,
        run: &OperationId,
        scope: &Scope,
    ) -> Option<Slot> {
        if self.run_dir(pipeline, run).exists() {
            return None;
        }

        Some(self.slots.acquire(scope).await)
    }

    /// Starts a pipeline run in a sandboxed runner process. Returns true if the run has been started, now or earlier,
    /// and false if it must wait because another run uses the pipeline or its workspace. Starting a run deletes the
    /// packages of the pipeline's earlier runs.
    ///
    /// `source` is the upload to build, which is moved into the run's directory.
    pub(crate) fn start(
        &self,
        pipeline: &AppId,
        run: &OperationId,
        request: BuildRequest,
        source: Option<&Path>,
    ) -> io::Result<bool> {
        let dir = self.run_dir(pipeline, run);
        let pipeline_dir = self.dir.join(pipeline.as_str());
        let tenant = request.scope.truncate(ScopeLevel::Tenant);
        let workspace = match &request.workspace {
            Some(shared) => self
                .dir
                .join(SHARED_DIR)
                .join(shared)
                .with_extension(tenant.name()),
            None => pipeline_dir.clone(),
        };

        let mut running = lock(&self.running);
        let conflicts =
            |other: &ActiveRun| other.pipeline == *pipeline || other.workspace == workspace;
        if dir.exists() || running.values().any(conflicts) {
            return Ok(dir.exists());
        }

        self.claim_dir(&pipeline_dir, &request.pipeline_uid)?;
        if request.workspace.is_some() {
            self.renew_shared(&workspace)?;
        } else if let Some(owner) = &request.cache_owner {
            self.claim_dir(&pipeline_dir.join(WORK_DIR), owner)?;
        }

        let (command, job, sandbox) = self.prepare(
            pipeline,
            &workspace,
            Task::Build(dir.clone(), Box::new(request)),
        )?;
        files::create_private_dir(&dir)?;
        files::sync_dir(files::parent(&dir))?;
        prune(files::parent(&dir))?;
        if let Some(source) = source {
            fs::rename(source, dir.join(SOURCE_FILE))?;
        }

        let (started, pid) = mpsc::channel();
        let registry = self.running.clone();
        let id = run.clone();

        // The runner dies with the thread that has spawned it.
        thread::Builder::new()
            .name("build".to_owned())
            .spawn(move || {
                let child = spawn(command, &job);
                let _ = started.send(child.as_ref().map(Child::id).ok());
                if let Err(error) = child.and_then(finish) {
                    let _ = fs::write(dir.join("error"), error.to_string());
                }
                if let Some(eviction) = sandbox.eviction() {
                    let _ = files::remove_dir(&job.workspace.join(WORK_DIR));
                    let _ = fs::write(dir.join("error"), eviction.to_string());
                }

                drop(sandbox);
                lock(&registry).remove(&id);
            })?;
        if let Ok(Some(process_group)) = pid.recv() {
            let active = ActiveRun {
                pipeline: pipeline.clone(),
                workspace,
                process_group,
            };
            running.insert(run.clone(), active);
        }

        Ok(true)
    }

    /// Reads the progress of a run. A run that has ended without a package is reported as failed.
    pub(crate) fn progress(
        &self,
        pipeline: &AppId,
        run: &OperationId,
    ) -> io::Result<BuildProgress> {
        let dir = self.run_dir(pipeline, run);
        let is_running = lock(&self.running).contains_key(run);
        let lines =
            files::if_exists(fs::read_to_string(dir.join(PROGRESS_FILE)))?.unwrap_or_default();
        let mut progress: BuildProgress = lines
            .lines()
            .rev()
            .find_map(|line| serde_json::from_str(line).ok())
            .unwrap_or_default();

        if !is_running && !progress.is_packaged {
            let cause = fs::read_to_string(dir.join("error"))
                .unwrap_or_else(|_| "its host or agent has restarted".to_owned());
            progress
                .error
                .get_or_insert(format!("the run was interrupted: {cause}; start another"));
        }

        Ok(progress)
    }

    /// Reads up to 256 KiB of complete lines from a run's log, starting at the byte `offset`. The result includes the
    /// offset for the next call. The text is empty if there is nothing new.
    pub(crate) fn log(
        &self,
        pipeline: &AppId,
        run: &OperationId,
        offset: u64,
    ) -> io::Result<BuildLog> {
        let mut bytes = Vec::new();
        if let Some(mut file) =
            files::if_exists(File::open(self.run_dir(pipeline, run).join(LOG_FILE)))?
        {
            file.seek(SeekFrom::Start(offset))?;
            file.take(LOG_PART_BYTES).read_to_end(&mut bytes)?;
        }

        bytes.truncate(
            bytes
                .iter()
                .rposition(|byte| *byte == b'\n')
                .map_or(0, |last| last + 1),
        );
        Ok(BuildLog {
            next: offset.saturating_add(bytes.len() as u64),
            text: String::from_utf8_lossy(&bytes).into_owned(),
        })
    }

    /// The path of a run's package, which exists until the pipeline's next run on this host.
    pub(crate) fn package(&self, pipeline: &AppId, run: &OperationId) -> PathBuf {
        self.run_dir(pipeline, run).join(PACKAGE_FILE)
    }

    /// Kills a run if it is in progress.
    pub(crate) fn cancel(&self, run: &OperationId) {
        if let Some(active) = lock(&self.running).get(run) {
            // It fails only if the run has just ended.
            let _ = killpg(
                Pid::from_raw(active.process_group.cast_signed()),
                Signal::SIGKILL,
            );
        }
    }
}

fn spawn(mut command: Command, job: &Job) -> io::Result<Child> {
    let mut child = command.spawn()?;
    // A runner that cannot read its job has failed, which `finish` reports.
    let _ = child
        .stdin
        .take()
        .map(|stdin| serde_json::to_writer(io::BufWriter::new(stdin), job));
    Ok(child)
}

/// Waits for a runner process to exit, and returns its trimmed standard output. If the runner fails, the error holds
/// its standard error or its exit status.
fn finish(child: Child) -> io::Result<String> {
    let output = child.wait_with_output()?;
    let [stdout, stderr] = [output.stdout, output.stderr]
        .map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned());
    match stderr.trim_start_matches("error: ") {
        _ if output.status.success() => Ok(stdout),
        "" => Err(io::Error::other(format!(
            "the runner ended with {}",
            output.status
        ))),
        cause => Err(io::Error::other(cause)),
    }
}

/// Deletes the packages of all runs in the directory, and all but the newest `RETAINED` runs. Run names sort by time.
fn prune(runs: &Path) -> io::Result<()> {
    let mut all: Vec<PathBuf> = fs::read_dir(runs)?
        .flatten()
        .map(|entry| entry.path())
        .collect();
    all.sort();
    all.iter()
        .flat_map(|run| [run.join(PACKAGE_FILE), run.join(DEPENDENCIES_FILE)])
        .try_for_each(|layer| files::remove_file(&layer))?;

    all.iter()
        .rev()
        .skip(RETAINED)
        .try_for_each(|run| files::remove_dir(run))
}
