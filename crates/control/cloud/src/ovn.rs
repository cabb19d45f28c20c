//! A client of OVN's northbound database, for what Incus cannot do. It speaks OVSDB (RFC 7047), with the address and the
//! credentials that Incus uses.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dujiang_pki::Connector;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::incus::{self, Incus, text};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Shorter than the five seconds after which the server would expect a reply to its keepalive.
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Why the state of OVN is unconfirmed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot query OVN's northbound database: {0}")]
    Unreachable(#[from] io::Error),
    #[error("OVN has not applied the rules on every host; check ovn-northd and ovn-controller")]
    Behind,
    #[error("OVN has not connected the interface {0}")]
    PortDown(String),
}

impl From<Error> for incus::Error {
    fn from(error: Error) -> Self {
        Self::Unknown(error.to_string())
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection to the database.
pub(crate) struct Northbound(Box<dyn Stream>);

impl Northbound {
    /// Connects to the first server that is reachable.
    pub(crate) async fn connect(incus: &Incus) -> io::Result<Self> {
        let server = incus.get("").await.map_err(io::Error::other)?;
        let setting =
            |name: &str| text(&server["config"][format!("network.ovn.{name}")]).to_owned();

        let remotes: Vec<String> = setting("northbound_connection")
            .split(',')
            .map(str::to_owned)
            .collect();
        let mut cause = io::Error::other(
            "network.ovn.northbound_connection lists no tcp:IP:PORT or ssl:IP:PORT",
        );
        for remote in remotes {
            let (method, address) = remote.trim().split_once(':').unwrap_or_default();
            let Ok(address) = address.parse::<SocketAddr>() else {
                continue;
            };

            let stream = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
                .await
                .unwrap_or_else(|elapsed| Err(elapsed.into()))
            {
                Ok(stream) => stream,
                Err(error) => {
                    cause = error;
                    continue;
                }
            };
            if method == "tcp" {
                return Ok(Self(Box::new(stream)));
            }

            let connector = Connector::from_pem(
                &setting("client_cert"),
                &setting("client_key"),
                &setting("ca_cert"),
            )
            .map_err(io::Error::other)?;
            let stream =
                timeout(RESPONSE_TIMEOUT, connector.connect(address.ip(), stream)).await??;
            return Ok(Self(Box::new(stream)));
        }

        Err(cause)
    }

    /// Runs operations in one transaction, and returns their results.
    pub(crate) async fn transact(&mut self, operations: &[Value]) -> io::Result<Value> {
        let mut params = vec![json!("OVN_Northbound")];
        params.extend_from_slice(operations);
        let request = json!({"id": 0, "method": "transact", "params": params});
        self.0.write_all(request.to_string().as_bytes()).await?;
        self.0.flush().await?;

        // Messages have no framing.
        let mut buffer: Vec<u8> = Vec::with_capacity(16 << 10);
        let mut response: Value = loop {
            let length = timeout(RESPONSE_TIMEOUT, self.0.read_buf(&mut buffer)).await??;
            match serde_json::from_slice(&buffer) {
                Ok(response) => break response,
                Err(error) if error.is_eof() && length > 0 && buffer.len() < RESPONSE_BYTES_MAX => {
                }
                Err(error) => return Err(error.into()),
            }
        };

        let has_succeeded = response["result"]
            .as_array()
            .is_some_and(|results| results.iter().all(|result| result["error"].is_null()));
        if !has_succeeded {
            return Err(io::Error::other(format!(
                "the transaction has failed: {response}"
            )));
        }
        Ok(response["result"].take())
    }
}

/// Succeeds once every host has the current configuration, unless an interface with one of these addresses is down. Incus
/// itself returns before that. This is `ovn-nbctl --wait=hv sync`; see `nb_cfg` in ovn-nb(5).
pub(crate) async fn confirm(incus: &Incus, addresses: &[&str]) -> Result<(), Error> {
    let mut database = Northbound::connect(incus).await?;
    let increment = json!({"op": "mutate", "table": "NB_Global", "where": [], "mutations": [["nb_cfg", "+=", 1]]});
    let counters =
        json!({"op": "select", "table": "NB_Global", "where": [], "columns": ["nb_cfg", "hv_cfg"]});
    let down_ports = json!({"op": "select", "table": "Logical_Switch_Port", "columns": ["addresses"],
        "where": [["type", "==", ""], ["up", "!=", true], ["enabled", "!=", false]]});

    let deadline = Instant::now() + SYNC_TIMEOUT;
    let mut results = database.transact(&[counters.clone(), increment]).await?;
    let before = results[0]["rows"][0]["nb_cfg"]
        .as_i64()
        .ok_or(Error::Behind)?;

    let queries = [counters, down_ports];
    loop {
        sleep(POLL_INTERVAL).await;
        results = database.transact(&queries).await?;
        if results[0]["rows"][0]["hv_cfg"].as_i64() > Some(before) {
            break;
        }
        if Instant::now() > deadline {
            return Err(Error::Behind);
        }
    }

    // A host that has left OVN does not count toward `hv_cfg`, but its ports are down.
    for port in results[1]["rows"].as_array().into_iter().flatten() {
        if let Some(address) = text(&port["addresses"])
            .split(' ')
            .find(|address| addresses.contains(address))
        {
            return Err(Error::PortDown(address.to_owned()));
        }
    }
    Ok(())
}
