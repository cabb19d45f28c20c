//! Tests that help texts have valid examples and that the generated CLI reference is current.

use dujiang_cli::cli;

/// Calls `visit` with every visible command and its full name.
fn walk(command: &clap::Command, words: &[&str], visit: &mut impl FnMut(&clap::Command, &str)) {
    let words = [words, &[command.get_name()]].concat();
    visit(command, &words.join(" "));
    for subcommand in command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
    {
        walk(subcommand, &words, visit);
    }
}

/// The example lines of a help text.
fn examples(after_help: &str) -> impl Iterator<Item = &str> {
    let lines = after_help
        .lines()
        .skip_while(|line| !line.starts_with("Example"))
        .skip(1);
    lines
        .take_while(|line| line.starts_with("  "))
        .map(str::trim)
}

#[test]
fn every_command_has_an_example() {
    let mut leaves = 0;
    walk(&cli::command(), &[], &mut |command, words| {
        leaves += usize::from(!command.has_subcommands());
        let after_help = command.get_after_help().map_or_default(ToString::to_string);
        let has_example = examples(&after_help).any(|example| example.contains(words));
        assert!(
            has_example,
            "`{words} --help` shows no example of it: {after_help:?}"
        );
    });
    assert!(leaves > 20, "only {leaves} commands were found");
}

#[test]
fn examples_parse() {
    walk(&cli::command(), &[], &mut |command, _| {
        let after_help = command.get_after_help().map_or_default(ToString::to_string);

        // Strip trailing remarks (after several spaces), pipes and redirections.
        let invocation = examples(&after_help).filter(|example| example.starts_with("dujiang "));
        for example in invocation.filter(|example| !example.ends_with('\\')) {
            let end = example
                .find(['|', '&', '<', '>', ';'])
                .unwrap_or(example.len());
            let invocation = example[..end].split("   ").next().unwrap_or_default();
            let words =
                shlex::split(invocation).unwrap_or_else(|| panic!("{example:?} has an open quote"));
            if let Err(error) = cli::command().try_get_matches_from(words) {
                panic!("{example:?}: {error}");
            }
        }
    });
}

/// The help page that `dujiang` prints for `args`.
fn page(args: &[&str]) -> String {
    let args: Vec<_> = ["dujiang"].iter().chain(args).map(Into::into).collect();
    cli::parse(&mut cli::command(), &args)
        .unwrap_err()
        .to_string()
}

#[test]
fn first_page_fits_a_screen() {
    for args in [&[][..], &["-h"], &["--help"], &["help"]] {
        let help = page(args);
        let commands = help.lines().filter(|line| line.starts_with("  "));
        assert_eq!(commands.count(), 12, "{help}");
        assert!(help.contains("dujiang help all"), "{help}");
        assert!(help.lines().count() < 24, "{help}");
        assert!(help.lines().all(|line| line.len() <= 100), "{help}");
    }
}

#[test]
fn first_page_is_shown_although_a_variable_sets_an_option() {
    // PATH stands for DUJIANG_DATA, because a test cannot safely set a variable.
    let mut command = cli::command().mut_arg("data", |data| data.env("PATH"));
    let error = cli::parse(&mut command, &["dujiang".into()]).unwrap_err();
    assert_eq!(error.to_string(), page(&["-h"]));
}

#[test]
fn units_and_applications_are_accepted_as_they_are_shown() {
    let parse = |line: &str| {
        let args: Vec<_> = line.split(' ').map(Into::into).collect();
        cli::parse(&mut cli::command(), &args).map_err(|error| error.to_string())
    };
    for command in ["db backups", "db psql", "unit losses", "app logs"] {
        let matches = parse(&format!("dujiang {command} emei/loans/dev/web")).unwrap();
        let scope: Vec<_> = matches.get_raw("scope").unwrap().collect();
        assert_eq!(scope, ["emei/loans/dev"], "{command}");
    }

    // Neither of two scopes may win silently.
    let error = parse("dujiang --scope emei db psql emei/loans/dev/web").unwrap_err();
    assert!(error.contains("`web --scope emei/loans/dev`"), "{error}");
}

#[test]
fn full_page_groups_commands_and_hides_internal_ones() {
    let help = page(&["help", "all"]);
    let cli = cli::command();
    for command in cli
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
    {
        assert!(
            help.contains(&format!("\n  {} ", command.get_name())),
            "{help}"
        );
    }

    for expected in [
        "Local cluster:\n  up ",
        "Resources:\n  get ",
        "Other:\n  version ",
        "--scope",
        "Exit codes:",
        "Environment:",
    ] {
        assert!(help.contains(expected), "{help}");
    }

    assert!(
        !help.contains("\n  agent ") && help.lines().all(|line| line.len() <= 100),
        "{help}"
    );
}

#[test]
fn cli_reference_is_current() {
    let mut sections = vec![
        "# CLI reference\n\nGenerated from `dujiang help all` and the `--help` of each command. To update it, run `UPDATE=1 cargo nextest run cli_reference`.\n\
         Every command also accepts the global options.\n"
            .to_owned(),
    ];
    walk(&cli::command_with_full_help(), &[], &mut |command, name| {
        let mut command = command
            .clone()
            .bin_name(name)
            .term_width(100)
            .disable_help_subcommand(true);
        if let Some(about) = command.get_long_about().cloned() {
            command = command.about(about);
        }

        let help = command.disable_help_flag(true).render_help().to_string();
        let help: Vec<&str> = help.lines().map(str::trim_end).collect();
        let heading = "#".repeat(name.split(' ').count().max(2));
        sections.push(format!(
            "{heading} {name}\n\n```text\n{}\n```\n",
            help.join("\n")
        ));
    });

    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../docs/reference/cli.md"
    );
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(file, sections.join("\n")).unwrap();
    }

    let is_current = std::fs::read_to_string(file).is_ok_and(|text| text == sections.join("\n"));
    assert!(
        is_current,
        "docs/reference/cli.md is outdated; run this test with UPDATE=1"
    );
}
