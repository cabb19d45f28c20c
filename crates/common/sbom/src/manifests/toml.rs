//! Reads the lock files that Cargo, Poetry and uv generate, which have one key on each line.

use crate::inventory::{Component, Ecosystem, Inventory, ReadError};

/// The value of `key`, without quotes, before the next table begins.
fn value<'a>(table: &'a str, key: &str) -> Option<&'a str> {
    let pairs = table.lines().take_while(|line| !line.starts_with('['));
    let (_, text) = pairs
        .filter_map(|line| line.split_once('='))
        .find(|(name, _)| name.trim() == key)?;
    Some(text.trim().trim_matches('"'))
}

/// Whether one of the `locks` covers the package or workspace with this `Cargo.toml`.
pub(super) fn is_locked(manifest: &str, locks: &[&str]) -> bool {
    let name = manifest
        .split_once("[package]")
        .and_then(|(_, table)| value(table, "name"));
    locks
        .iter()
        .any(|lock| name.is_none_or(|name| lock.contains(&format!("name = \"{name}\""))))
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
