//! Startup options and configurable limits of the gateway.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use dujiang_pki::Identity;
use dujiang_service::sm_tls::Terminator;
use dujiang_types::HostId;

use crate::limits;

/// The settings with which a gateway is started: its identity, listen addresses, control servers, files and limits.
#[derive(Debug, Clone)]
pub struct Options {
    /// The name of the host that runs this gateway. The gateway reports under this name, and uses it to tell local
    /// units from remote ones.
    pub host: HostId,
    /// The certificate and key with which the gateway authenticates in mutual TLS to the control plane, other gateways
    /// and application instances.
    pub identity: Identity,
    /// Control server URLs, e.g. `https://127.0.1.1:7000`. The gateway reports to all and watches one.
    pub control: Vec<String>,
    /// The data directory of the host, whose list of control servers replaces `control` whenever it changes.
    pub host_dir: Option<PathBuf>,
    /// If set, this is a DMZ gateway that forwards everything to the given gateway. A DMZ gateway ignores `control`,
    /// `mesh` and `cache`.
    pub host_gateway: Option<HostGateway>,
    /// The address on which the gateway accepts clients' connections. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// An IPv6 address on which the gateway also accepts clients, at the port of `listen`.
    pub listen_ipv6: Option<Ipv6Addr>,
    /// PEM files with certificate, chain and key for clients, selected by SNI; the last is the default. If the list is empty,
    /// clients are served without TLS.
    pub certificates: Vec<PathBuf>,
    /// What serves the clients that ask for RFC 8998 or TLCP; `None` if the gateway has no SM2 certificate.
    pub sm_tls: Option<Terminator>,
    /// The address on which the gateway accepts mutual TLS connections from other gateways and from local applications.
    pub mesh: SocketAddr,
    /// The address on which the gateway serves health checks, metrics, and the routing information for sidecars and a
    /// DMZ gateway.
    pub admin: SocketAddr,
    /// The number of worker threads that serve requests, each with its own listeners. A value of 0 counts as 1.
    pub threads: usize,
    /// The file in which the gateway saves its routing table, so that it can start while the control plane is down.
    /// Large request bodies are spooled to the same directory.
    pub cache: PathBuf,
    /// Where the gateway writes its access log, if anywhere.
    pub access_log: AccessLog,
    /// The journal file that records the responses to writes with an `Idempotency-Key`, so that after a data loss it
    /// shows which lost writes had been acknowledged. `None` disables the journal.
    pub response_journal: Option<PathBuf>,
    /// The gateway's timeouts and its limits on connections, held requests and body sizes.
    pub limits: Limits,
}

/// The addresses of the ordinary gateway on a DMZ gateway's host. It is the only process that the DMZ gateway connects
/// to.
#[derive(Debug, Clone, Copy)]
pub struct HostGateway {
    /// The host gateway's mesh address, to which requests are forwarded.
    pub mesh: SocketAddr,
    /// The host gateway's admin address, from which the routing table is read.
    pub admin: SocketAddr,
}

/// Where the gateway writes its access log, which has one line of JSON for each logged request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum AccessLog {
    /// The gateway writes no access log.
    #[default]
    Off,
    /// The gateway writes its access log to standard output.
    Stdout,
    /// The gateway appends its access log to this file, which is created if needed.
    File(PathBuf),
}

/// The gateway's timeouts and size limits that can be set at startup. Their defaults, and the fixed limits, are in
/// [`crate::limits`].
#[derive(Debug, Clone)]
pub struct Limits {
    /// The longest time that the gateway holds a request while its unit is unavailable, as during a move or a failover.
    pub hold_max: Duration,
    /// The most requests that may wait for one unavailable unit, across all threads. Further requests are refused as
    /// overload.
    pub held_per_unit_max: u64,
    /// The longest time that a request waits for its turn after a hold has ended.
    pub release_wait_max: Duration,
    /// The most client connections over all threads. At the limit, the gateway closes some connections to make room for
    /// new ones.
    pub connections_max: usize,
    /// The most connections to the published TCP ports of one tenant. Further connections are reset.
    pub published_connections_per_tenant_max: usize,
    /// The requests per second that one client address may send to one application without an API key, unless a
    /// traffic policy sets a rate.
    pub anonymous_requests_per_s_max: u32,
    /// The most requests that one thread may have in flight to one unit. Beyond it, the unit counts as overloaded.
    pub in_flight_per_unit_max: u64,
    /// The size limit of a request body, in bytes.
    pub body_bytes_max: u64,
    /// The most bytes of request bodies that are kept in memory for retries, across all threads. Further bodies are not
    /// buffered in memory.
    pub buffered_bytes_max: usize,
    /// The time within which a client must send a request's line and headers, before the gateway closes the connection.
    pub header_read_max: Duration,
    /// The time within which a client must send a whole request body that the gateway buffers in memory.
    pub body_read_max: Duration,
    /// How long a streamed request or response body may make no progress, before the gateway aborts it.
    pub stall_max: Duration,
    /// How long a client connection may stay idle between requests, before the gateway closes it.
    pub idle_max: Duration,
    /// The timeout for connecting to an instance, another gateway or an external system.
    pub connect_max: Duration,
    /// How long the gateway waits for an upstream to start responding, on a route without its own timeout.
    pub first_byte_max: Duration,
    /// How long after a program's last response a read may still skip the program's sidecar.
    pub reply_validity: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            hold_max: limits::HOLD_MAX,
            held_per_unit_max: limits::HELD_PER_UNIT_MAX,
            release_wait_max: limits::RELEASE_WAIT_MAX,
            connections_max: limits::CONNECTIONS_MAX,
            published_connections_per_tenant_max: limits::PUBLISHED_CONNECTIONS_PER_TENANT_MAX,
            anonymous_requests_per_s_max: limits::ANONYMOUS_REQUESTS_PER_S_MAX,
            in_flight_per_unit_max: limits::IN_FLIGHT_PER_UNIT_MAX,
            body_bytes_max: limits::BODY_BYTES_MAX,
            buffered_bytes_max: limits::BUFFERED_BYTES_MAX,
            header_read_max: limits::HEADER_READ_MAX,
            body_read_max: limits::BODY_READ_MAX,
            stall_max: limits::STALL_MAX,
            idle_max: limits::IDLE_MAX,
            connect_max: limits::CONNECT_MAX,
            first_byte_max: limits::FIRST_BYTE_MAX,
            reply_validity: dujiang_ingress::bypass::REPLY_VALIDITY,
        }
    }
}

impl Options {
    /// Creates the default options for the gateway of `host`: free ports on loopback, one thread, no TLS for clients,
    /// no control server and no access log. `cache` is the file for the routing table.
    pub fn new(host: HostId, identity: Identity, cache: PathBuf) -> Self {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        Self {
            host,
            identity,
            control: Vec::new(),
            host_dir: None,
            host_gateway: None,
            listen: any,
            listen_ipv6: None,
            certificates: Vec::new(),
            sm_tls: None,
            mesh: any,
            admin: any,
            threads: 1,
            cache,
            access_log: AccessLog::Off,
            response_journal: None,
            limits: Limits::default(),
        }
    }
}
