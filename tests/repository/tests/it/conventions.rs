//! Enforces the source and documentation conventions of `CONTRIBUTING.md`.

use crate::workspace::{files, metadata, read, read_without_tests, root};

/// The hard limit for a file without its unit tests. Most files stay under 500 lines.
const MAX_LINES: usize = 800;

#[track_caller]
fn assert_none(rule: &str, violations: impl IntoIterator<Item = String>) {
    let violations: Vec<_> = violations.into_iter().collect();
    assert!(violations.is_empty(), "{rule}:\n{}", violations.join("\n"));
}

#[test]
fn files_are_small() {
    let large = files("", ".rs")
        .into_iter()
        .filter(|file| read_without_tests(file).lines().count() > MAX_LINES);
    assert_none("split these files", large);
}

#[test]
fn files_start_with_a_module_comment() {
    assert_none(
        "add a //! comment",
        files("", ".rs")
            .into_iter()
            .filter(|file| !read(file).starts_with("//!")),
    );
}

/// Checks that log messages are constant texts, with variable data in fields. A support bundle contains the messages of
/// the platform's log lines, but few of their fields.
#[test]
fn log_messages_are_constants() {
    let mut violations = Vec::new();
    for file in files("crates", ".rs")
        .into_iter()
        .filter(|file| file.contains("/src/"))
    {
        let source = read_without_tests(&file);
        let calls = ["info!(", "warn!(", "error!("]
            .into_iter()
            .flat_map(|name| source.split(name).skip(1));

        for arguments in calls.filter_map(arguments_of_call) {
            let message = arguments.rsplit('"').nth(1).unwrap_or_default();
            if message.contains('{') {
                violations.push(format!("{file}: {message}"));
            }
        }
    }

    assert_none("move the values to fields", violations);
}

/// Cuts the text that follows an opening parenthesis at the matching closing parenthesis.
fn arguments_of_call(source: &str) -> Option<&str> {
    let mut depth = 1;
    let end = source.find(|character: char| {
        depth += i32::from(character == '(') - i32::from(character == ')');
        depth == 0
    })?;
    Some(&source[..end])
}

/// Checks that the platform's crates do not mention the bank's concepts or binaries. Help texts may use `bank` as an
/// example of an application name.
#[test]
fn platform_has_no_bank_knowledge() {
    let terms = [
        "dujiang-bank",
        "dujiang_bank",
        "ledger",
        "posting",
        "deposit",
        "payment",
        "trial balance",
        "cny",
    ];

    let mut violations = Vec::new();
    for file in [files("crates", ".rs"), files("crates", ".sql")].concat() {
        if file.contains("/src/") && !file.ends_with("tests.rs") {
            let source = read_without_tests(&file).to_lowercase();
            violations.extend(
                terms
                    .iter()
                    .filter(|term| source.contains(**term))
                    .map(|term| format!("{file}: {term}")),
            );
        }
    }

    assert_none("move this to apps/bank", violations);
}

/// Checks that no crate has more than one integration test binary, because each binary is linked separately with all of
/// its crate's dependencies.
#[test]
fn crates_have_at_most_one_integration_test_binary() {
    for package in metadata(&["--no-deps"])["packages"].as_array().unwrap() {
        let targets = package["targets"].as_array().unwrap();
        let tests = targets
            .iter()
            .filter(|target| target["kind"][0] == "test")
            .count();
        assert!(
            tests <= 1,
            "{} has {tests}; make them modules of tests/it/main.rs",
            package["name"]
        );
    }
}

/// Checks that every test which the documentation cites exists. A table cell cites tests as "`first`, `second` in
/// `PATH`".
#[test]
fn cited_tests_exist() {
    let mut missing = Vec::new();
    for page in ["reference/invariants", "security/input"] {
        let text = read(&format!("docs/{page}.md"));
        let cells = text.lines().filter_map(|row| row.rsplit('|').nth(1));

        for citation in cells.flat_map(|cell| cell.split("<br>")) {
            let mut names = Vec::new();
            for span in citation.split('`').skip(1).step_by(2) {
                if !span.contains('/') {
                    names.push(span);
                    continue;
                }

                let source = read(span);
                let is_missing = |name: &&str| !source.contains(name);
                missing.extend(
                    names
                        .drain(..)
                        .filter(is_missing)
                        .map(|name| format!("{page}.md: {name} in {span}")),
                );
            }
        }
    }

    assert_none("cite a test that exists", missing);
}

#[test]
fn documentation_links_and_paths_exist() {
    let mut broken = Vec::new();
    for file in files("", ".md") {
        let text = read(&file);
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split([')', '#']).next());
        let links = links.filter(|link| {
            !link.contains(':') && !root().join(&file).with_file_name(link).exists()
        });
        let spans = text.split('`').filter_map(|span| span.split('#').next());
        let paths = spans.filter(|span| {
            ["crates/", "apps/", "docs/", "scripts/"]
                .iter()
                .any(|dir| span.starts_with(dir))
                && !span.contains(|character: char| {
                    character.is_uppercase()
                        || character.is_whitespace()
                        || "*{:".contains(character)
                })
                && !root().join(span).exists()
        });

        broken.extend(links.chain(paths).map(|target| format!("{file}: {target}")));
    }

    assert_none("broken references", broken);
}
