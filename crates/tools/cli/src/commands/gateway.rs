//! `dujiang gateway`: entry point of the gateway.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use dujiang_commands::context::Context;
use dujiang_gateway::{AccessLog, HostGateway, Options};
use dujiang_service::sm_tls::{self, Terminator};
use dujiang_service::{control_servers, logging};
use dujiang_types::loss::RESPONSES_FILE;
use dujiang_types::{Failure, HostId};

/// Run a host's gateway (started by its agent)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  dujiang gateway --host chengdu-1 --control https://127.0.1.1:7000 --listen 127.0.11.1:8080 --mesh 127.0.11.1:7200 \\
    --admin 127.0.11.1:7201 --threads 1 --cache routing.json \\
    --identity gateway.pem")]
pub struct Args {
    /// The name of the host that runs this gateway
    #[arg(long)]
    host: HostId,
    /// The data directory of the host, whose list of control servers replaces --control
    #[arg(long, value_name = "DIR", conflicts_with = "dmz")]
    host_dir: Option<PathBuf>,
    /// Listen address for clients
    #[arg(long, value_name = "ADDR")]
    listen: SocketAddr,
    /// Also listen for clients on this IPv6 address, at the same port
    #[arg(long, value_name = "IP")]
    listen_ipv6: Option<Ipv6Addr>,
    /// PEM file with certificate, chain and key, selected by SNI; can be repeated. Other clients get the --identity certificate
    #[arg(long = "certificate", value_name = "FILE")]
    certificates: Vec<PathBuf>,
    /// PEM file with SM2 certificates and keys, for clients that use RFC 8998 or TLCP
    #[arg(long, value_name = "FILE", conflicts_with = "plain_http")]
    sm_certificate: Option<PathBuf>,
    /// Serve clients without TLS
    #[arg(long, conflicts_with = "certificates")]
    plain_http: bool,
    /// Listen address for the gateways of other hosts; with --dmz, the mesh address of this host's gateway
    #[arg(long, value_name = "ADDR")]
    mesh: SocketAddr,
    /// Listen address for health checks and metrics
    #[arg(long, value_name = "ADDR")]
    admin: SocketAddr,
    /// Run as a DMZ gateway, which gets its routes from this admin address of the host's gateway
    #[arg(long, value_name = "ADDR")]
    dmz: Option<SocketAddr>,
    /// Worker threads, each with its own listeners
    #[arg(long, default_value_t = 1)]
    threads: u16,
    /// Cache file for the routing table
    #[arg(long, value_name = "FILE", required_unless_present = "dmz")]
    cache: Option<PathBuf>,
    /// Access log destination: stdout, off, or a file
    #[arg(long, value_name = "DEST", default_value = "stdout")]
    access_log: AccessLogArg,
}

/// The value of `--access-log`: where the gateway writes its access log. Any word but `stdout` and `off` is a file
/// name.
#[derive(Debug, Clone)]
struct AccessLogArg(AccessLog);

impl FromStr for AccessLogArg {
    type Err = !;
    fn from_str(word: &str) -> Result<Self, !> {
        Ok(Self(match word {
            "stdout" => AccessLog::Stdout,
            "off" => AccessLog::Off,
            file => AccessLog::File(file.into()),
        }))
    }
}

/// Runs a host's gateway, or with `--dmz` a DMZ gateway, with the given listeners and certificates.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    logging::to_stderr();
    let default_certificate = if args.plain_http {
        None
    } else {
        context.identity().map(PathBuf::from)
    };
    let start = |file| Terminator::start(sm_tls::program(), file);
    let terminator = args.sm_certificate.clone().map(start).transpose();

    let options = Options {
        sm_tls: terminator.map_err(|error| Failure::because("cannot start a thread", &error))?,
        certificates: args
            .certificates
            .iter()
            .cloned()
            .chain(default_certificate)
            .collect(),
        control: match &args.host_dir {
            Some(dir) => control_servers::load(dir)
                .map_err(Failure::file("read the control servers in", dir))?,
            None if args.dmz.is_some() => Vec::new(),
            None => context.required_controls()?,
        },
        host_dir: args.host_dir.clone(),
        host_gateway: args.dmz.map(|admin| HostGateway {
            mesh: args.mesh,
            admin,
        }),
        listen: args.listen,
        listen_ipv6: args.listen_ipv6,
        mesh: args.mesh,
        admin: args.admin,
        threads: usize::from(args.threads),
        access_log: args.access_log.0.clone(),
        response_journal: args
            .cache
            .as_ref()
            .map(|cache| cache.with_file_name(RESPONSES_FILE)),
        ..Options::new(
            args.host.clone(),
            context.required_identity()?,
            args.cache.clone().unwrap_or_default(),
        )
    };

    dujiang_gateway::run(options).map_err(|error| Failure::because("the gateway failed", &error))
}
