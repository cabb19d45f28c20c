//! Finds schedulers and repeating timers in the source files of Python, JavaScript, Java and Go, and in shell scripts.
//!
//! Libraries that coordinate through a database or Redis are not listed: for example Agenda, `BullMQ`, rq-scheduler
//! and `JobRunr`.

use std::fs;
use std::path::Path;

use super::commands::{scheduler_of, simple_commands};
use super::found::{JAVA_REPEATS, Scheduler, Search, code_lines, extension, is_settings};
use super::loops::{SLEEPING_LOOP, sleeping_loop};

/// The size of the largest source file, such as a bundle with all libraries.
const FILE_BYTES_MAX: u64 = 64 << 20;
const SOURCE_EXTENSIONS: [&str; 11] = [
    "cjs", "cts", "go", "java", "js", "kt", "mjs", "mts", "py", "sh", "ts",
];

/// A library, the module that a program imports, and the calls that show that the program schedules something.
type Library = (&'static str, &'static str, &'static [&'static str]);

const PYTHON: [Library; 7] = [
    ("APScheduler", "apscheduler.schedulers", &["Scheduler("]),
    ("Flask-APScheduler", "flask_apscheduler", &["APScheduler("]),
    ("schedule", "schedule", &["run_pending("]),
    ("aiocron", "aiocron", &["crontab("]),
    ("Rocketry", "rocketry", &["Rocketry("]),
    ("fastapi-utils", "fastapi_utils", &["@repeat_every("]),
    (
        "fastapi-utilities",
        "fastapi_utilities",
        &["@repeat_every(", "@repeat_at("],
    ),
];
const NODE: [Library; 7] = [
    ("node-cron", "node-cron", &["schedule(", "createTask("]),
    ("node-schedule", "node-schedule", &["scheduleJob("]),
    ("cron", "cron", &["CronJob(", "CronJob.from("]),
    ("Croner", "croner", &["Cron("]),
    ("toad-scheduler", "toad-scheduler", &["ToadScheduler("]),
    ("Bree", "bree", &["Bree("]),
    (
        "@nestjs/schedule",
        "@nestjs/schedule",
        &["@Cron(", "@Interval(", ".Cron)(", ".Interval)("],
    ),
];
const QUARTZ: [&str; 3] = ["TriggerBuilder.", "newTrigger(", "TriggerFactoryBean("];
const GO: [&str; 4] = [
    "time.NewTicker",
    "time.Tick",
    "cron.New",
    "gocron.NewScheduler",
];
/// A file with one of these words runs in Node.js, and not in a browser.
const NODE_SIGNS: [&str; 3] = ["process.env.PORT", "\"node:", "'node:"];
/// A file with one of these words runs in Node.js, unless the file uses a browser's `window`.
const MODULE_SIGNS: [&str; 2] = ["module.exports", " = require("];
/// The directories of files for browsers.
const BROWSER_DIRS: [&str; 8] = [
    "assets",
    "client",
    "frontend",
    "public",
    "resources",
    "static",
    "webapp",
    "www",
];

