//! `dujiang volume`: creates, restores, attaches, detaches and grows volumes.

use dujiang_iaas::kinds::{Attachment, VolumeSpec};
use dujiang_types::Failure;

use crate::context::Context;
use crate::provision::{WriteOptions, announce_cost};

/// Create, attach and grow volumes
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang volume create data --size-gib 10
  dujiang volume attach data --machine web --path /srv/data")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create an empty volume
    #[command(after_help = "Example:\n  dujiang volume create data --size-gib 10")]
    Create(SizeArgs),
    /// Create a volume from a backup, and mount it in a machine
    #[command(
        after_help = "Example:\n  dujiang volume restore data-2 --from monday --size-gib 10 --machine web-2 --path /srv/data"
    )]
    Restore {
        #[command(flatten)]
        size: SizeArgs,
        /// The disk backup from which the volume is created
        #[arg(long, value_name = "BACKUP")]
        from: String,
        /// The machine, in whose data center the volume is created
        #[arg(long)]
        machine: String,
        /// The directory in the machine at which the volume is mounted
        #[arg(long)]
        path: String,
    },
    /// Mount a volume in a machine of its environment
    #[command(after_help = "Example:\n  dujiang volume attach data --machine web --path /srv/data")]
    Attach {
        #[command(flatten)]
        volume: VolumeArgs,
        /// The machine
        #[arg(long)]
        machine: String,
        /// The directory in the machine at which the volume is mounted
        #[arg(long)]
        path: String,
    },
    /// Unmount a volume
    #[command(after_help = "Example:\n  dujiang volume detach data")]
    Detach(VolumeArgs),
    /// Enlarge a volume, also while it is mounted
    #[command(after_help = "Example:\n  dujiang volume grow data --size-gib 20")]
    Grow(SizeArgs),
}

#[derive(Debug, clap::Args)]
struct VolumeArgs {
    /// The volume
    name: String,
    #[command(flatten)]
    options: WriteOptions,
}

#[derive(Debug, clap::Args)]
struct SizeArgs {
    #[command(flatten)]
    volume: VolumeArgs,
    /// The volume's total size in GiB
    #[arg(long, value_name = "GIB")]
    size_gib: u64,
}

/// Creates, restores, attaches, detaches or enlarges a volume.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = &context.client()?;
    context.block_on(async {
        let (VolumeArgs { name, options }, attachment) = match &args.command {
            Command::Create(SizeArgs { volume, size_gib }) => {
                announce_cost(client, None, *size_gib).await;
                return volume
                    .options
                    .create(
                        client,
                        &volume.name,
                        &VolumeSpec {
                            size_gib: *size_gib,
                            ..VolumeSpec::default()
                        },
                    )
                    .await;
            }
            Command::Restore {
                size: SizeArgs { volume, size_gib },
                from,
                machine,
                path,
            } => {
                let spec = VolumeSpec {
                    size_gib: *size_gib,
                    attachment: Some(Attachment {
                        machine: machine.clone(),
                        path: path.clone(),
                    }),
                    backup: None,
                    restore_from: Some(from.clone()),
                };
                announce_cost(client, None, *size_gib).await;
                return volume.options.create(client, &volume.name, &spec).await;
            }
            Command::Grow(SizeArgs { volume, size_gib }) => {
                announce_cost(client, None, *size_gib).await;
                return volume
                    .options
                    .update(client, &volume.name, |spec: &mut VolumeSpec| {
                        spec.size_gib = *size_gib;
                    })
                    .await;
            }
            Command::Attach {
                volume,
                machine,
                path,
            } => (
                volume,
                Some(Attachment {
                    machine: machine.clone(),
                    path: path.clone(),
                }),
            ),
            Command::Detach(volume) => (volume, None),
        };
        options
            .update(client, name, |spec: &mut VolumeSpec| {
                spec.attachment.clone_from(&attachment);
            })
            .await
    })
}
