//! Fails a build whose project has a lock file that neither npm nor pip reads, and that nothing else would honor.

use std::path::Path;

use crate::error::RunError;

/// Each lock file with its tool, and a `build` command that installs from the lock file.
#[rustfmt::skip]
const NODE_LOCKS: [(&str, &str, &str); 4] = [
    ("pnpm-lock.yaml", "pnpm", "npx --yes pnpm@10 install --frozen-lockfile"),
    ("yarn.lock", "yarn", "npx --yes yarn install --frozen-lockfile"),
    ("bun.lock", "bun", "npx --yes bun install --frozen-lockfile"),
    ("bun.lockb", "bun", "npx --yes bun install --frozen-lockfile"),
];

/// Each lock file with its tool, and the command that exports the lock file. `locked.py` checks the same files.
#[rustfmt::skip]
const PYTHON_LOCKS: [(&str, &str, &str); 5] = [
    ("uv.lock", "uv", "uv export --no-dev --no-hashes"),
    ("poetry.lock", "poetry", "poetry export"),
    ("Pipfile.lock", "pipenv", "pipenv requirements"),
    ("pdm.lock", "pdm", "pdm export --prod"),
    ("pylock.toml", "uv", "pip freeze"),
];

/// Whether the `build` command runs the tool, as in `npx pnpm@10 install`.
fn runs_tool(build: &str, tool: &str) -> bool {
    build
        .split(|character: char| character.is_whitespace() || "@;&|()/".contains(character))
        .any(|word| word == tool)
}

/// Whether the `build` command installs `node_modules` from another lock file than npm's, so that npm must not run.
pub(super) fn replaces_npm(dir: &Path, build: &str) -> bool {
    NODE_LOCKS
        .iter()
        .any(|(file, tool, _)| dir.join(file).is_file() && runs_tool(build, tool))
}

/// Fails if a lock file in `dir` would be ignored. `build` is the project's build command, or empty.
pub(super) fn check(dir: &Path, build: &str) -> Result<(), RunError> {
    let exists = |file: &str| dir.join(file).is_file();

    // A `package-lock.json` does not help, because it can pin other versions than the lock file beside it.
    if exists("package.json")
        && !replaces_npm(dir, build)
        && let Some((file, _, command)) = NODE_LOCKS.into_iter().find(|(file, ..)| exists(file))
    {
        return Err(RunError::NodeLock { file, command });
    }

    // With a `requirements.txt`, the step `pip` compares the installed versions with the lock file.
    let ignored = PYTHON_LOCKS
        .into_iter()
        .find(|(file, tool, _)| exists(file) && !runs_tool(build, tool));
    match ignored {
        Some((file, _, command)) if !exists("requirements.txt") => {
            Err(RunError::PythonLock { file, command })
        }
        _ => Ok(()),
    }
}
