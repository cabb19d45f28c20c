//! The runner process: drops its privileges, and runs the steps in order.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::lchown;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use dujiang_api::instances::search_path;
use dujiang_artifact::{BuildOutputs, Metadata, extract, pack, read_text, summarize_tests};
use dujiang_release::build::{BuildProgress, BuildRequest, BuildStepStatus};
use dujiang_release::job::{
    Job, LOG_FILE, PACKAGE_FILE, PROGRESS_FILE, SOURCE_FILE, Task, WORK_DIR,
};
use dujiang_release::procfile::PROCFILE;
use dujiang_release::project::{BuildStep, PROJECT_FILE, Project};
use dujiang_release::release::{Provenance, TestSummary};
use dujiang_service::files;
use dujiang_standards::{
    Enforcement, Rulebook, SourceOptions, is_dependency_source, read_project, subjects_of_files,
};
use jiff::Timestamp;
use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::{Gid, Uid, geteuid, setgid, setgroups, setuid};

use crate::error::RunError;
use crate::log::{Log, Mask};
use crate::throwaway::Throwaway;
use crate::{dependencies, git, step};

/// The nice value of a pipeline run's processes, with which builds yield the CPU to databases and applications.
const NICENESS: i32 = 10;
const TASKS_MAX: u64 = 4_096;

/// The entry point of the runner process: reads a job from standard input and runs it. A failed build is recorded in
/// the run's progress file, and is not returned as an error.
pub fn main() -> Result<(), RunError> {
    let job: Job = serde_json::from_reader(io::stdin().lock())
        .map_err(|error| RunError::InvalidJob { error })?;
    let failed = |error: io::Error| RunError::Prepare {
        dir: job.dir.clone(),
        error,
    };
    let (dir, request) = match &job.task {
        Task::Build(dir, request) => (dir, request),
        Task::Resolve(repository) => {
            let work = drop_privileges(&job).map_err(failed)?;
            let commit = git::resolve(|program| command(program, &work, &work), repository)?;
            return writeln!(io::stdout(), "{commit}").map_err(failed);
        }
    };

    let [log, progress_file, package] = [LOG_FILE, PROGRESS_FILE, PACKAGE_FILE]
        .map(|name| File::create(dir.join(name)).map_err(failed));
    let upload = files::if_exists(File::open(dir.join(SOURCE_FILE))).map_err(failed)?;
    files::remove_file(&dir.join(SOURCE_FILE)).map_err(failed)?;

    let repository = request.repository.as_ref();
    let mask = Mask::new(
        request
            .secrets
            .values()
            .chain(repository.and_then(|repository| repository.token.as_ref()))
            .map(|secret| secret.0.as_str()),
    );

    let log = Log::new(log?, mask);
    let progress_file = progress_file?;
    let package = package?;
    let work = drop_privileges(&job).map_err(failed)?;
    let project_dir = work.join("source").join(
        repository
            .and_then(|repository| repository.source.directory.as_deref())
            .unwrap_or_default(),
    );

    let mut run = Run {
        request,
        upload,
        work,
        project_dir,
        log,
        progress_file,
        progress: BuildProgress::default(),
    };

    match run.execute(package) {
        Ok(()) => run.progress.is_packaged = true,
        Err(error) => {
            run.log.line(&format!("error: {error}"));
            run.progress.error = Some(
                run.log
                    .mask
                    .apply(&error.to_string())
                    .chars()
                    .take(800)
                    .collect(),
            );
        }
    }

    run.save()
}

/// Creates the pipeline's work directory and returns its path. If running as root, gives the directory to the
/// pipeline's user and switches to that user. Also lowers the CPU priority.
fn drop_privileges(job: &Job) -> io::Result<PathBuf> {
    let work = job.dir.join(WORK_DIR);
    let uid = job.uid;
    files::create_private_dir(&work)?;

    // A repository on this host belongs to another user.
    fs::write(job.dir.join("gitconfig"), "[safe]\ndirectory = *\n")?;
    if geteuid().is_root() {
        lchown(&work, Some(uid), Some(uid))?;
        setrlimit(Resource::RLIMIT_NPROC, TASKS_MAX, TASKS_MAX).or(Ok::<_, io::Error>(()))?;
        setgroups(&[])
            .and_then(|()| setgid(Gid::from_raw(uid)))
            .and_then(|()| setuid(Uid::from_raw(uid)))?;
    }

    rustix::process::nice(NICENESS)?;
    Ok(work)
}

/// A command in `dir` without any of the platform's environment.
fn command(program: &str, work: &Path, dir: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .current_dir(dir)
        .env("PATH", "/usr/local/bin:/usr/bin:/bin")
        .env("LANG", "C.UTF-8")
        .env("CI", "true");
    command
        .env("HOME", work.join("home"))
        .env("TMPDIR", work.join("tmp"))
        .env("GIT_CONFIG_SYSTEM", work.with_file_name("gitconfig"));

    command
}

