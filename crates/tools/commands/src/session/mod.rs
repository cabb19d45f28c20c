//! The user's side of a session: requests the operation, and opens its connections.

mod process;

use std::io::{self, Write as _};
use std::time::Duration;

use dujiang_api::operation::session::{InstanceChoice, PROTOCOL, READY_EVENT};
use dujiang_api::operation::{OperationState, Params};
use dujiang_client::{Client, Method};
use dujiang_members::session::accepted;
use dujiang_service::retry::Retry;
use dujiang_types::{AppId, Failure, HostId};
use reqwest::Upgraded;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::task::JoinSet;

pub(crate) use self::process::{Input, download, first_line, relay};
use crate::context::print_warning;
use crate::{operations, terminal};

const START_POLL: Duration = Duration::from_millis(20);
const APPROVAL_POLL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub(crate) struct InstanceArgs {
    /// Use the instance on this host
    #[arg(long)]
    host: Option<HostId>,
    /// Use the instance with this number on its host, as in the logs
    #[arg(long, value_name = "N")]
    number: Option<u16>,
}

impl InstanceArgs {
    /// `None` if the user has named no instance.
    pub(crate) fn choice(&self) -> Option<InstanceChoice> {
        (self.host.is_some() || self.number.is_some()).then(|| InstanceChoice {
            host: self.host.clone(),
            number: self.number,
        })
    }
}

#[derive(Clone)]
pub(crate) struct Session {
    client: Client,
    path: String,
}

impl Session {
    /// Requests a session in the application or service `name`, and waits for any approval. Also returns the first
    /// connection, with which the session ends.
    pub(crate) async fn open(
        client: &Client,
        name: &AppId,
        params: &impl Params,
    ) -> Result<(Self, Upgraded), Failure> {
        let mut operation = client.submit(params).await?;
        let id = operation.name().to_owned();
        if operation.status.state == OperationState::Awaiting {
            // The standard output belongs to the session.
            let _ = writeln!(
                io::stderr(),
                "waiting until another user runs: dujiang approve {id}"
            );
        }

        let mut retry = Retry::proportional(20, START_POLL, APPROVAL_POLL);
        while operation
            .status
            .events
            .iter()
            .all(|event| event.name != READY_EVENT)
        {
            operations::outcome(&operation)?;
            retry.pause().await;
            operation = client.operation(&id).await?;
        }

        let session = Self {
            client: client.clone(),
            path: format!("/v1/applications/{name}/operations/{id}/connection"),
        };
        let first = session.connect().await?;
        Ok((session, first))
    }

    async fn connect(&self) -> Result<Upgraded, Failure> {
        let mut connection = self
            .client
            .request(Method::GET, &self.path)
            .upgrade(PROTOCOL)
            .await?;
        accepted(&mut connection).await.map_err(Failure::failed)?;
        Ok(connection)
    }

    /// Joins each local connection that `accept` returns to the session's port. Returns only with a failure to accept.
    pub(crate) async fn forward<S>(&self, accept: impl AsyncFn() -> io::Result<S>) -> Failure
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut connections = JoinSet::new();
        loop {
            let mut local = match accept().await {
                Ok(local) => local,
                Err(error) => return Failure::because("cannot accept a connection", &error),
            };
            while connections.try_join_next().is_some() {}

            let session = self.clone();
            connections.spawn(async move {
                match session.connect().await {
                    // The local program learns of a failure from its closed connection.
                    Ok(mut remote) => drop(copy_bidirectional(&mut local, &mut remote).await),
                    Err(failure) => print_warning(&terminal::escape(&failure.to_string())),
                }
            });
        }
    }
}

/// The failure of a session whose first connection has ended too early.
pub(crate) fn ended() -> Failure {
    Failure::failed("the session has ended").hint("`dujiang get operations` shows the cause")
}

/// The result of a command whose remote process has exited with `code`.
pub(crate) fn exit_with(code: u8) -> Result<(), Failure> {
    match code {
        0 => Ok(()),
        code => Err(Failure::silent(code)),
    }
}
