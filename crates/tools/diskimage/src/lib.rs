//! Checks the disk image or root file system archive of a server, and converts it for import into Incus.
//!
//! The source is untrusted. Nothing is mounted or extracted, and no step needs root.

mod archive;
mod disk;
mod error;
mod ext4;
mod format;
mod inode;
mod partition;
mod preflight;
mod process;
mod report;
mod tree;
mod writer;

use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

pub use error::Error;
pub use report::{Boot, Check, Level, Report, Target};

use crate::disk::Disk;
use crate::format::Format;
use crate::preflight::Findings;
use crate::writer::Writer;

/// The result of [`prepare`]: the file that was converted for import into Incus, and the report of its preflight
/// checks.
#[derive(Debug)]
pub struct Prepared {
    /// The preflight checks. Import the file only if they [passed](Report::passed).
    pub report: Report,
    /// A new file in the work directory: a GNU tar archive for a container, or a qcow2 image for a virtual machine.
    pub file: PathBuf,
    /// The firmware that a virtual machine needs; `None` for a container.
    pub boot: Option<Boot>,
}

/// Checks a server's disk image or root file system archive, and converts it for import into Incus as `target`. The
/// format is detected by content, and `progress` gets short messages. A failed preflight check is not an error, but
/// appears in the returned report.
///
/// `bytes_max` limits both the output and the virtual size of a disk. `work_dir` must exist, and temporarily also holds
/// a sparse raw copy of a qcow2 or VMDK disk. An error leaves no files in it.
pub fn prepare(
    source: &Path,
    target: Target,
    bytes_max: u64,
    work_dir: &Path,
    progress: &dyn Fn(&str),
) -> Result<Prepared, Error> {
    // qemu-img would take a relative path such as `nbd:host` for a protocol.
    let source = source.canonicalize().map_err(Error::io("open", source))?;
    let work_dir = work_dir
        .canonicalize()
        .map_err(Error::io("open", work_dir))?;
    let format = Format::detect(&source)?;
    let suffix = if target == Target::Container {
        ".tar"
    } else {
        ".qcow2"
    };
    let output = temporary(&work_dir, suffix)?;

    let mut boot = None;
    let (findings, virtual_size) = match (format, target) {
        (Format::Tar(_), Target::VirtualMachine) => return Err(Error::NotADisk(format.name())),
        (Format::Tar(decompressor), Target::Container) => {
            progress("reading the archive");
            let writer = Writer::create(output.path(), bytes_max)?;
            (
                archive::convert(&source, decompressor, writer, bytes_max, &work_dir)?,
                None,
            )
        }
        (Format::Disk(driver), _) => {
            progress("checking the disk");
            let disk = Disk::open(&source, driver, bytes_max, &work_dir)?;
            (
                convert_disk(&disk, target, output.path(), &mut boot, progress)?,
                Some(disk.virtual_size),
            )
        }
    };

    let bytes = output
        .as_file()
        .metadata()
        .map_err(Error::io("read", output.path()))?
        .len();
    let Findings { os, mut checks } = findings;
    let virtual_size = virtual_size.map_or_default(|size| format!(", from a disk of {size} bytes"));
    checks.push(Check::pass(
        "size",
        format!("{bytes} bytes{virtual_size}; the limit is {bytes_max}"),
    ));
    let (_, file) = output
        .keep()
        .map_err(|error| Error::io("write to", &work_dir)(error.error))?;
    Ok(Prepared {
        report: Report {
            format: format.name(),
            os,
            bytes,
            checks,
        },
        file,
        boot,
    })
}

/// Converts a disk into `output`. For a virtual machine, also sets `boot`.
fn convert_disk(
    disk: &Disk,
    target: Target,
    output: &Path,
    boot: &mut Option<Boot>,
    progress: &dyn Fn(&str),
) -> Result<Findings, Error> {
    let copy = temporary(disk.work_dir, ".raw")?;
    let raw = if disk.driver == "raw" {
        disk.path
    } else {
        progress("converting the disk to raw");
        disk.convert("raw", copy.path())?;
        copy.path()
    };
    progress("reading the root file system");

    let partitions = partition::list(raw, disk.work_dir)?;
    if target == Target::Container {
        return ext4::read(
            raw,
            partitions,
            Some(Writer::create(output, disk.bytes_max)?),
        );
    }

    let (needed, firmware) = partition::firmware(raw, &partitions)?;
    *boot = Some(needed);

    let mut findings = match ext4::read(raw, partitions, None) {
        // The guest's own kernel reads the disk, so it may have any file system.
        Err(Error::FileSystem(reason)) => {
            let detail =
                format!("{reason}; the operating system and its architecture were not checked");
            Findings {
                os: None,
                checks: vec![Check::warning("os", detail)],
            }
        }
        result => result?,
    };

    findings.checks.push(firmware);
    drop(copy);
    progress("converting the disk to qcow2");
    disk.convert("qcow2", output)?;
    Ok(findings)
}

fn temporary(work_dir: &Path, suffix: &str) -> Result<NamedTempFile, Error> {
    let file = tempfile::Builder::new()
        .prefix("image-")
        .suffix(suffix)
        .tempfile_in(work_dir);
    file.map_err(Error::io("write to", work_dir))
}
