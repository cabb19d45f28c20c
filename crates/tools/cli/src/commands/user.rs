//! `dujiang user`: manages users, service accounts and their roles.

use std::collections::BTreeSet;

use dujiang_access::Grant;
use dujiang_access::api::{User, UserList, UserRequest};
use dujiang_api::operation::OperationResponse;
use dujiang_client::{Client, Method, Precondition};
use dujiang_install::Failure;
use serde::Deserialize;

use crate::commands::user_token;
use crate::context::Context;
use crate::format::join;
use crate::operations;
use crate::output::{self, Format};
use crate::table::{Cell, Table, Tone};

/// Manage users, service accounts and roles
///
/// Once the platform has an approver, every change except disabling a user requires approval by another user.
/// A change that conflicts with a concurrent one is rejected.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Roles: administrator, operator, approver, application-team, member, auditor. Roles are additive.
The operator and approver roles can be scoped to a data center: operator@chengdu-1.

Examples:
  dujiang user create li --display Li --role operator --role approver
  dujiang user create wang --role operator@chengdu-1 --role operator@chengdu-2
  dujiang user list
  dujiang user reset li")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List users and their roles
    #[command(after_help = "Example:\n  dujiang user list")]
    List(Output),
    /// Create a user and print their one-time password
    #[command(
        after_help = "Example:\n  dujiang user create li --display Li --role operator\n  dujiang user create wang --role operator@chengdu-1\n  dujiang user create deploy --service --role application-team"
    )]
    Create(Create),
    /// Replace a user's roles
    #[command(after_help = "Example:\n  dujiang user roles li --role operator --role approver")]
    Roles(Roles),
    /// Replace a user's credentials with a one-time password and end their sessions
    #[command(after_help = "Example:\n  dujiang user reset li")]
    Reset(UserArgs),
    /// Disable a user and end their sessions
    #[command(after_help = "Example:\n  dujiang user disable li")]
    Disable(UserArgs),
    /// Enable a disabled user
    #[command(after_help = "Example:\n  dujiang user enable li")]
    Enable(UserArgs),
    /// Delete a user; their audit entries remain
    #[command(after_help = "Example:\n  dujiang user delete li")]
    Delete(UserArgs),
    Token(user_token::Args),
}

/// The API's response to a change.
#[derive(Deserialize)]
#[serde(untagged)]
enum ChangeResponse {
    AwaitingApproval(Box<OperationResponse>),
    Done(User),
}

#[derive(Debug, clap::Args)]
struct Output {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, clap::Args)]
struct UserArgs {
    /// User name
    name: String,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, clap::Args)]
struct Roles {
    #[command(flatten)]
    target: UserArgs,
    /// A role, such as `operator` or `operator@chengdu-1`; can be repeated
    #[arg(long = "role", value_name = "ROLE", required = true)]
    roles: Vec<Grant>,
}

#[derive(Debug, clap::Args)]
struct Create {
    #[command(flatten)]
    roles: Roles,
    /// Display name
    #[arg(long, default_value = "")]
    display: String,
    /// Create a service account, which has tokens instead of a password
    #[arg(long)]
    service: bool,
}

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = context.client()?;
    context.block_on(execute(&args.command, &client))
}

async fn execute(command: &Command, client: &Client) -> Result<(), Failure> {
    match command {
        Command::List(Output { output }) => {
            let list: UserList = client.get("/v1/users").await?;
            match output {
                Format::Json => output::json(&list),
                Format::Table if list.items.is_empty() => output::line("no users"),
                Format::Table => table(&list.items).print(),
            }
        }
        Command::Create(Create {
            roles: Roles { target, roles },
            display,
            service,
        }) => {
            if client.get_opt::<User>(&path(&target.name)).await?.is_some() {
                return Err(Failure::usage(format!("user {} already exists", target.name)).hint(
                    "change roles with `dujiang user roles`, or the password with `dujiang user reset`",
                ));
            }

            let roles = roles.iter().cloned().collect();
            let request = UserRequest {
                display: display.clone(),
                roles,
                disabled: false,
                service: *service,
            };
            let created = client
                .request(Method::PUT, &path(&target.name))
                .body(&request)
                .precondition(Some(Precondition::Absent))
                .json()
                .await?;

            print(&created, target.output.output)
        }
        Command::Roles(Roles { target, roles }) => {
            let roles: BTreeSet<Grant> = roles.iter().cloned().collect();
            change(client, target, |request| request.roles = roles).await
        }
        Command::Disable(target) => change(client, target, |request| request.disabled = true).await,
        Command::Enable(target) => change(client, target, |request| request.disabled = false).await,
        Command::Reset(target) => print(
            &client
                .post(&format!("{}/reset", path(&target.name)), &())
                .await?,
            target.output.output,
        ),
        Command::Delete(UserArgs { name, output }) => {
            if let Some(pending) = client.request(Method::DELETE, &path(name)).json().await? {
                return operations::print(&pending, output.output);
            }
            match output.output {
                Format::Json => output::json(&serde_json::json!({"deleted": name})),
                Format::Table => output::line(format_args!("{name} deleted")),
            }
        }
        Command::Token(args) => user_token::execute(args, client).await,
    }
}

fn path(name: &str) -> String {
    format!("/v1/users/{name}")
}

/// Read-modify-write of a user, conditional on the revision read.
async fn change(
    client: &Client,
    target: &UserArgs,
    change: impl FnOnce(&mut UserRequest),
) -> Result<(), Failure> {
    let User {
        revision,
        display,
        roles,
        disabled,
        service,
        ..
    } = client.get(&path(&target.name)).await?;
    let mut request = UserRequest {
        display,
        roles,
        disabled,
        service,
    };

    change(&mut request);
    let precondition = Precondition::Revision(revision.0);
    print(
        &client
            .request(Method::PUT, &path(&target.name))
            .body(&request)
            .precondition(Some(precondition))
            .json()
            .await?,
        target.output.output,
    )
}

fn print(outcome: &ChangeResponse, format: Format) -> Result<(), Failure> {
    let user = match outcome {
        ChangeResponse::AwaitingApproval(pending) => return operations::print(pending, format),
        ChangeResponse::Done(user) => user,
    };
    if format == Format::Json {
        return output::json(user);
    }

    let state = match user {
        User { disabled: true, .. } => "is disabled",
        User { service: true, .. } => {
            "is a service account; create a token with `dujiang user token create`"
        }
        _ => "is active",
    };
    output::line(format_args!(
        "{} ({}) {state}",
        user.name,
        join(&user.roles)
    ))?;

    match &user.one_time_password {
        Some(password) => output::line(format_args!(
            "one-time password, shown only now: {password}"
        )),
        None => Ok(()),
    }
}

fn table(users: &[User]) -> Table {
    let mut table = Table::new(&["USER", "NAME", "ROLES", "CREATED", "STATE"]);
    for user in users {
        let state = match user {
            User { disabled: true, .. } => Cell::new("disabled", Tone::Bad),
            User {
                locked_until: Some(until),
                ..
            } => Cell::new(format!("locked out until {until:.0}"), Tone::Warning),
            User {
                must_change_password: true,
                ..
            } => Cell::new("must change password", Tone::Warning),
            User { service: true, .. } => Cell::new("service account", Tone::Good),
            User {
                second_factor: true,
                ..
            } => Cell::new("active, with TOTP", Tone::Good),
            _ => Cell::new("active", Tone::Good),
        };
        table.row([
            user.name.as_str().into(),
            user.display.as_str().into(),
            join(&user.roles).into(),
            format!("{:.0}", user.created_at).into(),
            state,
        ]);
    }

    table
}
