//! `dujiang bucket-archive`: entry point of the process that copies a bucket for a backup or a restore.

use std::io::{self, BufWriter, Write as _};
use std::path::PathBuf;

use dujiang_commands::context::Context;
use dujiang_s3::archive::{Archive, Merge};
use dujiang_types::{Failure, HostId};
use jiff::Timestamp;

/// Copy a bucket to or from a stream (started by its agent)
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  dujiang bucket-archive export --dir storage --host chengdu-1 --bucket UID")]
pub struct Args {
    /// Whether the objects are read or written
    direction: Direction,
    /// The directory with the S3 gateway's assignment
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The name of this host
    #[arg(long)]
    host: HostId,
    /// The UID of the bucket
    #[arg(long, value_name = "UID")]
    bucket: String,
    /// Import the objects of this time from several archives, newest first, and print the number of deleted objects
    #[arg(long, value_name = "TIME")]
    until: Option<Timestamp>,
    /// The number of archives that are later than --until
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    later_archives: u8,
    /// Also import the objects of the oldest archive that the following archive lacks
    #[arg(long)]
    restore_deleted: bool,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Direction {
    /// Write the objects to standard output
    Export,
    /// Write the objects to standard output, or no object if the object store has lost the bucket
    Salvage,
    /// Store the objects from standard input
    Import,
}

/// Exports or imports the objects of a bucket.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    context.block_on(async {
        let archive = Archive::open(&args.dir, &args.host, &args.bucket)
            .map_err(|error| Failure::because("cannot open the bucket", &error))?;

        let result = match args.direction {
            Direction::Export => archive.export(&mut BufWriter::new(io::stdout())).await,
            Direction::Salvage => archive.salvage(&mut BufWriter::new(io::stdout())).await,
            Direction::Import => import(&archive, args).await,
        };
        result.map_err(|error| Failure::because("cannot copy the objects", &error))
    })
}

async fn import(archive: &Archive, args: &Args) -> io::Result<()> {
    let mut input = io::stdin().lock();
    let Some(until) = args.until else {
        return archive.import(&mut input).await;
    };

    let merge = Merge {
        until,
        later_archives: args.later_archives,
        restores_deleted: args.restore_deleted,
    };
    let deleted = archive.merge(&mut input, merge).await?;
    writeln!(io::stdout(), "{deleted}")
}
