//! `dujiang app exec` and `attach`: request a command, print its output, and exit with its status.

use std::io::{self, Write as _};
use std::time::Duration;

use dujiang_api::operation::command::{CommandOutput, ExecCommand};
use dujiang_api::operation::session::{InstanceChoice, OpenSession, SessionPurpose};
use dujiang_api::operation::{Operation, OperationResponse, OperationSpec, OperationState};
use dujiang_client::{Client, Error, Method};
use dujiang_types::{AppId, Failure, OperationId, parse_duration};
use tokio::time::sleep;

use crate::context::shutdown_signal;
use crate::operations;
use crate::output::Format;
use crate::session::{self, Input, InstanceArgs, Session};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const THROTTLED_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(super) struct ExecArgs {
    /// The application
    #[arg(value_name = "APPLICATION")]
    name: AppId,
    /// Stop the command after this time
    #[arg(long, value_name = "TIME", default_value = "60m", value_parser = parse_duration)]
    timeout: Duration,
    /// Pass the standard input to the command
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Give the command a terminal
    #[arg(short = 't', long)]
    tty: bool,
    /// Run the command in a running instance, instead of in a new sandbox; --host and --number imply this
    #[arg(long)]
    enter: bool,
    #[command(flatten)]
    instance: InstanceArgs,
    /// The program and its arguments, which are recorded in the audit log
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub(super) struct AttachArgs {
    /// The application
    #[arg(value_name = "APPLICATION")]
    name: AppId,
    /// The command's operation
    operation: OperationId,
}

pub(super) async fn exec(client: &Client, args: &ExecArgs) -> Result<(), Failure> {
    let timeout_s = Some(u32::try_from(args.timeout.as_secs()).unwrap_or(u32::MAX));
    let instance = args
        .instance
        .choice()
        .or(args.enter.then(InstanceChoice::default));
    let input = match (args.tty, args.stdin) {
        (true, _) => Input::Terminal,
        (false, true) => Input::Stream,
        (false, false) => Input::Nothing,
    };
    if input != Input::Nothing || instance.is_some() {
        let params = OpenSession {
            application: args.name.clone(),
            purpose: SessionPurpose::Process {
                command: args.command.clone(),
                terminal: args.tty,
            },
            instance,
            timeout_s,
        };
        let (_, connection) = Session::open(client, &args.name, &params).await?;
        return session::exit_with(session::relay(connection, input, &mut io::stdout()).await?);
    }

    let spec = OperationSpec::new(&ExecCommand {
        application: args.name.clone(),
        command: args.command.clone(),
        timeout_s,
    });
    let response: OperationResponse = client.submission(&spec).json().await?;
    let operation = response.operation.name();

    if response.operation.status.state == OperationState::Awaiting {
        operations::print(&response, Format::Table)?;
        return Err(
            Failure::rejected("the command awaits approval").hint(format!(
                "read its output with `dujiang app attach {} {operation}`",
                args.name
            )),
        );
    }
    follow(client, &args.name, operation).await
}

pub(super) async fn attach(client: &Client, args: &AttachArgs) -> Result<(), Failure> {
    follow(client, &args.name, args.operation.as_str()).await
}

async fn follow(client: &Client, application: &AppId, operation: &str) -> Result<(), Failure> {
    let path = format!("/v1/applications/{application}/operations/{operation}");
    let interrupt = shutdown_signal()?;

    tokio::select! {
        result = Box::pin(print_output(client, &path, operation)) => return result,
        () = interrupt => {}
    }

    client
        .request(Method::POST, &format!("{path}/cancel"))
        .send()
        .await?;
    Err(Failure::failed(format!("{operation} was cancelled")))
}

async fn print_output(client: &Client, path: &str, name: &str) -> Result<(), Failure> {
    let mut printed = 0;
    loop {
        sleep(POLL_INTERVAL).await;

        // The command survives a restart of the control plane, and the caller's rate limit.
        let result = fetch(client, path, name).await;
        if matches!(&result, Err(error) if error.status() == Some(429)) {
            sleep(THROTTLED_DELAY).await;
            continue;
        }
        let (operation, output) = match result.map_err(Failure::from) {
            Err(failure) if failure.is_unreachable() => continue,
            result => result?,
        };
        printed = print_new(&output, printed)
            .map_err(|error| Failure::because("cannot write the output", &error))?;

        match output.exit_code {
            Some(0) => return Ok(()),
            Some(code) => return Err(Failure::silent(u8::try_from(code).unwrap_or(1))),
            None => operations::outcome(&operation)?,
        }
    }
}

/// Fetches a command's operation and its output. The operation is read first, so if it has finished, the output is
/// complete.
async fn fetch(
    client: &Client,
    path: &str,
    name: &str,
) -> Result<(Operation, CommandOutput), Error> {
    let operation = client.operation(name).await?;
    Ok((operation, client.get(&format!("{path}/output")).await?))
}

/// Prints the part of a remote command's output that follows the `printed` bytes already shown, and returns the new
/// count of bytes. Warns if some of the output in between is no longer available.
fn print_new(output: &CommandOutput, printed: usize) -> io::Result<usize> {
    if output.offset > printed {
        writeln!(
            io::stderr(),
            "warning: {} bytes of output are missing here; write large results to a bucket",
            output.offset - printed
        )?;
    }

    let new = output
        .text
        .get(printed.saturating_sub(output.offset)..)
        .unwrap_or_default();
    let mut stdout = io::stdout();
    stdout.write_all(new.as_bytes())?;
    stdout.flush()?;

    Ok(printed.max(output.offset + output.text.len()))
}
