//! `dujiang disk`: encrypts a host's data directory, and unlocks it after a boot.

use std::path::PathBuf;
use std::time::Duration;

use dujiang_agent::encryption::{Binding, EncryptedDisk, EncryptionError};
use dujiang_commands::context::Context;
use dujiang_commands::output;
use dujiang_pki::SealingKey;
use dujiang_types::Failure;
use dujiang_types::error::chain;

/// The pause between two attempts to reach the TPM or the Tang servers.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Encrypt this host's data, or unlock it
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Run these commands as root. The encrypted files are in /var/lib/dujiang.encrypted, which must be on ext4
with the feature `encrypt`. `dujiang doctor` shows whether a host is encrypted.

Examples:
  dujiang disk encrypt tpm2
  dujiang disk unlock --recovery-key recovery-key")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Encrypt the data directory before `init` or `join`; on an encrypted host, replace the binding
    ///
    /// Clevis binds the disk key to something that a thief of the disk does not have. The host then unlocks
    /// its data at each boot, without a person.
    #[command(after_help = "\
Examples:
  dujiang disk encrypt tpm2
  dujiang disk encrypt tang '{\"url\": \"http://10.1.0.5\", \"thp\": \"THUMBPRINT\"}'")]
    Encrypt {
        /// The Clevis pin: tpm2, tang, pkcs11, or sss for a combination
        pin: String,
        /// The pin's configuration, in JSON
        #[arg(default_value = "{}")]
        config: String,
    },
    /// Unlock the data directory; systemd does this at each boot
    #[command(after_help = "Example:\n  dujiang disk unlock --recovery-key recovery-key")]
    Unlock {
        /// Use the platform's recovery key, if the TPM or the Tang servers are lost
        #[arg(long, value_name = "FILE")]
        recovery_key: Option<PathBuf>,
        /// Keep trying until the TPM or the Tang servers answer
        #[arg(long, conflicts_with = "recovery_key")]
        wait: bool,
    },
}

/// Encrypts or unlocks the data directory of this host.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let data = context.data();
    let disk = EncryptedDisk::of(data);

    match &args.command {
        Command::Encrypt { pin, config } => {
            let binding = Binding {
                pin: pin.clone(),
                config: config.clone(),
            };
            disk.encrypt(&binding)
                .map_err(|error| Failure::because("cannot encrypt the data directory", &error))?;

            let data = data.display();
            output::line(format_args!("{data} is encrypted, and bound to {pin}"))
        }
        Command::Unlock { recovery_key, wait } => {
            let recovery = recovery_key.as_deref().map(SealingKey::read).transpose();
            let recovery = recovery
                .map_err(|error| Failure::because("cannot read the recovery key", &error))?;

            loop {
                match disk.unlock(recovery.as_ref()) {
                    Ok(()) => return output::line(format_args!("{} is unlocked", data.display())),
                    Err(error @ EncryptionError::Clevis(_)) if *wait => {
                        eprintln!("warning: {}", chain(&error));
                        std::thread::sleep(RETRY_INTERVAL);
                    }
                    Err(error) => {
                        return Err(Failure::because("cannot unlock the data directory", &error));
                    }
                }
            }
        }
    }
}