pub(super) fn search(dir: &Path, paths: &[&str], search: &mut Search) {
    for path in paths.iter().filter(|path| !is_test(path)) {
        let is_source = SOURCE_EXTENSIONS.contains(&extension(path));
        if !is_source && !is_settings(path) {
            continue;
        }
        let Some(text) = read(&dir.join(path)) else {
            let cause = format!("the file exceeds {} MiB", FILE_BYTES_MAX >> 20);
            search
                .timers
                .unreadable
                .extend(is_source.then(|| ((*path).to_owned(), cause)));
            continue;
        };

        let found = |name: &str, line| Scheduler {
            name: name.to_owned(),
            file: (*path).to_owned(),
            line: Some(line),
        };
        match extension(path) {
            "py" => {
                search.timers.has_redbeat |=
                    code_lines(&text).any(|(_, line)| line.contains("RedBeatScheduler"));
                search
                    .timers
                    .schedulers
                    .extend(uses(path, &text, &PYTHON, is_python_import));
            }
            "js" | "cjs" | "mjs" | "ts" | "cts" | "mts" => {
                let schedulers = &mut search.timers.schedulers;
                schedulers.extend(uses(path, &text, &NODE, is_node_import));
                if !runs_in_node(path, &text) {
                    continue;
                }
                let line = first_call(&text, &["setInterval("]);
                schedulers.extend(line.map(|line| found("setInterval", line)));
            }
            "go" => {
                let call =
                    |name: &&str| Some(found(name, first_call(&text, &[&format!("{name}(")])?));
                search.timers.schedulers.extend(GO.iter().find_map(call));
            }
            "sh" => {
                for (number, line) in code_lines(&text) {
                    let commands = simple_commands(&[line.to_owned()]);
                    let name = commands.iter().find_map(|words| scheduler_of(words));
                    let name = name.filter(|_| !line.contains("RedBeatScheduler"));
                    search
                        .timers
                        .schedulers
                        .extend(name.map(|name| found(name, number)));
                }
            }
            "java" | "kt" => {
                search.read_quartz_settings(&text);
                let mut repeats = JAVA_REPEATS.iter();
                let repeat =
                    repeats.find_map(|name| Some(found(name, first_call(&text, &[name])?)));
                search.timers.schedulers.extend(repeat);
                if text.contains(".quartz.")
                    && let Some(line) = first_call(&text, &QUARTZ)
                {
                    search
                        .quartz_triggers
                        .insert(((*path).to_owned(), Some(line)));
                }
            }
            _ => search.read_quartz_settings(&text),
        }

        // Many libraries are driven by such a loop, and one finding is enough.
        let schedulers = &mut search.timers.schedulers;
        if is_source && !schedulers.iter().any(|known| known.file == *path) {
            schedulers.extend(sleeping_loop(&text).map(|line| found(SLEEPING_LOOP, line)));
        }
    }
}

fn runs_in_node(path: &str, text: &str) -> bool {
    let has = |signs: &[&str]| signs.iter().any(|sign| text.contains(sign));
    !path.split('/').any(|dir| BROWSER_DIRS.contains(&dir))
        && (has(&NODE_SIGNS) || has(&MODULE_SIGNS) && !text.contains("window."))
}

fn is_test(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    name.starts_with("test_")
        || [".test.", ".spec.", "_test.", "tests.py"]
            .iter()
            .any(|part| name.contains(part))
}

/// The text of a file; `None` if the file is too large.
fn read(path: &Path) -> Option<String> {
    // Opening a FIFO would block forever, and a link can leave the project.
    let bytes = match path.symlink_metadata() {
        Ok(metadata) if metadata.len() > FILE_BYTES_MAX => return None,
        Ok(metadata) if metadata.is_file() => fs::read(path).unwrap_or_default(),
        _ => Vec::new(),
    };
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn uses(
    path: &str,
    text: &str,
    libraries: &[Library],
    is_import: fn(&str, &str) -> bool,
) -> Vec<Scheduler> {
    let imported = libraries.iter().filter(|(_, module, _)| {
        text.contains(module) && code_lines(text).any(|(_, line)| is_import(line, module))
    });

    imported
        .filter_map(|(name, _, calls)| {
            Some(Scheduler {
                name: (*name).to_owned(),
                file: path.to_owned(),
                line: Some(first_call(text, calls)?),
            })
        })
        .collect()
}

fn first_call(text: &str, calls: &[&str]) -> Option<usize> {
    let mut lines = code_lines(text).filter(|(_, line)| !line.starts_with("import "));
    let (number, _) = lines.find(|(_, line)| calls.iter().any(|call| line.contains(call)))?;
    Some(number)
}

fn is_python_import(line: &str, module: &str) -> bool {
    let modules = match line.split_once(' ') {
        Some(("import", list)) => list,
        Some(("from", rest)) => rest.split_whitespace().next().unwrap_or_default(),
        _ => return false,
    };

    let mut rests = modules
        .split(',')
        .filter_map(|name| name.trim().strip_prefix(module));
    rests.any(|rest| rest.is_empty() || rest.starts_with(['.', ' ']))
}

fn is_node_import(line: &str, module: &str) -> bool {
    let line = line.replace('\'', "\"");
    ["require(", "import(", "from "]
        .iter()
        .any(|keyword| line.contains(&format!("{keyword}\"{module}\"")))
}
