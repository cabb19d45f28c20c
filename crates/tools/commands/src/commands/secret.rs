//! `dujiang secret`: sets and removes an application's secrets.

use std::io::{self, IsTerminal as _};

use dujiang_api::application::member_set::RESERVED_SECRET_PREFIX;
use dujiang_api::config::SecretSpec;
use dujiang_api::config::documents::extraction_tag;
use dujiang_api::config::escaping::needs_no_escape;
use dujiang_service::text_file;
use dujiang_types::Failure;

use crate::context::Context;
use crate::edit::{self, edit};
use crate::output::Format;

/// Change an application's secrets while it runs
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Instances find the values in the JSON file that SECRETS_FILE names. The API stores them encrypted, and never returns them.

Example:
  dujiang secret set hello sms-key")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true)]
    output: Format,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Set a secret to the content of standard input, without its final line end
    #[command(after_help = "Example:\n  dujiang secret set hello sms-key")]
    Set(Target),
    /// Remove a secret
    #[command(after_help = "Example:\n  dujiang secret unset hello sms-key")]
    Unset(Target),
}

#[derive(Debug, clap::Args)]
struct Target {
    /// The application
    application: String,
    /// The secret's name
    key: String,
}

/// Sets a secret of an application to the value from standard input, or removes the secret.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let (Target { application, key }, value) = match &args.command {
        Command::Set(target) => (
            target,
            Some(read_value().map_err(|error| Failure::because("cannot read the value", &error))?),
        ),
        Command::Unset(target) => (target, None),
    };
    // The server ignores a change of such a key, so that a client can write back a secret that it has read.
    if key.starts_with(RESERVED_SECRET_PREFIX) {
        return Err(
            Failure::rejected(format!("the platform manages the secret {key}")).hint(format!(
                "choose a name that does not start with `{RESERVED_SECRET_PREFIX}`"
            )),
        );
    }
    // Such a secret returns into its document without escapes.
    if extraction_tag(key).is_some()
        && value
            .as_deref()
            .is_some_and(|value| !needs_no_escape(value))
    {
        let message = format!(
            "{key} is a piece of a document, which the value's special characters would break"
        );
        return Err(Failure::rejected(message)
            .hint("edit the document, and store it with `dujiang config document set`"));
    }
    if value.is_some() {
        context.block_on(edit::ensure_application(&context.client()?, application))?;
    }

    let response =
        context.block_on(edit::<SecretSpec>(&context.client()?, application, |old| {
            let mut spec = old.map_or_default(|old| old.spec);
            spec.secrets.remove(key);
            spec.secrets
                .extend(value.clone().map(|value| (key.clone(), value)));
            Ok(spec)
        }))?;

    edit::print::<SecretSpec>(response, args.output)
}

pub(super) fn read_value() -> io::Result<String> {
    if io::stdin().is_terminal() {
        return rpassword::prompt_password("Value: ").and_then(refuse_empty);
    }
    read_piped(io::stdin())
}

fn refuse_empty(value: String) -> io::Result<String> {
    if value.trim().is_empty() {
        return Err(io::Error::other(
            "it is empty, so nothing was changed; check the command or the file that supplies the value, or unset the secret to remove it",
        ));
    }
    Ok(value)
}

fn read_piped(input: impl io::Read) -> io::Result<String> {
    let text = refuse_empty(text_file::read_up_to(input, 1)?)?;
    let line = text.trim_end_matches(['\r', '\n']);
    if line.contains('\n') {
        let lines = text.strip_suffix('\n').unwrap_or(&text);
        return Ok(lines.strip_suffix('\r').unwrap_or(lines).to_owned());
    }

    // On Windows, `echo VALUE > FILE` writes the space before `>` too.
    if line.trim() != line {
        return Err(io::Error::other(
            "it begins or ends with a space; remove the space, or type the value at the prompt if the space belongs to it",
        ));
    }
    Ok(line.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_what_windows_adds_and_nothing_else() {
        for (input, expected) in [
            (&b"Pa55\r\n"[..], "Pa55"),
            (b"\xef\xbb\xbfPa55\r\n\r\n", "Pa55"),
            (b"\xff\xfeP\0a\0\r\0\n\0", "Pa"),
            (b" a\nb \n\n", " a\nb \n"),
        ] {
            assert_eq!(read_piped(input).unwrap(), expected);
        }

        let error = read_piped(&b"Pa55 \r\n"[..]).unwrap_err();
        assert!(error.to_string().contains("ends with a space"));
        for input in [
            &b""[..],
            b"\r\n",
            b"\xef\xbb\xbf",
            b"\xff\xfe\r\0\n\0",
            b" \n \n",
        ] {
            assert!(
                read_piped(input)
                    .unwrap_err()
                    .to_string()
                    .contains("is empty")
            );
        }
    }
}
