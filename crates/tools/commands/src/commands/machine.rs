//! `dujiang machine`: creates, imports, restores, starts, stops and resizes machines, and runs commands in them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_client::{Client, Method};
use dujiang_iaas::kinds::{Firmware, FlavorSpec, MachineSpec, MachineType, Power};
use dujiang_iaas::requests::{ExecRequest, ExecResponse};
use dujiang_service::text_file;
use dujiang_types::Failure;

use crate::context::Context;
use crate::disk_image;
use crate::output::{self, Format};
use crate::provision::{self, WriteOptions, announce_cost, awaits_approval};

/// The timeout of the request that runs a command in a machine. It is longer than the server waits for the command.
const EXEC_TIMEOUT: Duration = Duration::from_secs(30);

/// Create, import and operate machines
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A machine lies in the selected environment. `dujiang get zones` shows the flavors and images on offer.
List and delete machines with `dujiang get machines` and `dujiang delete machine NAME`.

Examples:
  dujiang machine create web --flavor small --image busybox
  dujiang machine exec web -- uname -a")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a machine from an image, and wait until it runs
    #[command(after_help = "Examples:
  dujiang machine create web --flavor small --image busybox --dry-run
  dujiang machine create db --flavor medium --image debian --ssh-key id_ed25519.pub")]
    Create {
        #[command(flatten)]
        machine: NewMachine,
        /// The catalog image from which the machine is created
        #[arg(long)]
        image: String,
        /// An OpenSSH public key for cloud-init; may be repeated
        #[arg(long, value_name = "FILE")]
        ssh_key: Vec<PathBuf>,
        /// cloud-init user data, without secrets
        #[arg(long, value_name = "FILE")]
        user_data: Option<PathBuf>,
    },
    /// Create a machine from an existing server's root file system or disk
    ///
    /// Prints a preflight report, converts the file in TMPDIR and uploads it. Where the machine needs approval, run the
    /// command again afterwards.
    #[command(after_help = "Examples:
  dujiang machine import crm --flavor medium --from crm.vmdk --dry-run
  dujiang machine import crm --flavor medium --from rootfs.tar.gz")]
    Import {
        #[command(flatten)]
        machine: NewMachine,
        /// A tar archive of the root file system, or a raw, qcow2 or VMDK disk
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
    },
    /// Create a machine from a backup, in the data center of its network
    ///
    /// It can run only while the original machine and all other copies are stopped.
    #[command(
        after_help = "Example:\n  dujiang machine restore web-2 --from monday --flavor small --network guiyang"
    )]
    Restore {
        #[command(flatten)]
        machine: NewMachine,
        /// The backup
        #[arg(long, value_name = "BACKUP")]
        from: String,
        /// Leave the restored machine stopped
        #[arg(long)]
        stopped: bool,
    },
    /// Start a stopped machine
    #[command(after_help = "Example:\n  dujiang machine start web")]
    Start(Existing),
    /// Shut a machine down; only its disk is billed while it is stopped
    #[command(after_help = "Example:\n  dujiang machine stop web")]
    Stop(Existing),
    /// Change a machine's flavor; a flavor with a smaller disk is refused
    #[command(after_help = "Example:\n  dujiang machine resize web --flavor medium")]
    Resize {
        #[command(flatten)]
        machine: Existing,
        /// The new flavor
        #[arg(long)]
        flavor: String,
    },
    /// Run a command as root for up to 15 seconds, and exit with its status
    #[command(after_help = "Example:\n  dujiang machine exec web -- cat /etc/os-release")]
    Exec {
        /// The machine
        name: String,
        /// The program and its arguments, which the audit log records
        #[arg(last = true, required = true)]
        command: Vec<String>,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

#[derive(Debug, clap::Args)]
struct NewMachine {
    /// The name of the new machine
    name: String,
    /// The flavor, which sets the machine's size
    #[arg(long)]
    flavor: String,
    /// Create a virtual machine instead of a system container; needs KVM
    #[arg(long)]
    vm: bool,
    /// The virtual machine's firmware: secure-boot, uefi or bios [default: what an imported or restored disk needs]
    #[arg(long, requires = "vm", value_parser = parse_firmware)]
    firmware: Option<Firmware>,
    /// The network [default: default]
    #[arg(long)]
    network: Option<String>,
    /// Never share a host with another machine of this group
    #[arg(long, value_name = "GROUP")]
    anti_affinity: Option<String>,
    #[command(flatten)]
    options: WriteOptions,
}

fn parse_firmware(text: &str) -> serde_json::Result<Firmware> {
    serde_json::from_value(text.into())
}

impl NewMachine {
    fn spec(&self) -> MachineSpec {
        MachineSpec {
            flavor: self.flavor.clone(),
            kind: if self.vm {
                MachineType::VirtualMachine
            } else {
                MachineType::Container
            },
            firmware: self.firmware,
            network: self.network.clone(),
            anti_affinity: self.anti_affinity.clone(),
            ..MachineSpec::default()
        }
    }
}

#[derive(Debug, clap::Args)]
struct Existing {
    /// The machine
    name: String,
    #[command(flatten)]
    options: WriteOptions,
}

impl Existing {
    async fn update(
        &self,
        client: &Client,
        change: impl Fn(&mut MachineSpec),
    ) -> Result<(), Failure> {
        self.options.update(client, &self.name, change).await
    }
}

/// Creates, imports, restores, starts, stops or resizes a machine, or runs a command in a machine.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = &context.client()?;
    let read = |file: &PathBuf| text_file::read(file).map_err(Failure::file("read", file));
    context.block_on(async {
        match &args.command {
            Command::Create {
                machine,
                image,
                ssh_key,
                user_data,
            } => {
                let ssh_keys = ssh_key
                    .iter()
                    .map(|file| Ok(read(file)?.trim().to_owned()))
                    .collect::<Result<_, Failure>>()?;
                let user_data = user_data
                    .as_ref()
                    .map(read)
                    .transpose()?
                    .map_or_default(text_file::runnable);

                let spec = MachineSpec {
                    image: Some(image.clone()),
                    ssh_keys,
                    user_data,
                    ..machine.spec()
                };
                announce_cost(client, Some(&machine.flavor), 0).await;

                machine.options.create(client, &machine.name, &spec).await
            }
            Command::Import { machine, from } => import(client, machine, from).await,
            Command::Restore {
                machine,
                from,
                stopped,
            } => {
                let power = if *stopped {
                    Power::Stopped
                } else {
                    Power::Running
                };
                let spec = MachineSpec {
                    restore_from: Some(from.clone()),
                    power,
                    ..machine.spec()
                };
                announce_cost(client, Some(&machine.flavor), 0).await;

                machine.options.create(client, &machine.name, &spec).await
            }
            Command::Start(machine) => {
                machine
                    .update(client, |spec| spec.power = Power::Running)
                    .await
            }
            Command::Stop(machine) => {
                machine
                    .update(client, |spec| spec.power = Power::Stopped)
                    .await
            }
            Command::Resize { machine, flavor } => {
                announce_cost(client, Some(flavor), 0).await;
                machine
                    .update(client, |spec| spec.flavor.clone_from(flavor))
                    .await
            }
            Command::Exec {
                name,
                command,
                output,
            } => exec(client, name, command, *output).await,
        }
    })
}

