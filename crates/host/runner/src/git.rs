//! Drives `git`: resolves a branch, checks a commit out, and reads its time.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use data_encoding::BASE64;
use dujiang_release::build::Repository;
use dujiang_release::project::{NODE_DIR, PROJECT_FILE, PYTHON_DIR};
use dujiang_release::release::{Provenance, is_commit};
use jiff::Timestamp;

use crate::error::GitError;
use crate::log::Log;
use crate::step;

/// Less than the control plane waits for an agent.
const RESOLVE_TIMEOUT_S: &str = "4";
const FETCH_TIMEOUT: Duration = Duration::from_secs(600);
const IGNORE_FILE: &str = ".dujiangignore";
const ALWAYS_IGNORED: [&str; 4] = [PYTHON_DIR, NODE_DIR, "__pycache__", ".dujiang"];

/// The token is in the environment of this command only.
fn authenticate(command: &mut Command, repository: &Repository) {
    command
        .env("GIT_ALLOW_PROTOCOL", "file:git:http:https:ssh")
        .env("GIT_TERMINAL_PROMPT", "0");
    if let Some(token) = &repository.token {
        let header = format!(
            "Authorization: Basic {}",
            BASE64.encode(format!("dujiang:{}", token.0).as_bytes())
        );
        command
            .env("GIT_CONFIG_COUNT", "1")
            .env("GIT_CONFIG_KEY_0", "http.extraHeader")
            .env("GIT_CONFIG_VALUE_0", header);
    }
}

fn output(command: &mut Command) -> Result<String, GitError> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(|error| GitError::Start { error })?;
    match String::from_utf8_lossy(&output.stderr).lines().next() {
        _ if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Some(line) => Err(GitError::Failed {
            stderr: line.trim_start_matches("fatal: ").to_owned(),
        }),
        None => Err(GitError::TimedOut),
    }
}

/// `command` makes a command with the pipeline's environment.
pub(crate) fn resolve(
    command: impl Fn(&str) -> Command,
    repository: &Repository,
) -> Result<String, GitError> {
    let source = &repository.source;
    let mut git = command("timeout");
    let reference = format!("refs/heads/{}", source.branch);
    authenticate(
        git.args([
            RESOLVE_TIMEOUT_S,
            "git",
            "ls-remote",
            "--",
            &source.url,
            &reference,
        ]),
        repository,
    );

    let listing = output(&mut git).map_err(|cause| GitError::Unreadable {
        url: source.url.clone(),
        cause: Box::new(cause),
    })?;
    let head = listing
        .lines()
        .filter_map(|line| line.split_once('\t'))
        .find(|(commit, name)| *name == reference && is_commit(commit));
    head.map(|(commit, _)| commit.to_owned())
        .ok_or_else(|| GitError::NoBranch {
            url: source.url.clone(),
            branch: source.branch.clone(),
        })
}

/// Checks a commit of the branch out into the commands' working directory.
pub(crate) fn check_out(
    command: impl Fn(&str) -> Command,
    repository: &Repository,
    commit: &str,
    log: &Log,
) -> Result<(), GitError> {
    let branch = format!("refs/heads/{}", repository.source.branch);
    // The branch may have advanced since the commit was resolved.
    let fetch = [
        "fetch",
        "-q",
        "--depth=100",
        "--",
        &repository.source.url,
        &branch,
    ];

    for args in [
        &["init", "-q", "-b", "main"][..],
        &fetch,
        &["checkout", "-q", "--detach", commit],
    ] {
        let mut git = command("git");
        authenticate(git.args(args), repository);
        step::run(git, FETCH_TIMEOUT, log).map_err(|cause| GitError::Checkout {
            subcommand: args[0].to_owned(),
            cause,
        })?;
    }

    Ok(())
}

/// The paths below `dir` that neither a `.gitignore` nor its `.dujiangignore` excludes, and that are not installed dependencies.
///
/// `scratch` is an empty directory with an absolute path. `dir` need not be in a repository.
pub fn unignored_files(dir: &Path, scratch: &Path) -> Result<Vec<String>, GitError> {
    let list = |options: &[&str]| -> Result<Vec<String>, GitError> {
        let mut git = Command::new("git");
        // With an empty index, the patterns apply to tracked files too.
        git.current_dir(dir)
            .env("GIT_INDEX_FILE", scratch.join("index"));
        git.args(options)
            .args(["ls-files", "-z", "--others", "--exclude-standard"]);
        git.args(ALWAYS_IGNORED.map(|name| format!("--exclude={name}")));

        // Patterns in a file of this option would be relative to the repository instead of `dir`.
        if !options.is_empty() && dir.join(IGNORE_FILE).exists() {
            git.args(["--exclude-from", IGNORE_FILE]);
        }

        let listing = output(&mut git)?;
        Ok(listing.split_terminator('\0').map(str::to_owned).collect())
    };

    output(
        Command::new("git")
            .args(["init", "-q", "--bare"])
            .arg(scratch),
    )?;
    let mut names = list(&[&format!("--git-dir={}", scratch.display()), "--work-tree=."])?;

    // The patterns of an enclosing repository count too, unless they exclude the whole project.
    let enclosing = BTreeSet::from_iter(list(&[]).unwrap_or_default());
    if enclosing.contains(PROJECT_FILE) {
        names.retain(|name| enclosing.contains(name));
    }

    // Git lists a nested repository as a directory.
    let mut files = Vec::new();
    for name in names {
        if name.ends_with('/') {
            let nested = unignored_files(&dir.join(&name), scratch)?;
            files.extend(nested.iter().map(|file| format!("{name}{file}")));
        } else {
            files.push(name);
        }
    }

    Ok(files)
}

/// The commit that is checked out in `dir`, and whether tracked files below `dir` differ from it.
pub fn commit_of(dir: &Path) -> Result<(Provenance, bool), GitError> {
    let git = |args: &[&str]| output(Command::new("git").current_dir(dir).args(args));
    let line = git(&["log", "-1", "--format=%H %ct"])?;
    let (commit, seconds) = line.trim().split_once(' ').unwrap_or_default();
    let committed_at = seconds
        .parse()
        .ok()
        .and_then(|seconds| Timestamp::from_second(seconds).ok())
        .ok_or(GitError::InvalidTime)?;
    let is_modified = !git(&["status", "--porcelain", "--untracked-files=no", "."])?.is_empty();

    Ok((
        Provenance {
            commit: commit.to_owned(),
            committed_at,
            image: None,
        },
        is_modified,
    ))
}
