//! Prepares the sandbox of a program, with a working directory of its own.

use std::os::unix::fs::{chown, symlink};
use std::path::Path;
use std::{env, fs, io};

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::storage::replicated_volume::MOUNT_PATH;
use dujiang_service::files;
use dujiang_service::sandbox::{APP_DIR, Budget, Limits, Mount, Sandbox, Spec, read_policy};
use dujiang_service::trash::Trash;
use dujiang_types::isolation::POLICY_FILE;
use nix::unistd::geteuid;

use crate::member::MemberSetup;
use crate::program::Launch;

/// Creates the program's sandbox and fills its working directory. Returns `None` if the program runs in place, without
/// a sandbox.
pub(crate) fn create(
    launch: &Launch,
    template: &InstanceTemplate,
    member: Option<&MemberSetup>,
) -> io::Result<Option<Sandbox>> {
    let Some(options) = &launch.sandbox else {
        return Ok(None);
    };
    fill_workdir(launch, template, geteuid().is_root().then_some(options.uid))?;

    let mut mounts = vec![
        Mount::read_only(&launch.settings),
        Mount::writable(&launch.workdir).at(APP_DIR),
    ];
    // The command is the tenant's choice, so it can bring in only a program that is installed beside this one.
    let command = Path::new(&template.command);
    if command.parent() == env::current_exe()?.parent() {
        mounts.extend(Mount::executable(command));
    }

    mounts.extend(member.map(MemberSetup::shared_mount));
    let volume = member
        .map(|member| member.volume.files())
        .or_else(|| options.volume.clone());

    let policy = launch.settings.join(POLICY_FILE);
    let mut dir = launch.workdir.clone().into_os_string();
    dir.push(".sandbox");

    let rules = read_policy(&policy)?;
    let sandbox = Sandbox::create(Spec {
        uid: options.uid,
        dir: dir.into(),
        mounts,
        persistent: volume.map(|dir| Mount::writable(dir).at(MOUNT_PATH)),
        hosts: member.map_or_default(MemberSetup::hosts),
        hidden: vec![options.data.clone()],
        workdir: launch.workdir.clone(),
        limits: Limits::of_instance(template.cpu_millis, template.memory_mib),
        budget: Budget::from_env(),
        is_required: rules.is_required,
        refuses_scan: rules.refuses_scan,
        ..Spec::default()
    })?;

    sandbox.confine_supervisor()?;
    sandbox.follow(Some(&policy))?;
    sandbox.report_written_files()?;
    Ok(Some(sandbox))
}

fn fill_workdir(
    launch: &Launch,
    template: &InstanceTemplate,
    owner: Option<u32>,
) -> io::Result<()> {
    let workdir = &launch.workdir;
    Trash::within(files::parent(workdir)).discard(workdir)?;
    files::create_private_dir(workdir)?;

    // The template's files are written before the release is linked, so that root never writes through a symbolic link
    // of the release.
    for (path, text) in &template.files {
        fs::create_dir_all(files::parent(&workdir.join(path)))?;
        fs::write(workdir.join(path), text)?;
    }
    if let Some(release) = &template.release {
        link_tree(&release.dir(&launch.settings), workdir, owner)?;
    }

    chown(workdir, owner, owner)
}

/// Copies a directory tree, using hard links for the files. `owner` owns the new directories, and can therefore add and
/// replace files, but cannot change the shared files.
fn link_tree(from: &Path, to: &Path, owner: Option<u32>) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        let target = to.join(entry.file_name());

        if kind.is_dir() {
            fs::create_dir(&target)?;
            link_tree(&entry.path(), &target, owner)?;
            chown(&target, owner, owner)?;
        } else if kind.is_symlink() {
            symlink(fs::read_link(entry.path())?, target)?;
        } else {
            fs::hard_link(entry.path(), target)?;
        }
    }

    Ok(())
}
