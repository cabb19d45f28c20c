//! `dujiang pass-fuse-device`: takes the place of `fusermount` in a sandbox.

use dujiang_commands::context::Context;
use dujiang_service::sandbox::pass_fuse_device;
use dujiang_types::Failure;

/// Hand an open FUSE device to s3fs (started by s3fs in a sandbox)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Sends its standard input over the Unix socket that is its standard output.

Example:
  dujiang pass-fuse-device")]
pub struct Args;

/// Sends the device.
pub fn run(_: &Args, _: &Context) -> Result<(), Failure> {
    pass_fuse_device().map_err(|error| Failure::because("cannot pass the FUSE device", &error))
}
