//! A client of OVN's databases, for what Incus cannot do. It speaks OVSDB (RFC 7047), with the address and the
//! credentials that Incus uses.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use dujiang_pki::Connector;
use dujiang_service::retry::Retry;
use ipnet::Ipv4Net;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::incus::{self, Incus, text};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for hosts to acknowledge OVN's configuration. This is shorter than the five seconds after which the
/// OVSDB server would expect a reply to its keepalive.
pub(crate) const SYNC_TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RESPONSE_BYTES_MAX: usize = 4 << 20;
const SOUTHBOUND_PORT: u16 = 6642;

/// An error in configuring OVN, or in confirming that OVN has applied the configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot query OVN's northbound database: {0}")]
    Unreachable(#[from] io::Error),
    #[error("OVN has not applied the rules on every host; check ovn-northd and ovn-controller")]
    Behind,
    #[error("OVN has not connected the interface {0}")]
    PortDown(String),
    #[error("no host is the gateway of the router {0}")]
    NoGateway(Ipv4Addr),
    #[error("cannot query OVN's southbound database: {0}")]
    Southbound(io::Error),
    #[error("the address {0} is in use in the engine; ask an operator")]
    AddressInUse(Ipv4Addr),
}

impl From<Error> for incus::Error {
    fn from(error: Error) -> Self {
        Self::Unknown(error.to_string())
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Builds an OVSDB operation, such as `select` or `delete`, on the rows of `table` whose `name` column equals `name`.
pub(crate) fn by_name(operation: &str, table: &str, name: &str) -> Value {
    json!({"op": operation, "table": table, "where": [["name", "==", name]]})
}

/// Builds the OVSDB operation that increments OVN's counter `nb_cfg`. Each host acknowledges the new value once it has
/// applied the current configuration.
pub(crate) fn increment_nb_cfg() -> Value {
    json!({"op": "mutate", "table": "NB_Global", "where": [], "mutations": [["nb_cfg", "+=", 1]]})
}

/// The rows in the result of an OVSDB `select`; empty if the result has none.
pub(crate) fn rows(result: &Value) -> &[Value] {
    result["rows"].as_array().map_or_default(Vec::as_slice)
}

/// Returns the single row in the result of an OVSDB `select` for a part of a network's router, such as a port. Fails if
/// there is no row, or more than one.
pub(crate) fn only_row(result: &Value) -> io::Result<&Value> {
    match rows(result) {
        [row] => Ok(row),
        _ => Err(io::Error::other(
            "the network's router is missing or ambiguous",
        )),
    }
}

/// Encodes pairs of a key and a value as an OVSDB map: `["map", [[key, value], ...]]`.
pub(crate) fn map(pairs: impl IntoIterator<Item = impl Serialize>) -> Value {
    let pairs: Vec<_> = pairs.into_iter().collect();
    json!(["map", pairs])
}

/// Looks up `key` in an OVSDB map, which is encoded as `["map", [[key, value], ...]]`. Returns an empty string if the
/// key is absent.
pub(crate) fn map_value<'a>(map: &'a Value, key: &str) -> &'a str {
    let mut pairs = map[1].as_array().into_iter().flatten();
    pairs
        .find(|pair| pair[0] == key)
        .map_or("", |pair| text(&pair[1]))
}

/// An OVSDB connection to OVN's northbound or southbound database.
pub(crate) struct Database {
    name: &'static str,
    stream: Box<dyn Stream>,
}

impl Database {
    /// Connects to OVN's northbound database, which holds the desired state.
    pub(crate) async fn northbound(incus: &Incus) -> io::Result<Self> {
        Ok(Self {
            name: "OVN_Northbound",
            stream: Self::connect(incus, None).await?,
        })
    }

    /// Connects to OVN's southbound database, which holds the observed state. Incus does not disclose this database's
    /// address, so it must run on the northbound servers, on port 6642.
    pub(crate) async fn southbound(incus: &Incus) -> io::Result<Self> {
        Ok(Self {
            name: "OVN_Southbound",
            stream: Self::connect(incus, Some(SOUTHBOUND_PORT)).await?,
        })
    }

