//! Relates a program's timers to the processes that run them, so that rules can refuse a timer in several instances.
//!
//! A project file that omits `singleton` describes a new application, which is a singleton. A promotion also knows the
//! stored application, and judges the spec that will take effect.

use std::path::{Path, PathBuf};

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::numbers::DERIVED_WORKERS;
use dujiang_api::application::process::WEB;
use dujiang_api::application::workload::Connector;
use dujiang_artifact::Timers;
use dujiang_artifact::commands::{
    SLEEPING_LOOP, base_name, has_sleeping_loop, scheduler_of, simple_commands,
};
use dujiang_release::project::Project;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::input_error::InputError;
use crate::scheduled;
use crate::subject::{SCHEDULER, Subject};

/// The field of an application's facts that holds its [`Declaration`].
const DECLARATION: &str = "release";
/// The kind of a subject that only tells [`resolve`] that Celery's scheduler takes a lock.
const REDBEAT: &str = "RedBeat";

/// What only the project file says about an application's timers. An application without a release has none.
#[derive(Serialize, Deserialize)]
struct Declaration {
    /// The name to which waivers refer.
    name: String,
    /// The directory of the application's files, with a final slash unless the directory is the project's root.
    dir: String,
    /// The files and directories of the release. Empty if the release has the whole directory.
    packaged: Vec<PathBuf>,
    idempotent_timers: bool,
}

/// A process of an application.
struct Process {
    name: String,
    /// The words of each simple command in the process's command line.
    commands: Vec<Vec<String>>,
    is_permanent: bool,
    is_singleton: bool,
}

struct Application {
    subject: Subject,
    declaration: Declaration,
    /// The web process comes first, with no command if the application has none.
    processes: Vec<Process>,
    image: Option<String>,
    /// Whether the ids that the program generates differ between any two Pods.
    has_safe_ids: bool,
}

/// Adds to the `facts` of an application what its `project`, in the directory `dir`, says about timers.
pub(crate) fn declare(facts: &mut Value, name: &str, dir: &str, project: &Project) {
    let module = project
        .module
        .as_ref()
        .map_or_default(|module| format!("{module}/"));
    let archive = project.java.as_ref().and_then(|java| java.archive.as_ref());
    let dir = format!("{dir}{module}");
    let packaged = project.files.iter().chain(archive).map(|name| {
        let parts = Path::new(name)
            .components()
            .filter(|part| part.as_os_str() != ".");
        Path::new(&dir).components().chain(parts).collect()
    });

    facts[DECLARATION] = json!(Declaration {
        name: name.to_owned(),
        packaged: packaged.collect(),
        dir: dir.clone(),
        idempotent_timers: project.idempotent_timers,
    });
}

/// Removes the applications that files describe, because a resource takes their place. The resource gets the
/// declaration of the project file.
pub(crate) fn replace_described_applications(subjects: &mut Vec<Subject>) {
    let is_application = |subject: &Subject| subject.kind == ApplicationSpec::KIND;
    let described: Vec<Subject> = subjects
        .extract_if(.., |subject| {
            is_application(subject) && subject.file.is_some()
        })
        .collect();
    let Some(declaration) = described
        .iter()
        .find_map(|subject| subject.facts.as_ref().ok()?.get(DECLARATION))
    else {
        return;
    };

    for subject in subjects
        .iter_mut()
        .filter(|subject| is_application(subject))
    {
        if let Ok(facts) = &mut subject.facts {
            facts[DECLARATION] = declaration.clone();
        }
    }
}

/// The subjects for what the search of a program's code has found, given as JSON.
pub(crate) fn subjects(name: &str, text: &str) -> Result<Vec<Subject>, InputError> {
    let timers: Timers =
        serde_json::from_str(text).map_err(|error| (None, format!("invalid JSON: {error}")))?;
    let subject = |kind, file: &str, facts| Subject {
        file: Some(file.to_owned()),
        ..Subject::new(kind, name, Ok(facts))
    };

    let mut subjects = Vec::new();
    for (file, methods) in &timers.methods {
        let methods = methods
            .iter()
            .map(|method| json!({"name": method.name, "line": null, "has_lock": method.has_lock}));
        subjects.push(subject(
            scheduled::KIND,
            file,
            scheduled::with_methods(&methods.collect::<Vec<_>>()),
        ));
    }
    for (file, cause) in &timers.unreadable {
        let mut facts = scheduled::with_methods(&[]);
        facts["unreadable"] = cause.as_str().into();
        subjects.push(subject(scheduled::KIND, file, facts));
    }
    for scheduler in &timers.schedulers {
        subjects.push(subject(
            SCHEDULER,
            &scheduler.file,
            scheduler_facts(&scheduler.name, scheduler.line, ""),
        ));
    }
    if timers.has_redbeat {
        subjects.push(subject(REDBEAT, "", json!({})));
    }
    Ok(subjects)
}