struct Run<'a> {
    request: &'a BuildRequest,
    /// The uploaded archive of the project's source, which is built if the request names no Git repository.
    upload: Option<File>,
    /// The pipeline's work directory. Its subdirectory `cache` is kept for the next run.
    work: PathBuf,
    project_dir: PathBuf,
    log: Log,
    progress_file: File,
    progress: BuildProgress,
}

impl Run<'_> {
    fn save(&mut self) -> Result<(), RunError> {
        let line = serde_json::json!(self.progress).to_string() + "\n";
        self.progress_file
            .write_all(line.as_bytes())
            .map_err(|error| RunError::Progress { error })
    }

    fn step<T>(
        &mut self,
        name: &str,
        body: impl FnOnce(&mut Self) -> Result<T, RunError>,
    ) -> Result<T, RunError> {
        let started = Instant::now();
        let index = self.progress.steps.len();
        self.log.line(&format!("== {name}"));
        self.progress.steps.push(BuildStepStatus {
            name: name.to_owned(),
            ..BuildStepStatus::default()
        });
        self.save()?;

        let result = body(self).map_err(|cause| RunError::Step {
            name: name.to_owned(),
            cause: Box::new(cause),
        })?;
        self.progress.steps[index].duration_ms = started.elapsed().as_millis().try_into().ok();
        Ok(result)
    }

    fn execute(&mut self, package: File) -> Result<(), RunError> {
        let (project, mut outputs) = self.step("checkout", Self::check_out)?;
        self.move_cache(&project, true);

        let built = project
            .pipeline
            .steps
            .iter()
            .try_for_each(|step| self.step(&step.name, |run| run.script(step, &project)));
        let packaged = built.and_then(|()| {
            let metadata = self.step("standards", |run| {
                run.check_standards(&project, &mut outputs)
            })?;
            self.step("package", |run| {
                pack(&run.project_dir, &project, &metadata, package).map_err(RunError::Artifact)
            })
        });

        self.move_cache(&project, false);
        packaged
    }

    fn check_out(&mut self) -> Result<(Project, BuildOutputs), RunError> {
        for dir in ["source", "home", "tmp"].map(|name| self.work.join(name)) {
            // Some tools make their directories read-only.
            let _ = Command::new("/usr/bin/chmod")
                .args(["-Rf", "u+rwX"])
                .arg(&dir)
                .output();
            files::remove_dir(&dir)
                .and_then(|()| fs::create_dir(&dir))
                .map_err(|error| RunError::Clean {
                    dir: dir.clone(),
                    error,
                })?;
        }

        let provenance = self.fetch_source()?;
        let text =
            read_text(&self.project_dir.join(PROJECT_FILE)).map_err(|error| RunError::Read {
                name: PROJECT_FILE.to_owned(),
                error,
            })?;
        let procfile = read_text(&self.project_dir.join(PROCFILE)).ok();
        let mut project =
            Project::parse_with(&text, procfile.as_deref()).map_err(|(_, cause)| {
                RunError::InvalidProject {
                    file: PROJECT_FILE,
                    cause,
                }
            })?;
        dependencies::check_pins(&project, &self.project_dir, &|program| {
            command(program, &self.work, &self.work)
        })?;
        dependencies::add_steps(&mut project, &self.project_dir);

        let junit = project
            .pipeline
            .steps
            .iter()
            .filter_map(|step| Some(self.project_dir.join(step.junit.as_ref()?)))
            .collect();

        let sbom = project
            .pipeline
            .sbom
            .as_ref()
            .map(|path| self.project_dir.join(path));
        Ok((
            project,
            BuildOutputs {
                provenance,
                junit,
                sbom,
            },
        ))
    }

    fn fetch_source(&mut self) -> Result<Provenance, RunError> {
        let source = self.work.join("source");
        let commit = &self.request.commit;
        if let Some(repository) = &self.request.repository {
            git::check_out(
                |program| command(program, &self.work, &source),
                repository,
                commit,
                &self.log,
            )?;
            self.log.line(&format!("commit {commit}"));
            return Ok(git::commit_of(&source)?.0);
        }

        extract(&self.upload.take().ok_or(RunError::NoSource)?, &source)?;
        self.log.line(&format!("upload sha256:{commit}"));
        Ok(Provenance {
            commit: commit.clone(),
            committed_at: Timestamp::now(),
            image: None,
        })
    }

    /// Moves the cached directories from the cache into the project if `is_restore` is true, and back into the cache
    /// otherwise. A failed move only causes a cache miss.
    fn move_cache(&self, project: &Project, is_restore: bool) {
        for name in &project.pipeline.cache {
            let cached = self.work.join("cache").join(name);
            let used = self.project_dir.join(name);
            let (from, to) = if is_restore {
                (&cached, &used)
            } else {
                (&used, &cached)
            };
            let is_moved = fs::create_dir_all(files::parent(to))
                .and_then(|()| fs::rename(from, to))
                .is_ok();

            if is_restore {
                self.log.line(&format!(
                    "cache {}: {name}",
                    if is_moved { "hit" } else { "miss" }
                ));
            }
        }
    }

    fn script(&mut self, step: &BuildStep, project: &Project) -> Result<(), RunError> {
        let command = |program: &str| {
            let mut command = command(program, &self.work, &self.project_dir);
            command.env("PATH", search_path(&self.project_dir));
            command.envs(dependencies::variables(&self.request.mirrors));
            command
        };
        let start = || {
            let migrations = Metadata(read_project(&self.project_dir).map_err(RunError::Sources)?)
                .migrations()?;
            Throwaway::start(
                command,
                &self.work.join("tmp/throwaway"),
                project,
                &migrations,
                &self.log,
            )
        };

        let throwaway = step.throwaway.then(start).transpose()?;
        let report = step
            .junit
            .as_ref()
            .map(|name| (name, self.project_dir.join(name)));

        // A report from the repository or the cache must not pass for this step's.
        report
            .iter()
            .try_for_each(|(_, path)| files::remove_file(path))?;

        let mut shell = command("sh");
        shell
            .args(["-ec", &step.run])
            .env("COMMIT", &self.request.commit)
            .envs(throwaway.iter().flat_map(|services| &services.env));
        shell.envs(
            self.request
                .secrets
                .iter()
                .map(|(name, secret)| (name, &secret.0)),
        );

        let outcome = step::run(shell, Duration::from_secs(step.timeout_s), &self.log)
            .map_err(RunError::Process);
        drop(throwaway);

        let Some((name, path)) = report else {
            return outcome;
        };

        let mut tests = TestSummary::default();
        let parsed = read_text(&path)
            .and_then(|xml| summarize_tests(&xml, &mut tests).map_err(io::Error::other));
        if parsed.is_ok()
            && let Some(status) = self.progress.steps.last_mut()
        {
            status.tests = Some(tests);
            self.log.line(&format!(
                "tests: {} passed, {} failed, {} skipped",
                tests.passed, tests.failed, tests.skipped
            ));
        }

        if tests.failed > 0 {
            Err(RunError::TestsFailed {
                count: tests.failed,
            })
        } else {
            outcome.and(parsed.map_err(|cause| RunError::TestReport {
                name: name.clone(),
                cause,
            }))
        }
    }

    fn check_standards(
        &self,
        project: &Project,
        outputs: &mut BuildOutputs,
    ) -> Result<Metadata, RunError> {
        if let Some((image, name)) = project
            .image
            .as_ref()
            .zip(project.pipeline.image_digest.as_ref())
        {
            let digest =
                read_text(&self.project_dir.join(name)).map_err(|error| RunError::Read {
                    name: name.clone(),
                    error,
                })?;
            outputs.provenance.image = Some(format!("{image}@{}", digest.trim()));
        }

        let metadata = Metadata::collect(&self.project_dir, project, outputs)?;
        let mut files = read_project(&self.project_dir).map_err(RunError::Sources)?;
        // The SBOM replaces the dependency files, because it lists what the build actually made of them.
        files.retain(|path, _| !is_dependency_source(path));
        files.extend([metadata.sbom()?]);

        let rulebook: Rulebook = serde_json::from_value(self.request.rulebook.clone())?;
        let name = Some(self.request.subject.clone());
        let environment = self.request.environment.clone();
        let mut subjects = subjects_of_files(
            &files,
            &SourceOptions {
                name,
                zone: self.request.zone.clone(),
                environment,
                ..SourceOptions::default()
            },
        );

        // The control server has the advisories, and applies them when it creates the release.
        subjects.retain(|subject| subject.kind != "Vulnerabilities");
        let mut report = rulebook.check_project(&subjects, Timestamp::now());
        report
            .without_input
            .retain(|id| rulebook.standards[id].scope != "Vulnerabilities");
        for gap in &report.gaps {
            self.log.line(&format!("not examined: {gap}"));
        }
        for finding in report
            .findings
            .iter()
            .filter(|finding| finding.reaches(Enforcement::Warn))
        {
            let severity = if finding.is_blocking() {
                "error"
            } else {
                "warning"
            };
            self.log.line(&format!(
                "{severity}: {finding}\n  remedy: {}",
                finding.remedy.en
            ));
        }

        self.log.line(&report.score.to_string());
        if !report.without_input.is_empty() {
            self.log.line(&format!(
                "no input for: {}",
                report.without_input.join(", ")
            ));
        }

        report
            .findings
            .iter()
            .find(|finding| finding.is_blocking())
            .map_or(Ok(metadata), |first| {
                Err(RunError::Standards {
                    finding: first.to_string(),
                })
            })
    }
}