    /// Connects to the first reachable OVN server that Incus lists for the northbound database, over TLS with Incus's
    /// credentials unless the address is plain TCP. `port` replaces the listed port, to reach the southbound database.
    async fn connect(incus: &Incus, port: Option<u16>) -> io::Result<Box<dyn Stream>> {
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
            let address = SocketAddr::new(address.ip(), port.unwrap_or(address.port()));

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
                return Ok(Box::new(stream));
            }

            let connector = Connector::from_pem(
                &setting("client_cert"),
                &setting("client_key"),
                &setting("ca_cert"),
            )
            .map_err(io::Error::other)?;
            let stream =
                timeout(RESPONSE_TIMEOUT, connector.connect(address.ip(), stream)).await??;
            return Ok(Box::new(stream));
        }

        Err(cause)
    }

    /// Finds the prefix that the names of a network's OVN objects share. `router` identifies the network: it is the
    /// router's external address with the prefix length of the uplink.
    pub(crate) async fn network_prefix(&mut self, router: Ipv4Net) -> io::Result<String> {
        let query = json!({"op": "select", "table": "Logical_Router_Port", "where": [["networks", "includes", router.to_string()]]});
        let ports = self.transact(&[query]).await?;
        let name = text(&only_row(&ports[0])?["name"]);
        Ok(name.trim_end_matches("-lr-lrp-ext").to_owned())
    }

    /// Runs OVSDB operations in one transaction, and returns an array with the result of each. Fails if any operation
    /// fails.
    pub(crate) async fn transact(&mut self, operations: &[Value]) -> io::Result<Value> {
        let mut params = vec![json!(self.name)];
        params.extend_from_slice(operations);
        let request = json!({"id": 0, "method": "transact", "params": params});
        self.stream
            .write_all(request.to_string().as_bytes())
            .await?;
        self.stream.flush().await?;

        // Messages have no framing.
        let mut buffer: Vec<u8> = Vec::with_capacity(16 << 10);
        let mut response: Value = loop {
            let length = timeout(RESPONSE_TIMEOUT, self.stream.read_buf(&mut buffer)).await??;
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

/// Waits until every host has applied OVN's current configuration, and then checks that no interface with one of
/// `addresses` is down. Incus itself does not wait for the hosts. This is `ovn-nbctl --wait=hv sync`; see `nb_cfg` in
/// ovn-nb(5).
pub(crate) async fn confirm(incus: &Incus, addresses: &[&str]) -> Result<(), Error> {
    let mut database = Database::northbound(incus).await?;
    let counters =
        json!({"op": "select", "table": "NB_Global", "where": [], "columns": ["nb_cfg", "hv_cfg"]});
    let down_ports = json!({"op": "select", "table": "Logical_Switch_Port", "columns": ["addresses"],
        "where": [["type", "==", ""], ["up", "!=", true], ["enabled", "!=", false]]});

    let mut results = database
        .transact(&[counters.clone(), increment_nb_cfg()])
        .await?;
    let before = results[0]["rows"][0]["nb_cfg"]
        .as_i64()
        .ok_or(Error::Behind)?;

    let queries = [counters, down_ports];
    let mut retry = Retry::every(POLL_INTERVAL).within(SYNC_TIMEOUT);
    loop {
        if !retry.pause().await {
            return Err(Error::Behind);
        }
        results = database.transact(&queries).await?;
        if results[0]["rows"][0]["hv_cfg"].as_i64() > Some(before) {
            break;
        }
    }

    // A host that has left OVN does not count toward `hv_cfg`, but its ports are down.
    for port in rows(&results[1]) {
        if let Some(address) = text(&port["addresses"])
            .split(' ')
            .find(|address| addresses.contains(address))
        {
            return Err(Error::PortDown(address.to_owned()));
        }
    }
    Ok(())
}
