//! `dujiang host`: adds, cordons, drains and removes hosts.

use std::net::{IpAddr, Ipv6Addr};

use dujiang_api::Kind as _;
use dujiang_api::host::{HostCapacity, HostRole, HostSpec};
use dujiang_api::operation::{CordonHost, DrainHost, OperationSpec, UncordonHost};
use dujiang_client::Precondition;
use dujiang_types::{DcId, Failure, HostId};
use serde_json::json;

use super::host_maintenance;
use crate::context::Context;
use crate::deletion::{self, DeleteOptions};
use crate::edit;
use crate::operations::{self, StartOptions};
use crate::output::{self, Format};
use crate::provision::awaits_approval;

/// Add, cordon, drain, maintain or remove a host
#[derive(Debug, clap::Args)]
#[command(after_help = "\
`dujiang get hosts` lists them.

Examples:
  dujiang host add chengdu-1c --dc chengdu-1 --address 10.1.0.13
  dujiang host drain chengdu-1a
  dujiang host remove chengdu-1a")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Register a host, so that it can join with a token
    #[command(
        after_help = "Example:\n  dujiang host add chengdu-1c --dc chengdu-1 --address 10.1.0.13"
    )]
    Add(Add),
    /// Stop placing replicas and instances on a host
    #[command(after_help = "Example:\n  dujiang host cordon chengdu-1a")]
    Cordon(Maintenance),
    /// Return a cordoned or drained host to service
    #[command(after_help = "Example:\n  dujiang host uncordon chengdu-1a")]
    Uncordon(Maintenance),
    /// Move a host's replicas and instances to other hosts without failing a request
    ///
    /// Primaries first move to another data center, and stay there. The host may be down. The files of its
    /// replicas remain on its disk.
    #[command(after_help = "Example:\n  dujiang host drain chengdu-1a --timeout 2h")]
    Drain {
        #[command(flatten)]
        selected: Maintenance,
        /// Move only the primaries and the clients away, as before a reboot
        #[arg(long)]
        keep_replicas: bool,
    },
    /// Patch and reboot hosts in turn, without an outage
    ///
    /// Each host is drained, changed by COMMAND, checked, and returned to service. The next host follows when
    /// all replicas stream again. At the end, the primaries return to their preferred data centers.
    #[command(
        after_help = "Example:\n  dujiang host maintain --all -- ./bundle/setup patch --key release.pub"
    )]
    Maintain(host_maintenance::Args),
    /// Remove a drained host and revoke its certificates; its name cannot be used again
    #[command(after_help = "Example:\n  dujiang host remove chengdu-1a")]
    Remove {
        /// The host
        host: HostId,
        #[command(flatten)]
        options: DeleteOptions,
    },
}

#[derive(Debug, clap::Args)]
struct Add {
    /// The host's name
    host: HostId,
    /// The host's data center
    #[arg(long)]
    dc: DcId,
    /// The host's IP address, within the data center's network
    #[arg(long, value_name = "IP")]
    address: IpAddr,
    /// An IPv6 address on which the host's gateways also accept clients
    #[arg(long, value_name = "IP")]
    ipv6_address: Option<Ipv6Addr>,
    /// Make it the data center's control host, in place of a removed one
    #[arg(long)]
    control_host: bool,
    /// Make it a witness, which runs only an etcd member; --dc names its location, which is not a data center
    #[arg(long, conflicts_with = "control_host")]
    witness: bool,
    /// The most database replicas that may be placed on the host
    #[arg(long, value_name = "N", default_value_t = HostCapacity::default().databases)]
    databases: u16,
    /// The memory for application instances and caches, in MiB [default: unlimited]
    #[arg(long, value_name = "MIB")]
    memory_mib: Option<u32>,
    /// What may be placed on the host: databases, applications or builds [default: all]
    #[arg(long, value_delimiter = ',', value_parser = parse_role)]
    role: Vec<HostRole>,
    /// The zones whose workloads may be placed on it [default: all]
    #[arg(long, value_delimiter = ',')]
    zone: Vec<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, clap::Args)]
struct Maintenance {
    /// The host
    host: HostId,
    #[command(flatten)]
    options: StartOptions,
}

/// Adds, cordons, uncordons, drains or removes a host.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let (spec, options) = match &args.command {
        Command::Add(args) => return add(args, context),
        Command::Remove { host, options } => {
            let client = context.client()?.unscoped();
            return context.block_on(deletion::delete(
                options,
                &client,
                HostSpec::PLURAL,
                host.as_str(),
                None,
                false,
            ));
        }
        Command::Cordon(selected) => (
            OperationSpec::new(&CordonHost {
                host: selected.host.clone(),
            }),
            &selected.options,
        ),
        Command::Uncordon(selected) => (
            OperationSpec::new(&UncordonHost {
                host: selected.host.clone(),
            }),
            &selected.options,
        ),
        Command::Maintain(args) => return host_maintenance::run(args, context),
        Command::Drain {
            selected,
            keep_replicas,
        } => (
            OperationSpec::new(&DrainHost {
                host: selected.host.clone(),
                keep_replicas: *keep_replicas,
            }),
            &selected.options,
        ),
    };
    operations::start(&spec, options, context)
}

fn parse_role(text: &str) -> serde_json::Result<HostRole> {
    serde_json::from_value(text.into())
}

fn add(args: &Add, context: &Context) -> Result<(), Failure> {
    let name = &args.host;
    let capacity = HostCapacity {
        databases: args.databases,
        memory_mib: args.memory_mib,
        ..HostCapacity::default()
    };
    let spec = HostSpec {
        dc: args.dc.clone(),
        address: args.address,
        ipv6_address: args.ipv6_address,
        control: args.control_host,
        witness: args.witness,
        roles: args.role.iter().copied().collect(),
        zones: args.zone.iter().cloned().collect(),
        capacity,
    };

    let client = context.client()?.unscoped();
    let document = json!({"spec": spec});
    let host = context.call(client.dynamic(HostSpec::PLURAL).put(
        name.as_str(),
        &document,
        Some(Precondition::Absent),
    ))?;

    match args.output {
        Format::Json => output::json(&host),
        Format::Table if awaits_approval(&host) => edit::print::<HostSpec>(host, args.output),
        Format::Table => output::line(format_args!(
            "hosts/{name} created; next: dujiang token create --host {name} --out {name}.token"
        )),
    }
}
