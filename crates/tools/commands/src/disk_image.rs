//! Converts a disk or root file system for upload, and prints its preflight report.

use std::path::{Path, PathBuf};

use dujiang_diskimage::{Boot, Level, Target};
use dujiang_iaas::kinds::{Firmware, MachineType};
use dujiang_types::Failure;
use tempfile::TempDir;

use crate::output::Paint;
use crate::progress::Progress;
use crate::table::{Cell, Table, Tone};

/// A temporary file with a converted disk or root file system that has passed the preflight checks and is ready for
/// upload. Dropping this value deletes the file.
pub(crate) struct Converted {
    pub(crate) file: PathBuf,
    /// The firmware that a virtual machine needs to boot the disk.
    pub(crate) firmware: Option<Firmware>,
    _directory: TempDir,
}

/// Converts the disk or root file system in `source` into a temporary file that can be uploaded for a machine of type
/// `kind`. Prints the preflight report on standard error. Fails if a preflight check fails, or if the image exceeds
/// `gib_max` GiB.
pub(crate) fn convert(
    source: &Path,
    kind: MachineType,
    gib_max: u64,
) -> Result<Converted, Failure> {
    let directory = tempfile::tempdir()
        .map_err(|error| Failure::because("cannot create a temporary directory", &error))?;
    let progress = Progress::new();
    let target = if kind == MachineType::Container {
        Target::Container
    } else {
        Target::VirtualMachine
    };
    let prepared =
        dujiang_diskimage::prepare(source, target, gib_max << 30, directory.path(), &|step| {
            progress.update(step);
        });

    let prepared = prepared.map_err(|error| {
        Failure::usage(format!(
            "{}: {}",
            source.display(),
            dujiang_types::error::chain(&error)
        ))
    })?;
    progress.clear();

    let mut table = Table::new(&["CHECK", "RESULT", "DETAIL"]);
    table.row([
        "format".into(),
        Cell::new("pass", Tone::Good),
        prepared.report.format.as_str().into(),
    ]);

    for check in &prepared.report.checks {
        let result = match check.level {
            Level::Pass => Cell::new("pass", Tone::Good),
            Level::Warning => Cell::new("warning", Tone::Warning),
            Level::Failure => Cell::new("failure", Tone::Bad),
        };
        table.row([check.name.into(), result, check.detail.as_str().into()]);
    }

    eprint!("{}", table.always_fitted().render(Paint::stderr()));
    if !prepared.report.passed() {
        return Err(Failure::rejected(
            "the preflight checks failed; nothing was changed",
        ));
    }

    Ok(Converted {
        file: prepared.file,
        // Whether Microsoft has signed the disk's boot loader is unknown, so Secure Boot stays off.
        firmware: prepared.boot.map(|boot| match boot {
            Boot::Uefi => Firmware::Uefi,
            Boot::Bios => Firmware::Bios,
        }),
        _directory: directory,
    })
}
