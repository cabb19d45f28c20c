//! Tests that the CLI accepts every command in the manual.

use std::fs;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use dujiang_cli::cli;

const PROGRAM: &str = "dujiang ";
/// What may precede a command: a prompt, an operator of the shell, or a keyword.
const OPENERS: [&str; 12] = [
    "$", "#", "(", "|", "&", ";", "!", "if", "until", "do", "then", "sudo",
];
/// A placeholder is valid if the option accepts one of these.
const SAMPLES: [&str; 8] = [
    "sample",
    "4bf92f3577b34da6a3ce929d0e0e4736",
    "1",
    "1h",
    "10.1.0.11",
    "2026-12-18T19:20:00Z",
    "key=value",
    "platform-ca",
];

/// The lines of shell blocks, and the code spans of prose. A span may name a command without its arguments.
fn snippets(markdown: &str) -> Vec<(String, bool)> {
    let mut snippets = Vec::new();
    for (index, part) in markdown.split("```").enumerate() {
        if index % 2 == 0 {
            let spans = part.split('`').skip(1).step_by(2);
            snippets.extend(spans.map(|span| (span.replace('\n', " "), true)));
        } else if let Some(("sh" | "console", block)) = part.split_once('\n') {
            snippets.extend(
                block
                    .replace("\\\n", " ")
                    .lines()
                    .map(|line| (line.to_owned(), false)),
            );
        }
    }

    snippets
}

/// The command at the start of `text`, up to an unquoted operator. Command substitutions become a variable.
fn command_at(text: &str) -> String {
    let mut command = String::new();
    let mut quote = None;
    let mut depth = 0;
    for character in text.chars() {
        match character {
            '(' if depth > 0 || command.ends_with('$') => depth += 1,
            ')' if depth > 0 => depth -= 1,
            _ if depth > 0 => {}
            '>' if quote.is_none() => return command.trim_end_matches(" 2").to_owned(),
            '|' | '&' | ';' | '<' | ')' if quote.is_none() => break,
            _ => {
                if quote == Some(character) {
                    quote = None;
                } else if quote.is_none() && "'\"".contains(character) {
                    quote = Some(character);
                }
                command.push(character);
            }
        }
    }

    // A quoted argument may continue on the next line.
    command.extend(quote);
    command
}

fn is_placeholder(word: &str) -> bool {
    let is_uppercase = word.contains(char::is_uppercase) && !word.contains(char::is_lowercase);
    !word.starts_with('-') && (is_uppercase || word.contains('$'))
}

/// Returns the CLI's error for the command `words`, if the CLI rejects the command with every sample value for its
/// placeholders.
fn rejection(
    cli: &mut clap::Command,
    words: &[String],
    may_be_partial: bool,
) -> Option<clap::Error> {
    let args: Vec<_> = words.iter().map(Into::into).collect();
    let error = dujiang_cli::cli::parse(cli, &args).err()?;
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => None,
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            if may_be_partial =>
        {
            None
        }
        ErrorKind::InvalidValue
            if may_be_partial && error.to_string().contains("a value is required") =>
        {
            None
        }
        ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
            let message = error.to_string();
            let is_rejected = |word: &String| {
                is_placeholder(word)
                    && !SAMPLES.contains(&word.as_str())
                    && message.contains(&format!("value '{word}'"))
            };
            let Some(index) = words.iter().position(is_rejected) else {
                return Some(error);
            };

            let mut words = words.to_vec();
            for sample in SAMPLES {
                sample.clone_into(&mut words[index]);
                rejection(cli, &words, may_be_partial)?;
            }
            Some(error)
        }
        _ => Some(error),
    }
}

/// Whether `words` consists of subcommands and the names of options, as when prose refers to a command.
fn is_mention(cli: &clap::Command, words: &[String]) -> bool {
    let mut names = words.iter().skip(1).filter(|word| !word.starts_with("--"));
    names
        .try_fold(cli, |command, name| command.find_subcommand(name))
        .is_some()
}

/// For each command in a document, why it is invalid.
fn check(cli: &mut clap::Command, markdown: &str) -> Vec<Option<String>> {
    let mut results = Vec::new();
    for (snippet, is_prose) in snippets(markdown) {
        for (start, _) in snippet.match_indices(PROGRAM) {
            let before = snippet[..start].trim_end();
            let follows_variable = before
                .rsplit(' ')
                .next()
                .is_some_and(|word| word.contains('='));
            if !(before.is_empty()
                || follows_variable
                || OPENERS.iter().any(|opener| before.ends_with(opener)))
            {
                continue;
            }

            let command = command_at(&snippet[start..]);
            let mut words =
                shlex::split(&command).unwrap_or_else(|| panic!("cannot split {command}"));

            // An array stands for any number of words, so only `make guide` can check what follows it.
            let array = words
                .iter()
                .position(|word| word == "$@" || word.contains("[@]"));
            words.truncate(array.unwrap_or(usize::MAX));

            let may_be_partial = array.is_some() || is_prose && is_mention(cli, &words);
            let error = rejection(cli, &words, may_be_partial);
            results.push(error.map(|error| format!("{command}\n{error}")));
        }
    }

    results
}

#[test]
fn documented_commands_parse() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let mut files: Vec<PathBuf> = vec![root.join("README.md"), root.join("SECURITY.md")];
    for dir in [
        "runbooks",
        "operate",
        "databases",
        "applications",
        "cloud",
        "security",
        "bank",
    ] {
        files.extend(
            fs::read_dir(root.join("docs").join(dir))
                .unwrap()
                .map(|entry| entry.unwrap().path())
                .filter(|path| path.is_file()),
        );
    }

    let mut cli = cli::command();
    let mut count = 0;
    let mut errors = Vec::new();
    for file in files {
        let results = check(&mut cli, &fs::read_to_string(&file).unwrap());
        count += results.len();
        errors.extend(
            results
                .into_iter()
                .flatten()
                .map(|error| format!("{}: {error}", file.display())),
        );
    }

    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(count > 300, "only {count} commands were found");
}

#[test]
fn detects_outdated_commands() {
    let mut cli = cli::command();
    for (markdown, is_valid) in [
        ("Run `dujiang move UNIT\n  --to DC`.", true),
        ("See `dujiang move`.", true),
        (
            "```sh\nx=$(dujiang move u --to \"$(cat dc)\" 2>&1 | cat)\n```",
            true,
        ),
        ("Run `dujiang relocate`.", false),
        ("Run `dujiang move UNIT`.", false),
        ("Run `dujiang move UNIT --to DC --from DC`.", false),
        ("```console\nhost# dujiang move\n```", false),
        ("```sh\ndujiang status \\\n  -o xml\n```", false),
    ] {
        let results = check(&mut cli, markdown);
        assert!(
            matches!(&results[..], [error] if error.is_none() == is_valid),
            "{markdown}: {results:?}"
        );
    }
}
