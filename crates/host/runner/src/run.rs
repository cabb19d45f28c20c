//! The runner process: drops its privileges, and runs the steps in order.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::lchown;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use dujiang_api::application::instances::{IMAGE_DIR, search_path};
use dujiang_api::datacenter::DEV_TEST;
use dujiang_artifact::{
    BuildOutputs, Metadata, digest_of_inputs, extract, pack, pack_layers, read_text, sha256,
    summarize_tests,
};
use dujiang_release::applications;
use dujiang_release::build::{BuildProgress, BuildRequest, BuildStepStatus};
use dujiang_release::java::{JAVA_DIR, build_files};
use dujiang_release::job::{
    DEPENDENCIES_FILE, Job, LOG_FILE, PACKAGE_FILE, PROGRESS_FILE, SOURCE_FILE, Task, WORK_DIR,
};
use dujiang_release::mirror::MAVEN;
use dujiang_release::project::{BuildStep, GRADLE_STEP, MAVEN_STEP, PROJECT_FILE, Project};
use dujiang_release::release::{Provenance, TestSummary};
use dujiang_service::files;
use dujiang_standards::{
    Enforcement, Rulebook, SourceOptions, is_dependency_source, read_project, subjects_of_files,
};
use jiff::Timestamp;
use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::{Gid, Uid, geteuid, setgid, setgroups, setuid};

use crate::assembly::{Assembly, module_dir, read_procfile};
use crate::built_tree::BuiltTree;
use crate::error::{JavaError, RunError};
use crate::image::Unpacker;
use crate::java::{Assembler, gradle, jdk, maven, packaged_secrets};
use crate::log::{Log, Mask};
use crate::throwaway::Throwaway;
use crate::{dependencies, front_end, git, image, step};

