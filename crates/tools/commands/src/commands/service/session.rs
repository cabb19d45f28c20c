//! `dujiang service sql` and `export`.

use std::ffi::OsString;
use std::path::PathBuf;

use dujiang_api::operation::session::{ServiceAccess, SessionAccount};
use dujiang_api::service::OpenServiceSession;
use dujiang_client::Client;
use dujiang_service::files;
use dujiang_types::{AppId, Failure};
use tokio::net::UnixListener;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use crate::session::{self, Input, Session};

/// Open the client mariadb on a MariaDB service, with an account that ends with the session
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang service sql orders
  dujiang service sql orders --write -- -e 'DELETE FROM carts'")]
pub(super) struct SqlArgs {
    /// The service
    name: AppId,
    /// Allow changes of rows and tables
    #[arg(long)]
    write: bool,
    /// The schema [default: the service's own]
    #[arg(long)]
    schema: Option<String>,
    /// Further arguments of mariadb
    #[arg(last = true)]
    arguments: Vec<OsString>,
}

/// Download all schemas of a MariaDB service as SQL, from one snapshot
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang service export orders --file orders.sql")]
pub(super) struct ExportArgs {
    /// The service
    name: AppId,
    /// The file to create [default: the standard output]
    #[arg(long, value_name = "PATH")]
    file: Option<PathBuf>,
}

pub(super) async fn export(client: &Client, args: &ExportArgs) -> Result<(), Failure> {
    let params = OpenServiceSession {
        service: args.name.clone(),
        access: ServiceAccess::Export,
    };
    let connection = async { Ok(Session::open(client, &args.name, &params).await?.1) };
    session::download(connection, args.file.as_deref()).await
}

pub(super) async fn sql(client: &Client, args: &SqlArgs) -> Result<(), Failure> {
    let not_started = |error| {
        Failure::because("cannot run mariadb", &error).hint("install the package mariadb-client")
    };
    Command::new("mariadb")
        .arg("--version")
        .output()
        .await
        .map_err(not_started)?;

    let params = OpenServiceSession {
        service: args.name.clone(),
        access: if args.write {
            ServiceAccess::Write
        } else {
            ServiceAccess::Read
        },
    };
    let (session, mut first) = Session::open(client, &args.name, &params).await?;
    let account: SessionAccount =
        serde_json::from_slice(&session::first_line(&mut first).await?)
            .map_err(|error| Failure::because("the service has printed no account", &error))?;
    // Other text could add options such as `pager`, which run a program on this machine.
    let is_word = |text: &str| {
        text.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    if !is_word(&account.user) || !is_word(&account.password) {
        return Err(Failure::failed(
            "the service has printed an invalid account",
        ));
    }

    // Only the user can reach the socket and the password.
    let scratch = tempfile::tempdir()
        .map_err(|error| Failure::because("cannot create a temporary directory", &error))?;
    let dir = scratch.path().join("session");
    let (socket, options) = (dir.join("socket"), dir.join("options"));
    let text = format!(
        "[client]\nuser={}\npassword={}\n",
        account.user, account.password
    );
    let listener = files::create_private_dir(&dir)
        .and_then(|()| std::fs::write(&options, text))
        .and_then(|()| UnixListener::bind(&socket))
        .map_err(Failure::file("write", &dir))?;

    // Ctrl-C belongs to the client, which cancels its statement.
    let _interrupts = signal(SignalKind::interrupt()).map_err(Failure::failed)?;
    let mut mariadb = Command::new("mariadb");
    mariadb
        .arg(format!("--defaults-file={}", options.display()))
        .arg(format!("--socket={}", socket.display()))
        .arg(format!(
            "--database={}",
            args.schema.as_deref().unwrap_or(args.name.as_str())
        ))
        .args([
            "--protocol=socket",
            "--skip-ssl",
            "--local-infile=0",
            "--default-character-set=utf8mb4",
        ])
        .args(&args.arguments);

    let status = tokio::select! {
        status = mariadb.status() => status.map_err(not_started)?,
        failure = session.forward(async || Ok(listener.accept().await?.0)) => return Err(failure),
    };

    // The end of the input makes the script remove the account. If the session has ended, the client has said so.
    let _ = session::relay(first, Input::Nothing, &mut std::io::sink()).await;
    session::exit_with(
        status
            .code()
            .and_then(|code| code.try_into().ok())
            .unwrap_or(1),
    )
}
