//! MBR and GPT partition tables, read with partx(8).

use std::io;
use std::io::Read as _;
use std::path::Path;

use crate::error::Error;
use crate::format::{HEAD_BYTES, read_at, volume_type};
use crate::process;
use crate::report::{Boot, Check};

const EFI_SYSTEM_TYPES: [&str; 2] = ["0xef", "c12a7328-f81f-11d2-ba4b-00a0c93ec93b"];

/// A partition of a raw disk, as a byte range. A disk without a partition table counts as one partition.
pub(crate) struct Partition {
    pub(crate) name: String,
    pub(crate) start: u64,
    pub(crate) length: u64,
    /// The file system or volume manager that was detected in the partition, such as `XFS` or `LVM`; `None` if it is
    /// not a known one.
    pub(crate) content: Option<&'static str>,
    efi_system: bool,
}

/// Lists the partitions of a raw disk. A disk without a partition table is returned as a single partition.
pub(crate) fn list(raw: &Path, work_dir: &Path) -> Result<Vec<Partition>, Error> {
    let size = raw.metadata().map_err(Error::io("read", raw))?.len();
    let mut command = process::command("partx", 0, 1 << 16);
    command
        .args([
            "--noheadings",
            "--raw",
            "--output",
            "NR,START,SECTORS,TYPE",
            "-",
        ])
        .arg(raw);

    let (exit, stdout) = process::output("partx", &mut command, work_dir)?;
    // This is how partx reports a disk without a partition table.
    if !exit.message.contains("failed to read partition table") {
        exit.check()?;
    }

    let partition = |name: String, start: u64, length: u64, efi_system| {
        let end = start.saturating_add(length);
        if end > size {
            return Err(Error::corrupt(format!(
                "{name} ends at byte {end}, but the disk has {size}"
            )));
        }

        Ok(Partition {
            name,
            start,
            length,
            content: volume_type(&read_at(raw, start, HEAD_BYTES)?),
            efi_system,
        })
    };

    let bytes = |sectors: &str| {
        sectors
            .parse::<u64>()
            .map(|count| count.saturating_mul(512))
            .map_err(Error::corrupt)
    };
    let mut partitions = Vec::new();

    for line in io::read_to_string(stdout).map_err(Error::corrupt)?.lines() {
        if let [number, start, sectors, kind] = line.split(' ').collect::<Vec<_>>()[..] {
            let efi_system = EFI_SYSTEM_TYPES.contains(&kind);
            partitions.push(partition(
                format!("partition {number}"),
                bytes(start)?,
                bytes(sectors)?,
                efi_system,
            )?);
        }
    }

    if partitions.is_empty() {
        // partx ignores a GPT whose last usable sector is beyond the end of the disk.
        if read_at(raw, 512, 8)? == b"EFI PART" {
            return Err(Error::corrupt(format!(
                "the GPT is empty or invalid for a disk of {size} bytes"
            )));
        }
        partitions.push(partition("the disk".to_owned(), 0, size, false)?);
    }

    Ok(partitions)
}

/// Finds out how the disk boots: by UEFI if it has an EFI system partition, and otherwise by the BIOS boot loader in its
/// first sector. The check warns if the disk seems to have neither.
pub(crate) fn firmware(raw: &Path, partitions: &[Partition]) -> Result<(Boot, Check), Error> {
    /// The first sector has this many bytes of boot code, and ends with the signature.
    const BOOT_CODE_BYTES: usize = 440;
    const SIGNATURE: [u8; 2] = [0x55, 0xaa];

    if let Some(partition) = partitions.iter().find(|partition| partition.efi_system) {
        let detail = format!(
            "UEFI, because {} is an EFI system partition",
            partition.name
        );
        return Ok((Boot::Uefi, Check::pass("firmware", detail)));
    }

    let mut sector = Vec::new();
    std::fs::File::open(raw)
        .and_then(|disk| disk.take(512).read_to_end(&mut sector))
        .map_err(Error::io("read", raw))?;
    let has_boot_code = sector.iter().take(BOOT_CODE_BYTES).any(|byte| *byte != 0);

    let check = if has_boot_code && sector.ends_with(&SIGNATURE) {
        Check::pass(
            "firmware",
            "BIOS, because the first sector has a boot loader",
        )
    } else {
        Check::warning(
            "firmware",
            "the disk has neither an EFI system partition nor a BIOS boot loader, and probably cannot boot",
        )
    };
    Ok((Boot::Bios, check))
}
