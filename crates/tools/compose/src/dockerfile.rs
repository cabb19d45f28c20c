//! What a Dockerfile adds to its base image, as far as that needs no build.

use std::fs;
use std::path::{Path, PathBuf};

use parse_dockerfile::{Command, Instruction, Source, UnescapedString};

use crate::error::Problem;
use crate::variables::{Unset, Variables, expand};

/// The programs of `RUN` that prepare directories, owners or the time zone, for which a sandbox has its own means.
const PREPARATIONS: [&str; 8] = [
    "addgroup", "adduser", "chmod", "chown", "groupadd", "mkdir", "touch", "useradd",
];

#[derive(Debug, Default)]
pub(crate) struct Dockerfile {
    pub(crate) base: String,
    /// Each file or directory of the project, with its path in the image. The file need not exist.
    pub(crate) copies: Vec<(PathBuf, PathBuf)>,
    pub(crate) environment: Variables,
    pub(crate) workdir: Option<PathBuf>,
    pub(crate) entrypoint: Vec<String>,
    pub(crate) command: Vec<String>,
    pub(crate) ports: Vec<u16>,
    /// The first instruction that only a real build can carry out.
    pub(crate) needs_build: Option<String>,
}

impl Dockerfile {
    pub(crate) fn parse(
        text: &str,
        context: &Path,
        arguments: &Variables,
    ) -> Result<Self, Problem> {
        let parsed = parse_dockerfile::parse(text)
            .map_err(|error| Problem::Syntax(format!("the Dockerfile: {error}")))?;
        let mut file = Self::default();
        let mut known = Variables::new();

        for instruction in &parsed.instructions {
            let expanded = |word: &UnescapedString<'_>| expand(&word.value, &known, Unset::Empty);
            match instruction {
                Instruction::From(from) => {
                    file = Self {
                        base: expanded(&from.image)?,
                        ..Self::default()
                    };
                }
                Instruction::Arg(arg) => {
                    for (name, default) in assignments(&arg.arguments.value, &known)? {
                        let value = arguments.get(&name).cloned().unwrap_or(default);
                        known.insert(name, value);
                    }
                }
                Instruction::Env(env) => {
                    file.environment
                        .extend(assignments(&env.arguments.value, &known)?);
                    known.extend(file.environment.clone());
                }
                Instruction::Workdir(workdir) => {
                    file.workdir = Some(file.inside(&expanded(&workdir.arguments)?));
                }
                Instruction::Expose(expose) => {
                    for port in &expose.arguments {
                        file.ports
                            .extend(expanded(port)?.trim_end_matches("/tcp").parse::<u16>());
                    }
                }
                Instruction::Entrypoint(entrypoint) => {
                    file.entrypoint = words(&entrypoint.arguments);
                }
                Instruction::Cmd(command) => file.command = words(&command.arguments),
                Instruction::Add(add) => file.copy(&add.src, &add.dest, context, &known)?,
                Instruction::Copy(copy)
                    if copy.options.iter().any(|flag| flag.name.value == "from") =>
                {
                    file.needs_build.get_or_insert("COPY --from".to_owned());
                }
                Instruction::Copy(copy) => file.copy(&copy.src, &copy.dest, context, &known)?,
                Instruction::Run(run) => file.run(&words(&run.arguments).join(" "), &known)?,
                _ => {}
            }
        }
        Ok(file)
    }

    fn inside(&self, path: &str) -> PathBuf {
        let workdir = self.workdir.as_deref().unwrap_or(Path::new("/"));
        workdir.join(path).components().collect()
    }

    fn run(&mut self, script: &str, known: &Variables) -> Result<(), Problem> {
        let script = script.replace("\\\r\n", " ").replace("\\\n", " ");
        for command in script.split(['&', ';']) {
            let mut words = command
                .split_whitespace()
                .map(|word| word.trim_matches(['\'', '"']));
            let program =
                words.find(|word| !matches!(word.rsplit('/').next(), Some("sh" | "bash" | "-c")));
            if let Some((_, zone)) = command.split_once("/usr/share/zoneinfo/") {
                let zone = expand(
                    zone.split_whitespace().next().unwrap_or_default(),
                    known,
                    Unset::Empty,
                )?;
                self.environment.entry("TZ".to_owned()).or_insert(zone);
            } else if program.is_some_and(|program| !PREPARATIONS.contains(&program))
                && !command.contains("/etc/timezone")
            {
                self.needs_build.get_or_insert(format!(
                    "RUN {}",
                    command.trim().trim_start_matches("/bin/sh -c ")
                ));
            }
        }
        Ok(())
    }

    fn copy(
        &mut self,
        sources: &[Source<'_>],
        target: &UnescapedString<'_>,
        context: &Path,
        known: &Variables,
    ) -> Result<(), Problem> {
        let target = expand(&target.value, known, Unset::Empty)?;
        let place = self.inside(&target);
        let is_directory = target.ends_with(['/', '.'])
            || sources.len() > 1
            || self.workdir.as_ref() == Some(&place);

        for source in sources {
            let pattern = match source {
                Source::Path(path) => expand(&path.value, known, Unset::Empty)?,
                _ => "<<".to_owned(),
            };
            // `ADD` downloads a URL, and unpacks an archive.
            if ["<<", "://", ".tar", ".tgz"]
                .iter()
                .any(|mark| pattern.contains(mark))
            {
                self.needs_build.get_or_insert(format!("ADD {pattern}"));
                continue;
            }

            for path in matching(
                &context
                    .join(pattern.trim_start_matches('/'))
                    .components()
                    .collect::<PathBuf>(),
            ) {
                let name = path.file_name().filter(|_| is_directory && !path.is_dir());
                let place = name.map_or_else(|| place.clone(), |name| place.join(name));
                self.copies.push((path, place));
            }
        }
        Ok(())
    }
}

/// The paths that match a `*` in the last part of `pattern`; the pattern itself if there are none.
fn matching(pattern: &Path) -> Vec<PathBuf> {
    let name = pattern.file_name().unwrap_or_default().to_string_lossy();
    let (Some((start, end)), Some(dir)) = (name.split_once('*'), pattern.parent()) else {
        return vec![pattern.to_owned()];
    };

    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let is_match = |name: &str| {
        name.strip_prefix(start)
            .is_some_and(|rest| rest.ends_with(end))
    };
    let mut paths: Vec<PathBuf> = entries
        .filter(|entry| is_match(&entry.file_name().to_string_lossy()))
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    if paths.is_empty() {
        vec![pattern.to_owned()]
    } else {
        paths
    }
}

/// Reads `A=1 B="2 3"`, or the older `A 1 2`.
fn assignments(text: &str, known: &Variables) -> Result<Vec<(String, String)>, Problem> {
    let words = shlex::split(text)
        .ok_or_else(|| Problem::Syntax("the Dockerfile has a quote without an end".to_owned()))?;
    let pairs = match words.split_first() {
        Some((name, rest)) if !name.contains('=') => vec![format!("{name}={}", rest.join(" "))],
        _ => words,
    };
    let pairs = pairs.iter().filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(name, value)| Ok((name.to_owned(), expand(value, known, Unset::Empty)?)))
        .collect()
}

fn words(command: &Command<'_>) -> Vec<String> {
    match command {
        Command::Exec(words) => words
            .value
            .iter()
            .map(|word| word.value.to_string())
            .collect(),
        Command::Shell(script) => ["/bin/sh", "-c", script.value].map(str::to_owned).into(),
        _ => Vec::new(),
    }
}