fn scheduler_facts(name: &str, line: Option<usize>, path: &str) -> Value {
    json!({"scheduler": name, "line": line, "path": path, "processes": [], "is_idempotent": false,
        "image": "", "has_safe_ids": true})
}

/// Tells each timer's subject which processes repeat the timer, and adds a subject for each scheduler in a command.
pub(crate) fn resolve(subjects: &mut Vec<Subject>) {
    let has_redbeat = subjects
        .extract_if(.., |subject| subject.kind == REDBEAT)
        .count()
        > 0;
    let applications: Vec<Application> = subjects.iter().filter_map(Application::of).collect();

    for subject in subjects
        .iter_mut()
        .filter(|subject| [SCHEDULER, scheduled::KIND].contains(&subject.kind.as_str()))
    {
        let (Some(file), Ok(facts)) = (&subject.file, &mut subject.facts) else {
            continue;
        };

        // Any application may use a shared module, so its timers are certain to repeat only if all applications repeat.
        let verdicts = owners(&applications, file).into_iter().map(|application| {
            let repeating = repeating(&application.processes_of(file));
            (repeating, application.declaration.idempotent_timers)
        });
        let mildest = verdicts
            .min_by_key(|(repeating, is_idempotent)| !repeating.is_empty() && !is_idempotent);

        facts["is_singleton"] = mildest
            .as_ref()
            .is_some_and(|(repeating, _)| repeating.is_empty())
            .into();
        let (repeating, is_idempotent) = mildest.unwrap_or_default();
        facts["processes"] = repeating.into();
        facts["is_idempotent"] = is_idempotent.into();
    }

    for application in &applications {
        subjects.extend(application.schedulers_in_commands(has_redbeat));
        subjects.extend(application.unsearched_image());
    }
}

/// The applications whose code the `file` may be.
fn owners<'a>(applications: &'a [Application], file: &str) -> Vec<&'a Application> {
    let closeness = |Application { declaration, .. }: &Application| {
        file.starts_with(&declaration.dir)
            .then_some(declaration.dir.len())
    };
    let closest = applications.iter().map(closeness).max().flatten();

    // A release has the classes of a Java source file, and not the file itself.
    let path = Path::new(file.split_once("!/").map_or(file, |(archive, _)| archive));
    let is_compiled = path
        .extension()
        .is_some_and(|extension| extension == "java" || extension == "kt");
    let is_packaged = |Application { declaration, .. }: &Application| {
        let roots = &declaration.packaged;
        is_compiled || roots.is_empty() || roots.iter().any(|root| path.starts_with(root))
    };

    let candidates = applications
        .iter()
        .filter(|application| closeness(application) == closest);
    candidates
        .filter(|application| is_packaged(application))
        .collect()
}

/// The facts of those `processes` that have several instances, each with the line that makes the process a singleton.
fn repeating(processes: &[&Process]) -> Vec<Value> {
    let describe = |Process { name, .. }: &Process| {
        // A build turns a Java application without a web server into the worker `java`.
        let singleton = if name == WEB || name == "java" {
            "singleton: true".to_owned()
        } else {
            format!("processes: {{ {name}: {{ singleton: true }} }}")
        };
        json!({"name": name, "singleton": singleton})
    };

    let several = processes
        .iter()
        .filter(|process| process.is_permanent && !process.is_singleton);
    several.map(|process| describe(process)).collect()
}

impl Application {
    fn of(subject: &Subject) -> Option<Self> {
        let facts = subject
            .facts
            .as_ref()
            .ok()
            .filter(|_| subject.kind == ApplicationSpec::KIND)?;
        let declaration = Declaration::deserialize(facts.get(DECLARATION)?).ok()?;
        let mut spec = ApplicationSpec::deserialize(&facts["spec"]).ok()?;
        // The members of a service coordinate their work themselves.
        if spec.members.is_some() {
            return None;
        }
        if subject.file.is_some() {
            spec.inherit(None);
        }

        let web = Process {
            name: WEB.to_owned(),
            commands: simple_commands(&[std::slice::from_ref(&spec.command), &spec.args].concat()),
            is_permanent: true,
            is_singleton: spec.singleton == Some(true),
        };
        let others = spec.processes.iter().map(|(name, process)| Process {
            name: name.clone(),
            commands: simple_commands(&process.command),
            is_permanent: process.worker_count(name) > 0,
            is_singleton: process.is_singleton(),
        });

        Some(Self {
            subject: subject.clone(),
            declaration,
            processes: [web].into_iter().chain(others).collect(),
            // Kubernetes chooses a Pod's MAC address, so a generator must use the variables. The SDK has no numbers.
            has_safe_ids: spec.workload().connector() == Connector::Sdk
                || spec.snowflake_workers > Some(DERIVED_WORKERS),
            image: spec.image.clone().or(spec.root_image.clone()),
        })
    }

