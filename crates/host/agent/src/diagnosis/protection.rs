//! Checks what protects a host's data and its clients' connections: encryption at rest, and the SM2 certificates.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use dujiang_api::status::diagnosis::{Check, ENCRYPTION, Finding};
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

    // The first line is a header.
    let swaps = fs::read_to_string("/proc/swaps").unwrap_or_default();
    let is_safe = |line: &str| {
        let path = line.split_whitespace().next().unwrap_or_default();
        let name = path.strip_prefix("/dev/");
        name.is_some_and(|name| hides_its_contents(&Path::new("/sys/class/block").join(name)))
    };
    if !swaps.lines().skip(1).all(is_safe) {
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

/// Whether the block device with this directory in sysfs is in memory, is encrypted by dm-crypt, or consists only of such
/// devices, as a logical volume on LUKS does.
fn hides_its_contents(device: &Path) -> bool {
    let name = device.file_name().unwrap_or_default().to_string_lossy();
    let uuid = fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    let is_encrypted = ["CRYPT-LUKS", "CRYPT-PLAIN"].map(|prefix| uuid.starts_with(prefix));
    if name.starts_with("zram") || is_encrypted.contains(&true) {
        return true;
    }

    let entries = fs::read_dir(device.join("slaves")).into_iter().flatten();
    let parts: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    !parts.is_empty() && parts.iter().all(|part| hides_its_contents(part))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logical_volume_is_safe_only_on_encrypted_devices() {
        let root = tempfile::tempdir().unwrap();
        let volume = root.path().join("dm-1");
        let add = |path: &str, uuid: &str| {
            let mapper = volume.join(path).join("dm");
            fs::create_dir_all(&mapper).unwrap();
            fs::write(mapper.join("uuid"), uuid).unwrap();
        };

        add("", "LVM-1");
        assert!(!hides_its_contents(&volume));
        add("slaves/dm-0", "CRYPT-LUKS2-1");
        assert!(hides_its_contents(&volume));
        fs::create_dir(volume.join("slaves/sdb1")).unwrap();
        assert!(!hides_its_contents(&volume));
    }
}
