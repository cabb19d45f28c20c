//! Runs the task of a session: joins the connections that control servers bring to the sidecar of a sandbox.

use std::io;
use std::time::Duration;

use dujiang_api::operation::session::{JvmDump, SessionPlace, SessionPurpose, SessionRequest};
use dujiang_client::tasks::{TaskError, TaskHandle};
use dujiang_members::session::{Message, accepted, answer, read_data, socket_name};
use dujiang_members::write_message;
use dujiang_service::lock;
use dujiang_service::process::tail;
use dujiang_service::retry::Retry;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::{copy, copy_bidirectional, sink, split};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::command::{self, Prepared};
use crate::instances::commands::{directory, remove};
use crate::instances::processes::APPLICATIONS_DIR;
use crate::process_set::GRACE;
use crate::shared::Shared;

/// How long the requester may take to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a sidecar may take to create its sandbox.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const START_POLL: Duration = Duration::from_millis(20);
/// How long the user may take to close the connection, after the exit code was sent.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

type Connection = TokioIo<Upgraded>;

/// Serves a session until its first connection ends. Returns the exit code of its process, or 0.
pub(crate) async fn run(
    shared: &Shared,
    request: &SessionRequest,
    task: &TaskHandle,
) -> Result<Value, TaskError> {
    let serve = async {
        match &request.place {
            SessionPlace::Instance(name) => {
                let sidecar = shared.instances().get(name).and_then(|report| report.pid);
                serve(shared, request, task, sidecar).await
            }
            SessionPlace::New(_) => serve_in_new_sandbox(shared, request, task).await,
        }
    };
    let limit = Duration::from_secs(request.timeout_s.into());
    let outcome = tokio::select! {
        code = Box::pin(serve) => code.map(|code| json!(code)),
        () = command::interrupted(task, limit) => Err("the session has reached its time limit, or was cancelled".into()),
    };

    lock(&shared.sessions).remove(task.id());
    if matches!(request.place, SessionPlace::New(_)) {
        remove(
            directory(&shared.options, task.id()),
            GRACE,
            shared.options.trash(),
        )
        .await;
    }
    outcome
}

async fn serve_in_new_sandbox(
    shared: &Shared,
    request: &SessionRequest,
    task: &TaskHandle,
) -> Result<u8, TaskError> {
    let Prepared::Process(spec) = command::prepared(&shared.commands, task).await? else {
        return Err("a Pod has no sessions".into());
    };
    let sidecar = command::start(&spec)?;
    let pid = sidecar.pid().cast_unsigned();

    let session = async {
        let mut retry = Retry::every(START_POLL).within(START_TIMEOUT);
        while connect(pid).await.is_err() && retry.pause().await {}
        serve(shared, request, task, Some(pid)).await
    };
    tokio::select! {
        code = session => code,
        _ = sidecar.wait() => Err(format!("the sandbox has ended: {}", tail(&spec.log).trim()).into()),
    }
}

/// `sidecar` is the PID of the sidecar, if it runs.
async fn serve(
    shared: &Shared,
    request: &SessionRequest,
    task: &TaskHandle,
    sidecar: Option<u32>,
) -> Result<u8, TaskError> {
    let (sender, mut connections) = mpsc::channel(1);
    lock(&shared.sessions).insert(task.id().to_owned(), sender);
    task.set_progress(true.into());

    let Ok(Some(first)) = timeout(CONNECT_TIMEOUT, connections.recv()).await else {
        return Err(
            "the requester has not connected; run the command again, and keep it running".into(),
        );
    };
    let mut first = TokioIo::new(first.await?);

    let main = async {
        match &request.first {
            Some(SessionPurpose::SavedDump(kind)) => {
                send_saved_dump(shared, request, *kind, first).await
            }
            Some(purpose) => {
                let opened = open(sidecar, purpose).await;
                relay_process(answer(&mut first, opened).await?, first).await
            }
            None => {
                answer(&mut first, Ok(())).await?;
                // The user ends the session by closing the connection in any way.
                let _ = copy(&mut first, &mut sink()).await;
                Ok(0)
            }
        }
    };

    // The control servers limit the number of connections.
    let mut forwarded = JoinSet::new();
    let further = async {
        while let Some(upgrade) = connections.recv().await {
            while forwarded.try_join_next().is_some() {}
            if let Some(port) = request.port {
                forwarded.spawn(forward(upgrade, sidecar, port));
            }
        }
        std::future::pending().await
    };

    tokio::select! {
        code = Box::pin(main) => Ok(code?),
        code = further => code,
    }
}

async fn connect(sidecar: u32) -> io::Result<UnixStream> {
    let stream = UnixStream::connect(socket_name(sidecar)).await?;
    // Any process of the host can take the name of an abstract socket.
    if stream.peer_cred()?.pid() != Some(sidecar.cast_signed()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(stream)
}

async fn open(sidecar: Option<u32>, purpose: &SessionPurpose) -> io::Result<UnixStream> {
    let gone =
        || io::Error::other("the instance is not running, or has restarted; run the command again");
    let mut stream = connect(sidecar.ok_or_else(gone)?)
        .await
        .map_err(|_| gone())?;

    write_message(&mut stream, purpose).await?;
    accepted(&mut stream).await.map(|()| stream)
}

async fn forward(upgrade: OnUpgrade, sidecar: Option<u32>, port: u16) -> io::Result<()> {
    let mut user = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
    let opened = open(sidecar, &SessionPurpose::Port(port)).await;
    let mut instance = answer(&mut user, opened).await?;
    copy_bidirectional(&mut user, &mut instance).await.map(drop)
}

/// Relays the streams of a process, and returns its exit code.
async fn relay_process(sidecar: UnixStream, user: Connection) -> io::Result<u8> {
    let (mut from_sidecar, mut to_sidecar) = sidecar.into_split();
    let (mut from_user, mut to_user) = split(user);

    let output = async {
        loop {
            let message = Message::read(&mut from_sidecar)
                .await
                .map_err(|_| io::Error::other("the instance has stopped during the session"))?;
            message.write(&mut to_user).await?;
            if let Message::Exit(code) = message {
                return io::Result::Ok(code);
            }
        }
    };
    let code = tokio::select! {
        biased;
        code = output => code?,
        _ = copy(&mut from_user, &mut to_sidecar) => return Err(io::Error::other("the requester has left")),
    };

    // Closing the connection with unread input could discard the end of the output.
    let _ = timeout(CLOSE_TIMEOUT, copy(&mut from_user, &mut sink())).await;
    Ok(code)
}

async fn send_saved_dump(
    shared: &Shared,
    request: &SessionRequest,
    kind: JvmDump,
    mut user: Connection,
) -> io::Result<u8> {
    let dir = shared
        .options
        .dir()
        .join(APPLICATIONS_DIR)
        .join(request.application.as_str());
    let opened = tokio::fs::File::open(kind.saved_in(&dir)).await.map_err(|_| {
        io::Error::other("the host has saved only the other kind of dump; a heap has the stacks of the threads too")
    });
    let mut file = answer(&mut user, opened).await?;

    loop {
        let data = read_data(&mut file).await?;
        if data.is_empty() {
            break;
        }
        Message::Output(data).write(&mut user).await?;
    }
    Message::Exit(0).write(&mut user).await?;

    let _ = timeout(CLOSE_TIMEOUT, copy(&mut user, &mut sink())).await;
    Ok(0)
}
