//! Unpacks an application's `root_image` into its release, and derives the fields that the image decides.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use dujiang_api::application::instances::{IMAGE_DIR, IMAGE_VARIABLES_FILE};
use dujiang_release::java::JAVA_DIR;
use dujiang_release::project::Project;
use dujiang_service::files;
use serde_json::json;

use super::Unpacker;
use crate::assembly::Assembly;
use crate::error::{ImageError, RunError};
use crate::java::in_image;

pub(crate) fn assemble(
    project: &Project,
    reference: &str,
    unpacker: &Unpacker<'_>,
) -> Result<Assembly, RunError> {
    let dir = unpacker.dir;
    for name in [IMAGE_DIR, JAVA_DIR] {
        files::remove_dir(&dir.join(name))?;
    }
    files::remove_file(&dir.join(IMAGE_VARIABLES_FILE))?;
    let image = unpacker.unpack(reference, &dir.join(IMAGE_DIR))?;
    fs::write(
        dir.join(IMAGE_VARIABLES_FILE),
        json!(image.variables()).to_string(),
    )?;

    add_time_zones(&dir.join(IMAGE_DIR))?;

    let mut project = project.clone();
    project
        .files
        .extend([IMAGE_DIR, IMAGE_VARIABLES_FILE].map(str::to_owned));
    let workdir = image
        .settings
        .working_dir
        .as_deref()
        .unwrap_or_default()
        .trim_matches('/');
    project
        .document
        .entry("workdir")
        .or_insert(json!(format!("/{workdir}")));
    project
        .document
        .entry("ports")
        .or_insert(json!(image.ports()));
    project
        .document
        .insert("files".to_owned(), json!(project.files));

    let template = project.template();
    let command = if template.command.is_empty() {
        image.command()
    } else {
        [vec![template.command], template.args].concat()
    };
    if project.document.contains_key("processes")
        && !project.document.contains_key("command")
        && !project.has_routes()
    {
        return Assembly::derive(project.document, dir);
    }
    if command.is_empty() {
        return Err(ImageError::NoCommand.into());
    }

    if image.has_jvm() {
        return in_image::assemble(&project, dir, &image.files, &image.variables(), &command);
    }
    project
        .document
        .insert("command".to_owned(), json!(command));
    Assembly::derive(project.document, dir)
}

/// Without these files, the C library would silently take the zone in `TZ` for UTC.
fn add_time_zones(root: &Path) -> io::Result<()> {
    let (share, zones) = (root.join("usr/share"), root.join("usr/share/zoneinfo"));
    if zones.symlink_metadata().is_ok() || share.is_symlink() || root.join("usr").is_symlink() {
        return Ok(());
    }

    fs::create_dir_all(&share)?;
    let status = Command::new("cp")
        .args(["-R", "/usr/share/zoneinfo"])
        .arg(share)
        .status()?;
    status.success().then_some(()).ok_or_else(|| {
        io::Error::other("cannot copy /usr/share/zoneinfo; the host needs the package tzdata")
    })
}
