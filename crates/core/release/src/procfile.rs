//! A project's processes, from `dujiang.yaml` and from a Procfile, whose lines are `NAME: COMMAND`.

use std::collections::BTreeMap;
use std::fmt;

use dujiang_api::application::process::ProcessSpec;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// The name of the file in which a project can list its processes, one `NAME: COMMAND` per line.
pub const PROCFILE: &str = "Procfile";
/// Shell built-ins and keywords. These words cannot follow `exec`, because they are not programs.
const SHELL_WORDS: &[&str] = &[
    "!", ".", ":", "[", "cd", "command", "echo", "eval", "exec", "exit", "export", "false", "kill",
    "printf", "pwd", "read", "set", "test", "trap", "true", "type", "ulimit", "umask", "unset",
    "wait",
];

/// A program with its arguments. In YAML it is a list, or a string for `sh -c`.
#[derive(Debug, Clone, Default)]
pub(crate) struct CommandLine(pub(crate) Vec<String>);

/// An entry of `processes`. Its command may come from the Procfile.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ProcessDefinition {
    pub(crate) command: CommandLine,
    instances: Option<u16>,
    singleton: Option<bool>,
    schedule: Option<String>,
    timeout_s: Option<u32>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "line {0} of the Procfile is not `NAME: COMMAND` with an ordinary colon and a name of its own"
)]
pub(crate) struct InvalidLine(usize);

impl ProcessDefinition {
    pub(crate) fn to_spec(&self) -> ProcessSpec {
        ProcessSpec {
            command: self.command.0.clone(),
            instances: self.instances,
            singleton: self.singleton,
            schedule: self.schedule.clone(),
            timeout_s: self.timeout_s,
        }
    }
}

/// Parses a Procfile into shell commands by process name. Names become DNS labels: `Mail_Worker` is `mail-worker`. The
/// error has the number of the first malformed or duplicate line.
pub(crate) fn parse(text: &str) -> Result<BTreeMap<String, CommandLine>, InvalidLine> {
    let mut commands = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let (name, script) = line.split_once(':').ok_or(InvalidLine(number))?;
        let name = name.trim().to_lowercase().replace('_', "-");
        // After a full-width colon, the first ordinary colon is a part of the command.
        if name.contains('：')
            || script.is_empty()
            || commands.insert(name, CommandLine::shell(script)).is_some()
        {
            return Err(InvalidLine(number));
        }
    }

    Ok(commands)
}

impl CommandLine {
    fn shell(script: &str) -> Self {
        match script.trim() {
            "" => Self::default(),
            script => Self(vec![
                "/bin/sh".to_owned(),
                "-c".to_owned(),
                with_exec(script),
            ]),
        }
    }
}

/// Inserts `exec` before the last program of a script of the form `A` or `A && B`, so that the program replaces the
/// shell. A shell would not forward SIGTERM to the program. Other scripts are unchanged.
fn with_exec(script: &str) -> String {
    let last = script.rsplit("&&").next().unwrap_or(script).trim_start();
    let head = script.strip_suffix(last).unwrap_or_default();
    let first_word = last.split_whitespace().next().unwrap_or_default();

    let is_nested = head.contains(['\'', '"', '`', '(', '{', '\\', '\n']);
    let is_compound =
        last.starts_with('(') || last.replace(">&", "").contains([';', '&', '|', '\n']);
    if is_nested || is_compound || SHELL_WORDS.contains(&first_word) {
        script.to_owned()
    } else if first_word.contains('=') {
        format!("{head}exec env {last}")
    } else {
        format!("{head}exec {last}")
    }
}

struct CommandVisitor;

impl<'de> Visitor<'de> for CommandVisitor {
    type Value = CommandLine;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a shell command, or a list of a program and its arguments")
    }

    fn visit_str<E: serde::de::Error>(self, script: &str) -> Result<CommandLine, E> {
        Ok(CommandLine::shell(script))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<CommandLine, A::Error> {
        let mut words = Vec::new();
        while let Some(word) = items.next_element()? {
            words.push(word);
        }
        Ok(CommandLine(words))
    }
}

impl<'de> Deserialize<'de> for CommandLine {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(CommandVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_program_replaces_the_shell() {
        assert_eq!(with_exec("a -p $(PORT) 2>&1"), "exec a -p $(PORT) 2>&1");
        assert_eq!(with_exec("cd x && A=1 b"), "cd x && exec env A=1 b");

        for script in [
            "a; b",
            "a | b",
            "a 'x && y'",
            "a && exit 3",
            "a && echo b",
            "exec a",
        ] {
            assert_eq!(with_exec(script), script);
        }
    }

    #[test]
    fn rejects_malformed_and_repeated_lines() {
        for text in [
            "# a\nweb",
            "\nweb: ",
            "a_b: x\r\nA-b: y",
            "\nweb：gunicorn a:app",
        ] {
            assert_eq!(parse(text).unwrap_err().0, 2);
        }
    }
}
