//! Finds the schedulers that a command line or a shell script starts.

pub use super::loops::{SLEEPING_LOOP, has_sleeping_loop};

/// Splits a command line, which may contain a shell script, into the words of its simple commands.
pub fn simple_commands(command_line: &[String]) -> Vec<Vec<String>> {
    let script = command_line
        .join(" ")
        .replace("\\\n", " ")
        .replace(['"', '\''], " ");
    let commands = script.split([';', '&', '|', '\n', '(', ')']);
    commands
        .map(|command| {
            command
                .split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        })
        .filter(|words| !words.is_empty())
        .collect()
}

/// The scheduler that one simple command starts, if each copy of that scheduler runs every job. `rqscheduler` and
/// `rq worker --with-scheduler` take a lock in Redis, and are safe.
pub fn scheduler_of(words: &[String]) -> Option<&'static str> {
    /// The options of Celery whose value could be the word `beat`.
    const OPTIONS: [&str; 6] = ["-A", "--app", "-Q", "--queues", "-n", "--hostname"];

    (0..words.len()).find_map(|index| {
        let has = |argument: &str| {
            let mut pairs = words[index..].windows(2);
            pairs.any(|pair| pair[1] == argument && !OPTIONS.contains(&pair[0].as_str()))
        };

        match base_name(&words[index]) {
            "celery" if has("worker") && (has("-B") || has("--beat")) => {
                Some("celery worker --beat")
            }
            "celery" if has("beat") && !has("worker") => Some("celery beat"),
            "rq" if has("cron") && !has("worker") => Some("rq cron"),
            "taskiq" if has("scheduler") => Some("taskiq scheduler"),
            "artisan" if has("schedule:work") => Some("artisan schedule:work"),
            "cron" | "crond" if has("-f") || has("-n") => Some("cron"),
            "supercronic" => Some("supercronic"),
            "periodiq" => Some("periodiq"),
            _ => None,
        }
    })
}

/// The last part of a path.
pub fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