async fn import(client: &Client, machine: &NewMachine, source: &Path) -> Result<(), Failure> {
    let NewMachine {
        name,
        flavor,
        options,
        ..
    } = machine;
    let (client, name) = client.resolve(name)?;
    let client = &client;
    let mut spec = machine.spec();
    let machines = client.dynamic(MachineSpec::PLURAL);
    let existing = machines.get_opt(name).await?.filter(|machine| {
        machine["spec"]["image"].is_null() && machine["status"]["provisioned"].is_null()
    });

    let disk_gib = client
        .resources::<FlavorSpec>()
        .get(flavor)
        .await?
        .spec
        .disk_gib;
    let converted = disk_image::convert(source, spec.kind, disk_gib)?;
    spec.firmware = spec.firmware.or(converted.firmware);
    announce_cost(client, Some(flavor), 0).await;

    let is_new = existing.is_none();
    let response = match existing {
        Some(existing) if existing["spec"]["firmware"] != serde_json::json!(spec.firmware) => {
            let message =
                format!("{name} waits for a disk, but has another firmware than this disk needs");
            return Err(
                Failure::rejected(message).hint("delete the machine, and import the disk again")
            );
        }
        Some(existing) => existing,
        None => options.submit(client, name, &spec).await?,
    };
    if options.dry_run || awaits_approval(&response) {
        return options.finish(client, MachineSpec::PLURAL, response).await;
    }

    if let Err(failure) = provision::upload(
        client,
        &format!("/v1/machines/{name}/content"),
        &converted.file,
    )
    .await
    {
        if is_new
            && machines
                .delete(name, None)
                .await
                .is_ok_and(|pending| !pending.as_ref().is_some_and(awaits_approval))
        {
            return Err(failure);
        }
        return Err(failure.hint(format!(
            "{name} still waits for its disk; run the command again, or delete it"
        )));
    }

    options
        .finish(client, MachineSpec::PLURAL, machines.get(name).await?)
        .await
}

async fn exec(
    client: &Client,
    name: &str,
    command: &[String],
    format: Format,
) -> Result<(), Failure> {
    let (client, name) = client.resolve(name)?;
    let request = client
        .request(Method::POST, &format!("/v1/machines/{name}/exec"))
        .timeout(EXEC_TIMEOUT);
    let response: ExecResponse = request
        .body(&ExecRequest {
            command: command.to_vec(),
        })
        .json()
        .await?;

    if format == Format::Json {
        output::json(&response)?;
    } else {
        output::text(&response.stdout)?;
        eprint!("{}", crate::terminal::escape(&response.stderr));
    }

    match response.exit_code {
        0 => Ok(()),
        code => Err(Failure::silent(u8::try_from(code).unwrap_or(u8::MAX))),
    }
}
