//! `dujiang port-forward`: leads a port of this machine to an instance or a service.

use std::net::Ipv4Addr;
use std::num::ParseIntError;
use std::time::Duration;

use dujiang_api::operation::session::{OpenSession, SessionPurpose};
use dujiang_types::{AppId, Failure, parse_duration};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

use crate::context::{Context, shutdown_signal};
use crate::output;
use crate::session::{self, InstanceArgs, Session};

/// Lead a local port to an instance or a service in dev/test, until Ctrl-C
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The local port is on 127.0.0.1, where every user of this machine can connect to it.

Examples:
  dujiang port-forward orders 5005
  dujiang port-forward sessions 16379:6379")]
pub struct Args {
    /// The application or the service
    name: AppId,
    /// The port of the instance, after the local port if that differs; the local port 0 is any free port
    #[arg(value_name = "[LOCAL:]PORT", value_parser = parse_ports)]
    ports: (u16, u16),
    #[command(flatten)]
    instance: InstanceArgs,
    /// Stop after this time
    #[arg(long, value_name = "TIME", default_value = "60m", value_parser = parse_duration)]
    timeout: Duration,
}

fn parse_ports(text: &str) -> Result<(u16, u16), ParseIntError> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    Ok((local.parse()?, remote.parse()?))
}

/// Forwards connections until the user interrupts the command, or the session ends.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let (local, remote) = args.ports;
    let client = context.client()?;
    let params = OpenSession {
        application: args.name.clone(),
        purpose: SessionPurpose::Port(remote),
        instance: args.instance.choice(),
        timeout_s: Some(u32::try_from(args.timeout.as_secs()).unwrap_or(u32::MAX)),
    };

    context.block_on(async {
        let unusable = |error| {
            Failure::because(format!("cannot listen on port {local}"), &error).hint(format!(
                "choose another local port, or any free port with 0:{remote}"
            ))
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, local))
            .await
            .map_err(unusable)?;
        let address = listener.local_addr().map_err(unusable)?;
        let (session, mut first) = Session::open(&client, &args.name, &params).await?;

        let interrupt = shutdown_signal()?;
        output::line(format_args!(
            "forwarding {address} to port {remote} of {}",
            args.name
        ))?;
        let accept = async || {
            let (stream, _) = listener.accept().await?;
            stream.set_nodelay(true).map(|()| stream)
        };
        tokio::select! {
            failure = session.forward(accept) => Err(failure),
            _ = first.read_u8() => Err(session::ended()),
            () = interrupt => Ok(()),
        }
    })
}
