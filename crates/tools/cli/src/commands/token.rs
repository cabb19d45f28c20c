//! `dujiang token`: manages the single-use tokens with which hosts join.

use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::protocol::join::{JoinToken, JoinTokenList};
use dujiang_client::{Client, Method};
use dujiang_commands::context::Context;
use dujiang_commands::format::parse_duration;
use dujiang_commands::output::{self, Format};
use dujiang_commands::table::{Cell, Table, Tone};
use dujiang_commands::token;
use dujiang_install::host::create_token;
use dujiang_types::{Failure, HostId};
use jiff::Timestamp;
use serde_json::json;

/// Manage join tokens for new hosts
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang token create --host chengdu-1b --out chengdu-1b.token
  dujiang token list
  dujiang token delete t-0190f3b2a1c4")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Create(Create),
    List(List),
    Delete(Delete),
}

/// Create a join token for a host
///
/// Keep the token secret: its first user becomes the host. It works once, before it expires,
/// and only while the host's agent is not reporting. If the platform has an approver, it also requires
/// approval. The private key is generated locally. The token includes the platform's CA certificate.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang token create --host chengdu-1b --out chengdu-1b.token
  dujiang token create --host chengdu-1b --ttl 10m | ssh new-machine 'umask 077; cat > /root/chengdu-1b.token'
  dujiang join /root/chengdu-1b.token --control https://10.1.0.11:7000   on the new host")]
struct Create {
    /// The host that may join with the token; see `dujiang host add`
    #[arg(long)]
    host: HostId,
    /// Lifetime of the token
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
    ttl: Duration,
    /// Output file, created with mode 0600; must not exist [default: standard output]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// List recent join tokens and whether they were used
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang token list")]
struct List {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Revoke a join token
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang token delete t-0190f3b2a1c4")]
struct Delete {
    /// The token ID
    id: String,
}

/// Creates, lists or revokes the tokens with which new hosts join the platform.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = context.client()?;
    match &args.command {
        Command::Create(args) => create(args, context, &client),
        Command::List(args) => {
            let list: JoinTokenList = context.call(client.get("/v1/tokens"))?;
            match args.output {
                Format::Json => output::json(&list),
                Format::Table if list.items.is_empty() => output::line("no join tokens"),
                Format::Table => {
                    for refusal in list.items.iter().filter_map(|token| token.refusal.as_ref()) {
                        eprintln!("warning: {refusal}");
                    }
                    table(&list.items, Timestamp::now()).print()
                }
            }
        }
        Command::Delete(args) => {
            context.call(
                client
                    .request(Method::DELETE, &format!("/v1/tokens/{}", args.id))
                    .send(),
            )?;
            output::line(format_args!("{} deleted", args.id))
        }
    }
}

fn create(args: &Create, context: &Context, client: &Client) -> Result<(), Failure> {
    if let Some(out) = args.out.as_ref().filter(|out| out.exists()) {
        return Err(Failure::usage(format!("{} already exists", out.display()))
            .hint("choose another file with --out"));
    }

    let (secret, reply) = context.block_on(create_token(client, &args.host, args.ttl))?;
    if let Some(out) = &args.out {
        token::write(&secret, out)?;
    }

    let JoinToken {
        id,
        host,
        expires_at,
        pending_approval: awaits,
        ..
    } = &reply.token;
    if let Some(operation) = awaits {
        eprintln!("the token requires approval by another user: dujiang approve {operation}");
    }

    if args.output == Format::Table {
        eprintln!(
            "on {host}, run: dujiang join TOKEN_FILE --control {}",
            reply.control.join(",")
        );
    }

    match (args.output, &args.out) {
        (Format::Json, Some(out)) => output::json(&json!({"token": reply.token, "file": out})),
        (Format::Json, None) => {
            output::json(&json!({"token": reply.token, "secret": secret.to_line()}))
        }
        (Format::Table, Some(out)) => output::line(format_args!(
            "{id} admits {host} until {expires_at:.0}: {}",
            out.display()
        )),
        // Only the token goes to standard output, so that it can be piped.
        (Format::Table, None) => {
            eprintln!("{id} admits {host} until {expires_at:.0}");
            output::line(secret.to_line())
        }
    }
}

fn table(tokens: &[JoinToken], now: Timestamp) -> Table {
    let mut table = Table::new(&["TOKEN", "HOST", "CREATED BY", "CREATED", "EXPIRES", "USED"]);
    for token in tokens {
        let used = match &token.used {
            Some(used) => Cell::new(format!("{:.0}", used.at), Tone::Good),
            None if token.expires_at <= now => Cell::new("expired", Tone::Plain),
            None if token.refusal.is_some() => Cell::new("void", Tone::Bad),
            None if token.pending_approval.is_some() => {
                Cell::new("awaiting approval", Tone::Warning)
            }
            None => Cell::new("unused", Tone::Warning),
        };
        table.row([
            token.id.as_str().into(),
            token.host.as_str().into(),
            token.created_by.as_str().into(),
            format!("{:.0}", token.created_at).into(),
            format!("{:.0}", token.expires_at).into(),
            used,
        ]);
    }

    table
}
