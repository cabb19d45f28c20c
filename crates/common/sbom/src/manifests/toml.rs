//! Reads the lock files that Cargo, Poetry and uv generate, which have one key on each line, and the names in their manifests.

use crate::inventory::{Component, Ecosystem, Inventory, ReadError};

/// The value of `key`, without quotes, before the next table begins.
fn value<'a>(table: &'a str, key: &str) -> Option<&'a str> {
    let pairs = table.lines().take_while(|line| !line.starts_with('['));
    let (_, text) = pairs
        .filter_map(|line| line.split_once('='))
        .find(|(name, _)| name.trim() == key)?;
    Some(text.trim().trim_matches('"'))
}

/// All crates in the first of the `locks` that covers the package or workspace with this `Cargo.toml`.
pub(super) fn locked_crates(manifest: &str, locks: &[&str]) -> Option<Vec<Component>> {
    let name = manifest
        .split_once("[package]")
        .and_then(|(_, table)| value(table, "name"));
    let lock = locks
        .iter()
        .find(|lock| name.is_none_or(|name| lock.contains(&format!("name = \"{name}\""))))?;

    let names = lock
        .split("[[package]]")
        .filter_map(|table| value(table, "name"));
    Some(
        names
            .map(|name| Component::new(Ecosystem::Cargo, name, None))
            .collect(),
    )
}

/// The direct dependencies in `Cargo.toml` or `pyproject.toml`, without their versions.
pub(super) fn read_names(ecosystem: Ecosystem, text: &str) -> Vec<Component> {
    let mut components = Vec::new();
    let mut table = "";
    let mut is_in_list = false;

    for (number, line) in (1..).zip(text.lines()) {
        let line = line.split('#').next().unwrap_or_default().trim();
        let mut names: Vec<&str> = Vec::new();

        if is_in_list || (table == "project" && line.starts_with("dependencies")) {
            let quote = line
                .chars()
                .find(|character| matches!(character, '"' | '\''))
                .unwrap_or('"');
            let requirements = line.split(quote).skip(1).step_by(2);
            names.extend(requirements.filter_map(|text| {
                text.split(['[', '(', '=', '<', '>', '~', '!', '@', ';', ' '])
                    .next()
            }));
            is_in_list = !line.ends_with(']');
        } else if line.starts_with('[') {
            table = line.trim_matches(['[', ']']);
            names.extend(table.strip_prefix("dependencies."));
        } else if table.rsplit('.').next() == Some("dependencies")
            && !table.starts_with("workspace")
            && let Some((key, rest)) = line.split_once('=')
        {
            let renamed = rest
                .split_once("package = \"")
                .and_then(|(_, name)| name.split('"').next());
            names.extend(renamed.or_else(|| key.trim().trim_matches('"').split('.').next()));
        }

        for name in names
            .into_iter()
            .filter(|name| *name != "python" && name.starts_with(char::is_alphanumeric))
        {
            components.push(Component {
                line: Some(number),
                ..Component::new(ecosystem, name, None)
            });
        }
    }

    components
}

pub(super) fn read_lock(ecosystem: Ecosystem, text: &str) -> Result<Inventory, ReadError> {
    const INVALID: ReadError = ReadError::Format("a generated lock file");
    if !text.contains("[[package]]") && !text.contains("package = []") {
        return Err(INVALID);
    }

    let mut inventory = Inventory::default();
    let mut line = 1;
    for (index, table) in text.split("[[package]]").enumerate() {
        // A crate without a source is the project's own.
        if index > 0 && (ecosystem != Ecosystem::Cargo || value(table, "source").is_some()) {
            let name = value(table, "name").ok_or(INVALID)?;
            inventory.components.push(Component {
                line: Some(line),
                ..Component::new(ecosystem, name, value(table, "version"))
            });
        }
        line += table.matches('\n').count();
    }

    Ok(inventory)
}
