//! Licences and origins of everything linked in, by the rules of `deny.toml`. `cargo deny` checks the same and more
//! where it is installed; this holds everywhere.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// The only place dependencies may come from.
const REGISTRY: &str = "registry+https://github.com/rust-lang/crates.io-index";

fn workspace() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The list `allow` of `deny.toml`.
fn allowed() -> BTreeSet<String> {
    let text = std::fs::read_to_string(workspace().join("deny.toml")).unwrap();
    let (_, list) = text.split_once("\nallow = [").unwrap();
    let (list, _) = list.split_once(']').unwrap();
    list.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

/// True if an SPDX expression can be met with allowed licences. `/` is how older crates write OR.
fn is_met(expression: &str, allowed: &BTreeSet<String>) -> bool {
    let spaced = expression.replace('(', " ( ").replace(')', " ) ").replace('/', " OR ");
    let words: Vec<&str> = spaced.split_whitespace().collect();
    let (met, rest) = any(&words, allowed);
    assert!(rest.is_empty(), "cannot be understood: {expression}");
    met
}

fn any<'a, 'w>(words: &'w [&'a str], allowed: &BTreeSet<String>) -> (bool, &'w [&'a str]) {
    let (mut met, mut rest) = all(words, allowed);
    while let ["OR", more @ ..] = rest {
        let (other, after) = all(more, allowed);
        (met, rest) = (met || other, after);
    }
    (met, rest)
}

fn all<'a, 'w>(words: &'w [&'a str], allowed: &BTreeSet<String>) -> (bool, &'w [&'a str]) {
    let (mut met, mut rest) = one(words, allowed);
    while let ["AND", more @ ..] = rest {
        let (other, after) = one(more, allowed);
        (met, rest) = (met && other, after);
    }
    (met, rest)
}

fn one<'a, 'w>(words: &'w [&'a str], allowed: &BTreeSet<String>) -> (bool, &'w [&'a str]) {
    match words {
        ["(", inner @ ..] => {
            let (met, rest) = any(inner, allowed);
            (met, rest.strip_prefix(&[")"]).unwrap_or(rest))
        }
        [license, "WITH", exception, rest @ ..] => {
            (allowed.contains(&format!("{license} WITH {exception}")), rest)
        }
        [license, rest @ ..] => (allowed.contains(*license), rest),
        [] => (false, words),
    }
}

#[test]
fn everything_comes_from_the_registry_under_a_licence_we_allow() {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--locked"])
        .current_dir(workspace())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let allowed = allowed();
    let (mut foreign, mut bad) = (0, Vec::new());
    for package in metadata["packages"].as_array().unwrap() {
        // Without a source it is one of our own.
        let Some(source) = package["source"].as_str() else { continue };
        foreign += 1;
        let license = package["license"].as_str().unwrap_or_default();
        if source != REGISTRY || !is_met(license, &allowed) {
            bad.push(format!("{} {}: '{license}' from {source}", package["name"], package["version"]));
        }
    }
    assert!(foreign > 100, "only {foreign} packages were looked at");
    assert!(bad.is_empty(), "{bad:#?}");
}

/// What is used in tests, and is no part of anything that is handed on. The first one looks at pages: MPL-2.0. The other one is
/// part of an identity provider, and says only in its readme that it is under the MIT licence.
const ONLY_IN_TESTS: [&str; 2] = ["node_modules/axe-core", "node_modules/only"];

#[test]
fn so_does_what_the_console_is_built_with() {
    let text = std::fs::read_to_string(workspace().join("console/package-lock.json")).unwrap();
    let lock: Value = serde_json::from_str(&text).unwrap();
    let allowed = allowed();
    let packages = lock["packages"].as_object().unwrap();
    // The one without a path is the console itself.
    let foreign =
        packages.iter().filter(|(path, _)| !path.is_empty() && !ONLY_IN_TESTS.contains(&path.as_str()));
    let mut bad = Vec::new();
    for (path, package) in foreign {
        let license = package["license"].as_str().unwrap_or_default();
        if !is_met(license, &allowed) || !package["integrity"].is_string() {
            bad.push(format!("{path}: '{license}', digest {}", package["integrity"]));
        }
    }
    assert!(packages.len() > 50, "only {} packages were looked at", packages.len());
    assert!(bad.is_empty(), "{bad:#?}");
}

#[test]
fn expressions_mean_what_they_say() {
    let allowed: BTreeSet<String> =
        ["MIT", "Zlib", "Apache-2.0 WITH LLVM-exception"].map(str::to_owned).into();
    for met in [
        "MIT",
        "GPL-3.0 OR MIT",
        "MIT/GPL-3.0",
        "(GPL-3.0 OR MIT) AND Zlib",
        "Apache-2.0 WITH LLVM-exception OR X",
    ] {
        assert!(is_met(met, &allowed), "{met}");
    }
    for not in ["GPL-3.0", "MIT AND GPL-3.0", "(MIT OR Zlib) AND X", "Apache-2.0", "GPL-3.0 OR MIT AND X", ""]
    {
        assert!(!is_met(not, &allowed), "{not}");
    }
}
