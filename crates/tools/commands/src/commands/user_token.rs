//! `dujiang user token`: manages API access tokens.

use std::collections::BTreeSet;
use std::time::Duration;

use dujiang_access::Grant;
use dujiang_access::api::{AccessTokenList, AccessTokenRequest, AccessTokenResponse};
use dujiang_client::{Client, Method};
use dujiang_types::Failure;

use crate::format::{join, parse_duration};
use crate::output::{self, Format};
use crate::table::{Cell, Table, Tone};

/// Manage the API tokens of service accounts, and your own
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang user token create deploy --ttl 90d --for 'CI pipeline' > deploy.token
  dujiang user token list deploy
  dujiang user token delete deploy 3f0a19c2b7de
  dujiang login --with-token < deploy.token          on the CI host")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a token and print it once. A service account's token needs approval, and ends when you stop being an administrator
    #[command(
        after_help = "Example:\n  dujiang user token create deploy --ttl 90d --role operator > deploy.token"
    )]
    Create(Create),
    /// List valid tokens and their last use
    #[command(after_help = "Example:\n  dujiang user token list deploy")]
    List(List),
    /// Revoke a token
    #[command(after_help = "Example:\n  dujiang user token delete deploy 3f0a19c2b7de")]
    Delete(Delete),
}

#[derive(Debug, clap::Args)]
struct Create {
    /// The user or service account that the token authenticates
    name: String,
    /// Lifetime, at most 366d
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = parse_duration)]
    ttl: Duration,
    /// Restrict the token to these of the user's roles [default: all]
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<Grant>,
    /// Description of the token's purpose
    #[arg(long = "for", value_name = "TEXT", default_value = "")]
    label: String,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, clap::Args)]
struct List {
    /// The user
    name: String,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, clap::Args)]
struct Delete {
    /// The user
    name: String,
    /// The token ID
    id: String,
}

pub(super) async fn execute(args: &Args, client: &Client) -> Result<(), Failure> {
    match &args.command {
        Command::Create(Create {
            name,
            ttl,
            roles,
            label,
            output,
        }) => {
            let request = AccessTokenRequest {
                label: label.clone(),
                roles: roles.iter().cloned().collect::<BTreeSet<_>>(),
                ttl_s: u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX),
            };
            let created: AccessTokenResponse = client
                .post(&format!("/v1/users/{name}/tokens"), &request)
                .await?;
            if *output == Format::Json {
                return output::json(&created);
            }

            // Only the token goes to standard output, so that it can be piped.
            eprintln!(
                "{} is valid until {:.0} and is shown only once",
                created.token.id, created.token.expires_at
            );
            if let Some(operation) = &created.pending_approval {
                eprintln!("the token works once another user runs: dujiang approve {operation}");
            }
            output::line(created.secret)
        }
        Command::List(List { name, output }) => {
            let list: AccessTokenList = client.get(&format!("/v1/users/{name}/tokens")).await?;
            match output {
                Format::Json => output::json(&list),
                Format::Table if list.items.is_empty() => {
                    output::line(format_args!("{name} has no tokens"))
                }
                Format::Table => {
                    for token in &list.items {
                        if let Some(refusal) = &token.refusal {
                            eprintln!("warning: {}: {refusal}", token.id);
                        }
                    }
                    table(&list).print()
                }
            }
        }
        Command::Delete(Delete { name, id }) => {
            client
                .request(Method::DELETE, &format!("/v1/users/{name}/tokens/{id}"))
                .send()
                .await?;
            output::line(format_args!("{id} revoked"))
        }
    }
}

fn table(list: &AccessTokenList) -> Table {
    let mut table = Table::new(&[
        "TOKEN",
        "PURPOSE",
        "ROLES",
        "CREATED BY",
        "LAST USED",
        "EXPIRES",
    ]);

    for token in &list.items {
        let used = token.used_at > token.created_at;
        let expires = if token.refusal.is_some() {
            Cell::new("void", Tone::Bad)
        } else {
            format!("{:.0}", token.expires_at).into()
        };
        table.row([
            token.id.as_str().into(),
            token.label.as_str().into(),
            join(&token.roles).into(),
            token.created_by.as_str().into(),
            if used {
                format!("{:.0}", token.used_at)
            } else {
                "never".to_owned()
            }
            .into(),
            expires,
        ]);
    }

    table
}
