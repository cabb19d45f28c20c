//! Finds the uses of scheduling libraries in the source files of Python, JavaScript and Java.
//!
//! Libraries that coordinate through a database or Redis are not listed: for example Agenda, `BullMQ`, rq-scheduler
//! and `JobRunr`. Neither is `setInterval`, which mostly refreshes an instance's own state.

use std::fs;
use std::path::Path;

use super::found::{Scheduler, Search, code_lines, extension, is_settings};

/// A larger source file is generated, such as a bundle with all libraries.
const FILE_BYTES_MAX: u64 = 1 << 20;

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

pub(super) fn search(dir: &Path, paths: &[&str], search: &mut Search) {
    for path in paths.iter().filter(|path| !is_test(path)) {
        let read = || read_small(&dir.join(path)).unwrap_or_default();
        match extension(path) {
            "py" => {
                let text = read();
                search.timers.has_redbeat |=
                    code_lines(&text).any(|(_, line)| line.contains("RedBeatScheduler"));
                search
                    .timers
                    .schedulers
                    .extend(uses(path, &text, &PYTHON, is_python_import));
            }
            "js" | "cjs" | "mjs" | "ts" | "cts" | "mts" => {
                search
                    .timers
                    .schedulers
                    .extend(uses(path, &read(), &NODE, is_node_import));
            }
            "java" | "kt" => {
                let text = read();
                search.read_quartz_settings(&text);
                if text.contains(".quartz.")
                    && let Some(line) = first_call(&text, &QUARTZ)
                {
                    search
                        .quartz_triggers
                        .insert(((*path).to_owned(), Some(line)));
                }
            }
            _ if is_settings(path) => search.read_quartz_settings(&read()),
            _ => {}
        }
    }
}

fn is_test(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    name.starts_with("test_")
        || [".test.", ".spec.", "_test.", "tests.py"]
            .iter()
            .any(|part| name.contains(part))
}

fn read_small(path: &Path) -> Option<String> {
    // Opening a FIFO would block forever, and a link can leave the project.
    let metadata = path.symlink_metadata().ok()?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return None;
    }
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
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
