//! `dujiang enter-image`: the last step into a sandbox whose root is an image.

use std::ffi::OsString;
use std::path::PathBuf;

use dujiang_commands::context::Context;
use dujiang_service::sandbox::enter_image;
use dujiang_types::Failure;

/// Run a program in the image of a sandbox (started by a sidecar)
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang enter-image --uid 500000 --workdir /srv -- nginx")]
pub struct Args {
    /// The program's user and group ID
    #[arg(long)]
    uid: u32,
    /// The working directory within the image
    #[arg(long, value_name = "DIR")]
    workdir: PathBuf,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Replaces this process by the program.
pub fn run(args: &Args, _: &Context) -> Result<(), Failure> {
    let program = &args.command[0];
    let Err(error) = enter_image(args.uid, &args.workdir, program, &args.command[1..]);
    let (program, workdir) = (program.display(), args.workdir.display());
    Err(Failure::because(
        format!("cannot start {program} in {workdir} of the image"),
        &error,
    ))
}
