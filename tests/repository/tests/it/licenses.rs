//! Checks the licenses and sources of all dependencies against `deny.toml`, without requiring cargo-deny.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::workspace::{metadata, read};

/// The only permitted source of crates.
const REGISTRY: &str = "registry+https://github.com/rust-lang/crates.io-index";

/// Returns the `allow` list of `deny.toml`.
fn allowed() -> BTreeSet<String> {
    let text = read("deny.toml");
    let (_, list) = text.split_once("\nallow = [").unwrap();
    let (list, _) = list.split_once(']').unwrap();
    list.split('"')
        .skip(1)
        .step_by(2)
        .map(str::to_owned)
        .collect()
}

/// True if an SPDX expression can be met with allowed licenses. `/` is how older crates write OR.
fn is_allowed(expression: &str, allowed: &BTreeSet<String>) -> bool {
    let spaced = expression
        .replace('(', " ( ")
        .replace(')', " ) ")
        .replace('/', " OR ");
    let tokens: Vec<&str> = spaced.split_whitespace().collect();
    let (met, rest) = or_expression(&tokens, allowed);
    assert!(rest.is_empty(), "invalid SPDX expression: {expression}");

    met
}

fn or_expression<'a, 'w>(
    tokens: &'w [&'a str],
    allowed: &BTreeSet<String>,
) -> (bool, &'w [&'a str]) {
    let (mut met, mut rest) = and_expression(tokens, allowed);
    while let ["OR", more @ ..] = rest {
        let (other, after) = and_expression(more, allowed);
        met = met || other;
        rest = after;
    }
    (met, rest)
}

fn and_expression<'a, 'w>(
    tokens: &'w [&'a str],
    allowed: &BTreeSet<String>,
) -> (bool, &'w [&'a str]) {
    let (mut met, mut rest) = operand(tokens, allowed);
    while let ["AND", more @ ..] = rest {
        let (other, after) = operand(more, allowed);
        met = met && other;
        rest = after;
    }
    (met, rest)
}

fn operand<'a, 'w>(tokens: &'w [&'a str], allowed: &BTreeSet<String>) -> (bool, &'w [&'a str]) {
    match tokens {
        ["(", inner @ ..] => {
            let (met, rest) = or_expression(inner, allowed);
            (met, rest.strip_prefix(&[")"]).unwrap_or(rest))
        }
        [license, "WITH", exception, rest @ ..] => (
            allowed.contains(&format!("{license} WITH {exception}")),
            rest,
        ),
        [license, rest @ ..] => (allowed.contains(*license), rest),
        [] => (false, tokens),
    }
}

#[test]
fn crates_have_allowed_licenses_and_sources() {
    let metadata = metadata(&[]);
    let allowed = allowed();
    let mut third_party = 0;
    let mut violations = Vec::new();
    for package in metadata["packages"].as_array().unwrap() {
        // Workspace members have no source.
        let Some(source) = package["source"].as_str() else {
            continue;
        };

        third_party += 1;
        let license = package["license"].as_str().unwrap_or_default();
        if source != REGISTRY || !is_allowed(license, &allowed) {
            violations.push(format!(
                "{} {}: '{license}' from {source}",
                package["name"], package["version"]
            ));
        }
    }

    assert!(
        third_party > 100,
        "only {third_party} packages were checked"
    );
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Tools under MPL-2.0 that are never distributed: axe-core runs in tests, and Vite minifies styles with Lightning CSS.
fn is_undistributed_tool(path: &str) -> bool {
    path == "node_modules/axe-core" || path.starts_with("node_modules/lightningcss")
}

#[test]
fn npm_packages_have_allowed_licenses() {
    let text = read("console/package-lock.json");
    let lock: Value = serde_json::from_str(&text).unwrap();
    let allowed = allowed();
    let packages = lock["packages"].as_object().unwrap();

    // The entry with an empty path is the console itself.
    let third_party = packages
        .iter()
        .filter(|(path, _)| !path.is_empty() && !is_undistributed_tool(path));
    let mut violations = Vec::new();
    for (path, package) in third_party {
        let license = package["license"].as_str().unwrap_or_default();
        if !is_allowed(license, &allowed) || !package["integrity"].is_string() {
            violations.push(format!(
                "{path}: '{license}', digest {}",
                package["integrity"]
            ));
        }
    }

    assert!(
        packages.len() > 50,
        "only {} packages were checked",
        packages.len()
    );
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn evaluates_spdx_expressions() {
    let allowed: BTreeSet<String> = ["MIT", "Zlib", "Apache-2.0 WITH LLVM-exception"]
        .map(str::to_owned)
        .into();
    for met in [
        "MIT",
        "GPL-3.0 OR MIT",
        "MIT/GPL-3.0",
        "(GPL-3.0 OR MIT) AND Zlib",
        "Apache-2.0 WITH LLVM-exception OR X",
    ] {
        assert!(is_allowed(met, &allowed), "{met}");
    }

    for not in [
        "GPL-3.0",
        "MIT AND GPL-3.0",
        "(MIT OR Zlib) AND X",
        "Apache-2.0",
        "GPL-3.0 OR MIT AND X",
        "",
    ] {
        assert!(!is_allowed(not, &allowed), "{not}");
    }
}