    /// The processes that run the code in `file`.
    fn processes_of(&self, file: &str) -> Vec<&Process> {
        let web = &self.processes[0];
        let matching = |matches: &dyn Fn(&Process) -> bool| -> Vec<&Process> {
            self.processes
                .iter()
                .filter(|process| matches(process))
                .collect()
        };

        let (stem, extension) = file.rsplit_once('.').unwrap_or((file, ""));
        if matches!(extension, "class" | "jar" | "war" | "ear" | "java" | "kt") {
            let java = matching(&|process| {
                process.is_permanent && process.words().any(|word| base_name(word) == "java")
            });
            // Until a project has been built, its web process has no command.
            return if java.is_empty() { vec![web] } else { java };
        }

        if extension == "sh" {
            return matching(&|process| {
                process
                    .words()
                    .any(|word| base_name(word) == base_name(file))
            });
        }

        // Django runs a management command only by its name.
        let named = matching(&|process| process.words().any(|word| names_module(word, stem)));
        if !named.is_empty() || file.contains("management/commands/") {
            return named;
        }

        // The file is imported from somewhere. A singleton worker that is no known scheduler probably exists for the file.
        let clocks = matching(&|process| {
            process.name != WEB && process.is_singleton && process.scheduler(false).is_none()
        });
        if !clocks.is_empty() {
            clocks
        } else if web.commands.is_empty() {
            matching(&|process| process.name != WEB)
        } else {
            vec![web]
        }
    }

    fn schedulers_in_commands(&self, has_redbeat: bool) -> Vec<Subject> {
        let subject = |process: &Process| {
            let path = match process.name.as_str() {
                WEB => "spec.command".to_owned(),
                name => format!("spec.processes.{name}"),
            };
            let facts = scheduler_facts(process.scheduler(has_redbeat)?, None, &path);
            Some(self.scheduler(facts, &[process]))
        };
        self.processes.iter().filter_map(subject).collect()
    }

    /// The subject for an image, whose code no search has seen.
    fn unsearched_image(&self) -> Option<Subject> {
        let mut facts = scheduler_facts("", None, "spec.image");
        facts["image"] = self.image.as_deref()?.into();
        facts["has_safe_ids"] = self.has_safe_ids.into();

        let processes: Vec<&Process> = self.processes.iter().collect();
        Some(self.scheduler(facts, &processes))
    }

    /// The subject for a scheduler with these `facts`, which runs in `processes`.
    fn scheduler(&self, mut facts: Value, processes: &[&Process]) -> Subject {
        facts["processes"] = repeating(processes).into();
        facts["is_idempotent"] = self.declaration.idempotent_timers.into();

        Subject {
            kind: SCHEDULER.to_owned(),
            name: self.declaration.name.clone(),
            facts: Ok(facts),
            ..self.subject.clone()
        }
    }
}

impl Process {
    fn words(&self) -> impl Iterator<Item = &str> {
        self.commands.iter().flatten().map(String::as_str)
    }

    /// The scheduler without a lock that the process's command line starts.
    fn scheduler(&self, has_redbeat: bool) -> Option<&'static str> {
        let is_locked = has_redbeat || self.words().any(|word| word.contains("RedBeatScheduler"));
        let mut found = self.commands.iter().filter_map(|words| scheduler_of(words));
        let known = found.find(|name| !(is_locked && name.starts_with("celery")));
        known.or_else(|| has_sleeping_loop(&self.commands).then_some(SLEEPING_LOOP))
    }
}

/// Whether a word of a command names the source file whose path without extension is `stem`: as `jobs/clock.py`,
/// `jobs.clock:app`, `clock`, or `dist/clock.js` for `src/clock.ts`.
fn names_module(word: &str, stem: &str) -> bool {
    let module = word.split(':').next().unwrap_or(word);
    let scripts = [".py", ".js", ".cjs", ".mjs", ".ts"];
    let module = scripts
        .iter()
        .find_map(|extension| module.strip_suffix(extension))
        .unwrap_or(module);
    let mut names = module.rsplit(['/', '.']);

    // Python runs a package's `__init__.py` before any module of the package.
    match stem.strip_suffix("/__init__") {
        Some(package) => names.any(|name| name == base_name(package)),
        None => names.next() == Some(base_name(stem.trim_end_matches("/__main__"))),
    }
}
