//! Refuses to package a start script that Windows has saved. Linux would report that the script does not exist, because
//! the carriage return of its first line becomes a part of the interpreter's name.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;

use dujiang_release::project::Project;

use crate::error::{ArtifactError, file_error};

/// The words of a command after which a file is run by the kernel or by a shell. Python and Node.js accept any line end.
const LAUNCHERS: [&str; 8] = ["", "--", ".", "bash", "env", "exec", "sh", "source"];
const LINE_BYTES_MAX: u64 = 4 << 10;

/// Checks those `packaged` files in `dir` that a command of the project runs.
pub(crate) fn check(
    dir: &Path,
    project: &Project,
    packaged: &BTreeSet<String>,
) -> Result<(), ArtifactError> {
    let template = project.template();
    let main = format!("{} {}", template.command, template.args.join(" "));
    let others = template.processes.values();
    let commands: Vec<String> = others
        .map(|process| process.command.join(" "))
        .chain([main])
        .collect();

    let programs = commands.iter().flat_map(|command| programs(command));
    for name in programs.filter(|name| packaged.contains(*name)) {
        let path = dir.join(name);
        let mut line = Vec::new();
        File::open(&path)
            .and_then(|file| BufReader::new(file.take(LINE_BYTES_MAX)).read_until(b'\n', &mut line))
            .map_err(file_error("read", &path))?;

        let name = name.to_owned();
        if line.starts_with("\u{feff}#!".as_bytes()) || line.starts_with(b"\xff\xfe") {
            return Err(ArtifactError::MarkedScript { name });
        }
        if line.ends_with(b"\r\n") && !line.contains(&0) {
            return Err(ArtifactError::WindowsScript { name });
        }
    }

    Ok(())
}

/// The words of a command line that name a program or a shell script, relative to the project.
fn programs(line: &str) -> Vec<&str> {
    let mut found = Vec::new();
    for command in line.split([';', '&', '|', '\n']) {
        let mut previous = "";
        for word in command.split_whitespace() {
            let word = word.trim_matches(['"', '\'']);
            if LAUNCHERS.contains(&previous) {
                found.push(word.trim_start_matches("./").trim_start_matches("/app/"));
            }

            // Assignments and options can stand between a launcher and its program.
            let is_transparent = word.contains('=') || (word.starts_with('-') && word != "--");
            if !is_transparent {
                previous = word.rsplit('/').next().unwrap_or(word);
            }
        }
    }

    found
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn refuses_only_a_script_that_linux_would_run() {
        const CRLF: &str = "#!/bin/sh\r\nexec a\r\n";

        for (fields, text, cause) in [
            ("command: [./run]", CRLF, Some("CRLF")),
            ("command: cd . && A=1 /app/run -x", CRLF, Some("CRLF")),
            ("command: [/bin/bash, -e, run]", "a\r\n", Some("CRLF")),
            ("processes: {worker: {command: ./run}}", CRLF, Some("CRLF")),
            (
                "command: [./run]",
                "\u{feff}#!/bin/sh\n",
                Some("byte order mark"),
            ),
            ("command: [./run]", "#!/bin/sh\nexec a\n", None),
            ("command: python3 run", CRLF, None),
            ("command: [gunicorn, -c, run]", CRLF, None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("run"), text).unwrap();
            let project = Project::parse(&format!("name: a\n{fields}")).unwrap();

            let error = check(dir.path(), &project, &["run".to_owned()].into()).err();
            let message = error.map_or_default(|error| error.to_string());
            assert_eq!(message.is_empty(), cause.is_none(), "{fields}: {message}");
            assert!(message.contains(cause.unwrap_or_default()), "{message}");
        }
    }
}