/// The nice value of a pipeline run's processes, with which builds yield the CPU to databases and applications.
const NICENESS: i32 = 10;
const TASKS_MAX: u64 = 4_096;
/// The part of the work directory that keeps downloaded Java tools, and what the SBOM has found in Java libraries.
const JAVA_CACHE_DIR: &str = "java-cache";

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

    let [log, progress_file, package, dependencies] =
        [LOG_FILE, PROGRESS_FILE, PACKAGE_FILE, DEPENDENCIES_FILE]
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
    let dependencies = dependencies?;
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
        java_home: None,
        log,
        progress_file,
        progress: BuildProgress::default(),
    };

    match run.execute(package, dependencies) {
        Ok(()) => run.progress.is_packaged = true,
        Err(error) => {
            // Maven has already logged its errors.
            if !matches!(&error, RunError::Step { cause, .. } if matches!(**cause, RunError::Java(JavaError::Maven { .. })))
            {
                run.log.line(&format!("error: {error}"));
            }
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
    let work = job.workspace.join(WORK_DIR);
    let uid = job.uid;
    files::create_private_dir(&work)?;

    // A repository on this host belongs to another user.
    fs::write(job.workspace.join("gitconfig"), "[safe]\ndirectory = *\n")?;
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
    /// The JDK of the steps, if the project selects one.
    java_home: Option<PathBuf>,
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

    fn execute(&mut self, package: File, dependencies: File) -> Result<(), RunError> {
        let (mut tree, applications, project) = self.step("checkout", |run| {
            let tree = run.check_out()?;
            let applications = run.read_applications()?;
            let project = run.plan(&applications)?;
            Ok((tree, applications, project))
        })?;
        self.move_cache(&project, true);

        let steps = &project.pipeline.steps;
        let built = if tree.packaged.is_empty() {
            steps
                .iter()
                .try_for_each(|step| self.step(&step.name, |run| run.script(step, &project)))
        } else {
            Ok(())
        };
        let packaged = built.and_then(|()| {
            self.record_fingerprints(&applications);
            self.package(&project, tree.provenance.clone(), package, dependencies)
        });

        self.move_cache(&project, false);
        packaged?;

        // A step with `throwaway` tests one application, so each application must run the step itself.
        // An application with an image has skipped the installation of dependencies.
        if applications.len() > 1
            && !project.has_image()
            && steps.iter().all(|step| !step.throwaway)
        {
            tree.packaged.insert(project.name.to_string());
            tree.save(&self.work)?;
        }
        Ok(())
    }

    /// Checks the built application against the standards, and writes its layers.
    fn package(
        &mut self,
        project: &Project,
        provenance: Provenance,
        package: File,
        dependencies: File,
    ) -> Result<(), RunError> {
        let dir = module_dir(&self.project_dir, project);
        let reports = project.pipeline.steps.iter().flat_map(|step| &step.junit);
        let mut outputs = BuildOutputs {
            provenance,
            junit: reports.map(|path| self.project_dir.join(path)).collect(),
            sbom: project.pipeline.sbom.as_ref().map(|path| dir.join(path)),
        };

        let mut assembly = self.assemble(project)?;
        if project.root_image.is_some() || project.ready_archive().is_some() {
            let is_dev_test = self.request.zone.as_deref() == Some(DEV_TEST);
            for name in packaged_secrets::mask(&mut assembly, is_dev_test) {
                self.log.line(&format!(
                    "warning: the archive has a value for {name}; outside dev/test, replace a secret in `env`, or waive spring-no-secrets"
                ));
            }
        }
        let metadata = self.step("standards", |run| {
            run.check_standards(&assembly, &dir, &mut outputs)
        })?;
        self.step("package", |run| {
            if run.request.is_layered {
                Ok(pack_layers(
                    &dir,
                    &assembly.project,
                    metadata,
                    package,
                    dependencies,
                )?)
            } else {
                Ok(pack(&dir, &assembly.project, &metadata, package)?)
            }
        })?;

        if project.needs_assembly() {
            files::remove_dir(&dir.join(JAVA_DIR))?;
            files::remove_dir(&dir.join(IMAGE_DIR))?;
        }
        Ok(())
    }

    fn assemble(&self, project: &Project) -> Result<Assembly, RunError> {
        let dir = module_dir(&self.project_dir, project);
        if let Some(settings) = &project.front_end {
            return front_end::assemble(project, settings, &dir);
        }
        let Some(reference) = &project.root_image else {
            return self.assembler().assemble(project);
        };

        let (home, scratch) = (self.work.join("home"), self.work.join("tmp"));
        let login = home.join(".docker/config.json").display().to_string();
        let home = home.display().to_string();
        let unpacker = Unpacker {
            dir: &dir,
            scratch: &scratch,
            variables: vec![("HOME", &home), ("REGISTRY_AUTH_FILE", &login)],
        };
        image::assemble(project, reference, &unpacker)
    }

    /// `None` if the project's files do not determine the application.
    fn fingerprint(&self, project: &Project) -> Option<String> {
        if project.needs_java_command() {
            return self.assembler().fingerprint(project).ok();
        }
        if project.image_path().is_none() && project.front_end.is_none() {
            return None;
        }

        let inputs = digest_of_inputs(&module_dir(&self.project_dir, project), project).ok()?;
        let all = serde_json::json!([inputs, project.document, env!("CARGO_PKG_VERSION")]);
        Some(sha256(all.to_string().as_bytes()))
    }

    /// Reports which code each application of the project has, so that a deployment can skip unchanged applications.
    fn record_fingerprints(&mut self, applications: &[Project]) {
        for project in applications.iter().filter(|project| project.is_derived) {
            // An application without a fingerprint gets a run of its own, which reports any error.
            if let Some(fingerprint) = self.fingerprint(project) {
                self.progress
                    .fingerprints
                    .insert(project.name.to_string(), fingerprint);
            }
        }
    }

    fn maven_mirror(&self) -> Option<&str> {
        self.request
            .mirrors
            .get(MAVEN)
            .map(|mirror| mirror.url.as_str())
    }

    fn assembler(&self) -> Assembler<'_> {
        Assembler {
            project_dir: &self.project_dir,
            mirror: self.maven_mirror(),
            cache: self.work.join(JAVA_CACHE_DIR),
        }
    }

    /// A command in `dir` with the environment of the steps, except for their secrets.
    fn step_command(&self, program: &str, dir: &Path) -> Command {
        let mut command = command(program, &self.work, dir);
        let mut path = search_path(dir);
        if let Some(home) = &self.java_home {
            path = format!("{}/bin:{path}", home.display());
            command.env("JAVA_HOME", home);
        }

        command
            .env("PATH", path)
            .env("MAVEN_OPTS", maven::jvm_options(&self.work))
            .env("MAVEN_USER_HOME", self.work.join("maven-wrapper"))
            .env("GRADLE_USER_HOME", gradle::user_home(&self.work));
        if let Some(mirror) = self.maven_mirror() {
            command.env("MVNW_REPOURL", mirror.trim_end_matches('/'));
        }
        command.envs(dependencies::variables(&self.request.mirrors));
        command
    }

    /// Fetches the source, unless the run of another application has left a built tree of the same commit.
    fn check_out(&mut self) -> Result<BuiltTree, RunError> {
        let application = self.request.application.as_deref().unwrap_or_default();
        if let Some(tree) = BuiltTree::take(&self.work, &self.request.commit, application)? {
            self.log.line(&format!(
                "{application} reuses the build of {}",
                self.request.commit
            ));
            return Ok(tree);
        }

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

        fs::create_dir_all(self.work.join(JAVA_CACHE_DIR))?;
        if let Some(mirror) = self.maven_mirror() {
            maven::write_settings(&self.work, mirror)?;
            gradle::write_settings(&self.work, mirror)?;
        }

        Ok(BuiltTree {
            provenance: self.fetch_source()?,
            packaged: BTreeSet::new(),
        })
    }

    fn read_applications(&self) -> Result<Vec<Project>, RunError> {
        let text =
            read_text(&self.project_dir.join(PROJECT_FILE)).map_err(|error| RunError::Read {
                name: PROJECT_FILE.to_owned(),
                error,
            })?;
        let procfile = read_procfile(&self.project_dir)?;
        let is_java = build_files().any(|name| self.project_dir.join(name).is_file());

        applications::parse(&text, procfile.as_deref(), is_java).map_err(|error| {
            RunError::InvalidProject {
                file: PROJECT_FILE,
                cause: error.to_string(),
            }
        })
    }

    /// Returns the application that this run packages, with the automatic steps before the project's own steps.
    fn plan(&mut self, applications: &[Project]) -> Result<Project, RunError> {
        let wanted = self.request.application.as_deref();
        let selected = applications
            .iter()
            .find(|project| !project.is_derived || Some(project.name.as_str()) == wanted);
        let mut project = selected.cloned().ok_or_else(|| {
            let names: Vec<&str> = applications
                .iter()
                .map(|project| project.name.as_str())
                .collect();
            RunError::UnknownApplication {
                names: names.join(", "),
            }
        })?;

        self.java_home = jdk::home(applications)?;
        dependencies::check_pins(&project, &self.project_dir, &|program| {
            self.step_command(program, &self.work)
        })?;

        let java_step = maven::step(applications, &self.project_dir)
            .or_else(|| gradle::step(applications, &self.project_dir));
        if let Some(step) = java_step {
            self.maven_mirror().ok_or(JavaError::NoMirror)?;
            project.pipeline.steps.insert(0, step);
        }
        dependencies::add_steps(&mut project, &self.project_dir);
        Ok(project)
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
        let dir = module_dir(&self.project_dir, project);
        let start = || {
            let migrations =
                Metadata(read_project(&dir).map_err(RunError::Sources)?).migrations()?;
            Throwaway::start(
                |program: &str| self.step_command(program, &dir),
                &self.work.join("tmp/throwaway"),
                &self.assembler().assemble(project)?.project,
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

        let mut shell = self.step_command("sh", &self.project_dir);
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

        let reported = match (step.name.as_str(), &outcome) {
            (MAVEN_STEP, Err(_)) => maven::reported_error(&self.work, &self.project_dir),
            (GRADLE_STEP, Err(_)) => gradle::reported_error(&self.work, &self.project_dir),
            _ => None,
        };
        if let Some(error) = reported {
            return Err(error.into());
        }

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
        Assembly {
            project,
            configuration,
        }: &Assembly,
        dir: &Path,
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

        let cache = self.work.join(JAVA_CACHE_DIR);
        let mut metadata = Metadata::collect_with_cache(dir, project, outputs, Some(&cache))?;
        let mut files = read_project(dir).map_err(RunError::Sources)?;

        // Standards judge what will run: the derived project file, and the configuration after Maven's filtering.
        files.insert(PROJECT_FILE.to_owned(), metadata.0[PROJECT_FILE].clone());
        for (name, text) in configuration {
            let path = format!("src/main/resources/{name}");
            files.insert(path.clone(), text.clone());
            metadata.0.insert(path, text.clone());
        }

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
