//! What the search for timers has found.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The timers in a program's own code.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Timers {
    /// The compiled `@Scheduled` methods, by the class file or the archive that contains them.
    pub methods: BTreeMap<String, BTreeSet<ScheduledMethod>>,
    /// The places at which the program sets up a scheduler that takes no lock.
    pub schedulers: BTreeSet<Scheduler>,
    /// Why a class file or an archive could not be searched, by its path.
    pub unreadable: BTreeMap<String, String>,
    /// Whether the program selects `RedBeat`, the scheduler of Celery that takes a lock.
    pub has_redbeat: bool,
    /// How many workers the program's generators of ids all tell apart. `None` without a known generator.
    pub snowflake_workers: Option<u16>,
}

impl Timers {
    /// Records a generator of ids that tells `workers` apart.
    pub(super) fn add_generator(&mut self, workers: u16) {
        self.snowflake_workers = Some(self.snowflake_workers.unwrap_or(workers).min(workers));
    }
}

/// A compiled method with the annotation `@Scheduled`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScheduledMethod {
    /// The class and the method, such as `shop.Fees.charge`.
    pub name: String,
    /// Whether the method has `ShedLock`'s annotation `@SchedulerLock`.
    pub has_lock: bool,
}

/// The methods that start a repeating task on Java's `Timer` and `ScheduledExecutorService`, and on Spring's `TaskScheduler`.
pub(super) const JAVA_REPEATS: [&str; 2] = ["scheduleAtFixedRate", "scheduleWithFixedDelay"];

/// A use of a scheduling library, or of a language's own repeating timer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Scheduler {
    /// The name of the library, the command or the function.
    pub name: String,
    /// The path of the source file, the class file or the archive.
    pub file: String,
    /// The line in a source file.
    pub line: Option<usize>,
}

/// A search in progress. Whether Quartz is safe is known only after all files have been read.
#[derive(Debug, Default)]
pub(super) struct Search {
    pub(super) timers: Timers,
    /// The files and lines that create triggers of Quartz.
    pub(super) quartz_triggers: BTreeSet<(String, Option<usize>)>,
    /// Whether Quartz locks each trigger in its database.
    pub(super) is_quartz_clustered: bool,
}

impl Search {
    /// Looks for the property `org.quartz.jobStore.isClustered` in a configuration file or in source code.
    pub(super) fn read_quartz_settings(&mut self, text: &str) {
        self.is_quartz_clustered |= code_lines(&text.to_ascii_lowercase())
            .any(|(_, line)| line.contains("isclustered") && !line.contains("false"));
    }

    pub(super) fn finish(mut self) -> Timers {
        if !self.is_quartz_clustered {
            let triggers = self.quartz_triggers.into_iter();
            self.timers
                .schedulers
                .extend(triggers.map(|(file, line)| Scheduler {
                    name: "Quartz without clustering".to_owned(),
                    file,
                    line,
                }));
        }
        if self.timers.has_redbeat {
            self.timers
                .schedulers
                .retain(|scheduler| !scheduler.name.starts_with("celery"));
        }
        self.timers
    }
}

/// The numbered lines of `text` that are not comments, without their indentation.
pub(super) fn code_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(|(_, line)| !line.starts_with(['#', '*', '/']) && !line.starts_with("<!--"))
}

/// Whether a file can hold the settings of Quartz.
pub(super) fn is_settings(path: &str) -> bool {
    matches!(extension(path), "properties" | "yaml" | "yml" | "xml")
}

pub(super) fn extension(path: &str) -> &str {
    path.rsplit_once('.').unwrap_or_default().1
}
