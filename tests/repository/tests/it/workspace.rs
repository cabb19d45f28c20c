//! Access to the workspace's files and Cargo metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;

/// A directed graph as adjacency sets.
pub(crate) type Graph = BTreeMap<String, BTreeSet<String>>;

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .canonicalize()
        .unwrap()
}

pub(crate) fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

/// Returns a Rust file without its trailing unit tests.
pub(crate) fn read_without_tests(path: &str) -> String {
    read(path).split("mod tests {").next().unwrap().to_owned()
}

/// Lists the source files under `dir` whose names end with `suffix`, relative to the workspace root.
pub(crate) fn files(dir: &str, suffix: &str) -> Vec<String> {
    let root = root();
    let mut pending = vec![root.join(dir)];
    let mut files = Vec::new();
    while let Some(dir) = pending.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy();
            if name.starts_with('.') || ["target", "node_modules", "dist"].contains(&&*name) {
                continue;
            }

            if path.is_dir() {
                pending.push(path);
            } else if name.ends_with(suffix) {
                files.push(path.strip_prefix(&root).unwrap().display().to_string());
            }
        }
    }

    assert!(!files.is_empty(), "no *{suffix} under {dir}");
    files
}

fn run(program: &str, args: &[&str]) -> String {
    let output = Command::new(program)
        .args(args)
        .current_dir(root())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{program}: {}",
        String::from_utf8_lossy(&output.stderr)
    );

    String::from_utf8(output.stdout).unwrap()
}

/// Runs `cargo metadata` with additional arguments.
pub(crate) fn metadata(args: &[&str]) -> Value {
    let args = [&["metadata", "--format-version", "1", "--locked"], args].concat();
    serde_json::from_str(&run(env!("CARGO"), &args)).unwrap()
}

/// Returns the normal dependencies on this platform. Workspace members are named by their directory.
pub(crate) fn dependencies() -> Graph {
    // Cargo needs seconds to resolve the graph, so the tests of one process share the result.
    static GRAPH: LazyLock<Graph> = LazyLock::new(resolve_dependencies);
    GRAPH.clone()
}

fn resolve_dependencies() -> Graph {
    let metadata = metadata(&[
        "--filter-platform",
        run("rustc", &["--print", "host-tuple"]).trim(),
    ]);
    let mut names = BTreeMap::new();
    for package in metadata["packages"].as_array().unwrap() {
        let name = if package["source"].is_null() {
            let manifest = Path::new(package["manifest_path"].as_str().unwrap());
            manifest
                .parent()
                .unwrap()
                .strip_prefix(root())
                .unwrap()
                .to_str()
        } else {
            package["name"].as_str()
        };
        names.insert(package["id"].as_str(), name.unwrap());
    }

    let mut graph = Graph::new();
    for node in metadata["resolve"]["nodes"].as_array().unwrap() {
        let edges = graph
            .entry(names[&node["id"].as_str()].to_owned())
            .or_default();
        for dependency in node["deps"].as_array().unwrap() {
            if dependency["dep_kinds"]
                .as_array()
                .unwrap()
                .iter()
                .any(|kind| kind["kind"].is_null())
            {
                edges.insert(names[&dependency["pkg"].as_str()].to_owned());
            }
        }
    }

    graph
}

/// Returns the nodes reachable from `start` over at least one edge.
pub(crate) fn reachable<'a>(graph: &'a Graph, start: &'a str) -> BTreeSet<&'a str> {
    let mut visited = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(node) = pending.pop() {
        let successors = graph.get(node).into_iter().flatten().map(String::as_str);
        pending.extend(successors.filter(|successor| visited.insert(*successor)));
    }
    visited
}
