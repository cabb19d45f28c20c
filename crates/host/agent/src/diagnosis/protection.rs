//! Checks what protects a host's data and its clients' connections: encryption at rest, and the SM2 certificates.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use dujiang_api::diagnosis::{Check, ENCRYPTION, Finding};
use dujiang_service::sm_tls;
use dujiang_types::validation::join;

use crate::encryption;

pub(super) const SM_TLS: Check = Check("sm-tls");

/// Asks the kernel whether it encrypts the data directory, and each directory that has a key of its own.
pub(super) fn check_encryption(data: &Path) -> Finding {
    examine_encryption(data).unwrap_or_else(|error| {
        ENCRYPTION.not_examined(error, "check the data directory and its permissions")
    })
}

fn examine_encryption(data: &Path) -> io::Result<Finding> {
    if !encryption::is_encrypted(data)? {
        return Ok(ENCRYPTION.warning(
            "the data directory is not encrypted",
            "run `dujiang disk encrypt` on a new host, before `dujiang join`",
        ));
    }

    let plain = encryption::unencrypted_directories(data)?;
    if !plain.is_empty() {
        let names = join(plain.iter().map(|dir| dir.display()));
        return Ok(ENCRYPTION.failed(
            format!("these directories are not encrypted: {names}"),
            "move them to a safe place; the agent then copies their data from another host",
        ));
    }

    // The first line is a header. Swap in memory, and swap behind the device mapper, can be safe.
    let swaps = fs::read_to_string("/proc/swaps").unwrap_or_default();
    let mut devices = swaps.lines().skip(1);
    if devices.any(|line| !line.starts_with("/dev/zram") && !line.starts_with("/dev/dm-")) {
        return Ok(ENCRYPTION.warning(
            "the data directory is encrypted, but rows can reach an unencrypted swap device",
            "turn swap off, or encrypt it",
        ));
    }

    Ok(if encryption::has_recovery_copy(data) == Some(false) {
        ENCRYPTION.not_examined(
            "the data directory is encrypted, but the recovery key cannot open it yet",
            "start the agent, and try again in a minute",
        )
    } else {
        ENCRYPTION.passed("the kernel encrypts the data directory")
    })
}

/// Has `dujiang-sm-tls` load each of the gateways' certificate files.
pub(super) fn check_sm_tls(files: &[String]) -> Finding {
    let program = sm_tls::program();

    for file in files {
        match Command::new(&program).args(["--check", file]).output() {
            Ok(output) if output.status.success() => {}
            Ok(output) => {
                let reason = String::from_utf8_lossy(&output.stderr);
                return SM_TLS.failed(reason.trim(), "correct the certificate file");
            }
            Err(error) => {
                let detail = format!("cannot run {}: {error}", program.display());
                return SM_TLS.failed(detail, "install the package dujiang-sm-tls");
            }
        }
    }

    SM_TLS.passed("dujiang-sm-tls has loaded the SM2 certificates")
}
