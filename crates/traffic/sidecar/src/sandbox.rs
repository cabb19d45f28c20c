//! Prepares the sandbox of a program, with a working directory of its own.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::unix::fs::{chown, symlink};
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use dujiang_api::application::instances::{InstanceTemplate, UniqueNumbers};
use dujiang_api::application::packed_files;
use dujiang_api::storage::replicated_volume::MOUNT_PATH;
use dujiang_program::machine::{InstanceNumber, NUMBER_VARIABLE};
use dujiang_service::files;
use dujiang_service::sandbox::{
    APP_DIR, Budget, Limits, Machine, Mount, Sandbox, Spec, Support, read_policy,
};
use dujiang_service::trash::Trash;
use dujiang_types::isolation::POLICY_FILE;
use dujiang_types::scope::name_of;
use nix::unistd::geteuid;

use crate::member::MemberSetup;
use crate::program::{Launch, paths};

/// The number that the control plane has allocated to the instance. A sidecar without a `launch` runs in a Pod. `None`
/// with `dujiang app run`, and while the control plane has version 0.2.
pub(crate) fn instance_number(launch: Option<&Launch>) -> io::Result<Option<InstanceNumber>> {
    let Some(launch) = launch else {
        let text = std::env::var(NUMBER_VARIABLE).unwrap_or_default();
        return Ok(text.parse().ok().map(InstanceNumber));
    };

    let numbers: Option<BTreeMap<PathBuf, u16>> =
        files::read_json(&launch.settings.join(UniqueNumbers::FILE))?;
    Ok(numbers.and_then(|numbers| numbers.get(&launch.workdir).copied().map(InstanceNumber)))
}

/// The machine that an instance of `application` sees.
pub(crate) fn machine(application: &str, number: Option<InstanceNumber>) -> Machine {
    // An instance without a number still needs an interface. Its process ID makes a collision unlikely.
    let [.., high, low] = std::process::id().to_be_bytes();
    let number = number.unwrap_or(InstanceNumber(u16::from_be_bytes([high, low])));

    Machine {
        name: number.host_name(name_of(application)),
        address: number.address(),
        mac: number.mac(),
    }
}

/// Creates the program's sandbox and fills its working directory. Returns `None` if the program runs in place, without
/// a sandbox.
pub(crate) fn create(
    launch: &Launch,
    template: &InstanceTemplate,
    member: Option<&MemberSetup>,
    machine: Machine,
    mut hosts: Vec<(String, IpAddr)>,
) -> io::Result<Option<Sandbox>> {
    let Some(options) = &launch.sandbox else {
        if let Some(declared) = &template.paths {
            paths::create_in_place(declared, &launch.workdir, None)?;
        }
        return Ok(None);
    };
    let owner = geteuid().is_root().then_some(options.uid);
    fill_workdir(launch, template, owner)?;

    let policy = launch.settings.join(POLICY_FILE);
    let rules = read_policy(&policy)?;
    let read_only = match &template.paths {
        Some(declared) if rules.is_required || Support::of_host().has_namespaces => {
            let mut root = paths::read_only_root(declared, template.image_workdir())?;
            if let Some(release) = &template.release {
                root.files = paths::mounts(template, &release.dir(&launch.settings))?;
            }
            Some(root)
        }
        _ if template.root_image.is_some() || !template.mounts.is_empty() => {
            return Err(io::Error::other(
                "`root_image` and `mounts` need a host whose agent runs as root",
            ));
        }
        Some(declared) => {
            paths::create_in_place(declared, &launch.workdir, owner).map(|()| None)?
        }
        None => None,
    };

    let mut mounts = vec![Mount::read_only(&launch.settings)];
    if read_only.is_none() {
        mounts.push(Mount::writable(&launch.workdir).at(APP_DIR));
    }
    // The command is the tenant's choice, so it can bring in only a program that is installed beside this one.
    let command = Path::new(&template.command);
    if template.root_image.is_none() && command.parent() == env::current_exe()?.parent() {
        mounts.extend(Mount::executable(command));
    }

    mounts.extend(member.map(MemberSetup::shared_mount));
    let volume = member
        .map(|member| member.volume.files())
        .or_else(|| options.volume.clone());

    hosts.splice(..0, member.map_or_default(MemberSetup::hosts));

    let mut limits = Limits::of_instance(template.cpu_millis, template.memory_mib);
    if template.dumps_heap() {
        limits.disk_mib = limits
            .disk_mib
            .map(|mib| mib + template.memory_mib.unwrap_or_default());
    }

    let mut dir = launch.workdir.clone().into_os_string();
    dir.push(".sandbox");

    let sandbox = Sandbox::create(Spec {
        uid: options.uid,
        dir: dir.into(),
        mounts,
        persistent: volume.map(|dir| Mount::writable(dir).at(MOUNT_PATH)),
        read_only,
        // A member has a stable name and address among its peers, and its files may carry its host name.
        machine: member.is_none().then_some(machine),
        hosts,
        hidden: vec![options.data.clone()],
        workdir: launch.workdir.clone(),
        limits,
        budget: Budget::from_env(),
        is_required: rules.is_required,
        refuses_scan: rules.refuses_scan,
        ..Spec::default()
    })?;

    sandbox.confine_supervisor()?;
    sandbox.follow(Some(&policy))?;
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
    for (path, text) in &packed_files::unpack(&template.files)? {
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::process::Command;

    use super::*;

    /// Prints ids of MyBatis-Plus and of Hutool, side by side.
    const GENERATOR: &str = r"
public class Ids {
    public static void main(String[] args) {
        var lines = new StringBuilder();
        for (int count = 0; count < 32_000; count++) {
            lines.append(com.baomidou.mybatisplus.core.toolkit.IdWorker.getId()).append(' ');
            lines.append(cn.hutool.core.util.IdUtil.getSnowflakeNextId()).append('\n');
        }
        System.out.print(lines);
    }
}";
    const BUILD: &str = r#"
printf %s "$1" > Ids.java
for artifact in com.baomidou:mybatis-plus-core:3.5.5 com.baomidou:mybatis-plus-core:3.5.19 \
    org.mybatis:mybatis:3.5.19 cn.hutool:hutool-core:5.8.48; do
  mvn --quiet dependency:copy -Dartifact=$artifact -DoutputDirectory=.
done
javac -cp '*' Ids.java"#;

    /// Ids of different milliseconds differ anyway, so the test also compares the ten bits that name the generator.
    #[test]
    #[ignore = "full: needs root to create sandboxes, and Maven"]
    fn snowflake_libraries_tell_32_instances_apart() {
        let dir = env::temp_dir().join(format!("dujiang-snowflake-{}", std::process::id()));
        let app = dir.join("app");
        fs::create_dir_all(&app).unwrap();
        let mut build = Command::new("sh");
        build.args(["-ec", BUILD, "build", GENERATOR]);
        assert!(build.current_dir(&app).status().unwrap().success());

        for version in ["3.5.5", "3.5.19"] {
            let class_path = format!(
                ".:mybatis-plus-core-{version}.jar:mybatis-3.5.19.jar:hutool-core-5.8.48.jar"
            );
            let mut ids = [(); 2].map(|()| BTreeSet::<u64>::new());

            for number in 20..52 {
                let sandbox = Sandbox::create(Spec {
                    uid: 500_003,
                    dir: dir.join("sandbox"),
                    mounts: vec![Mount::read_only(&app).at(APP_DIR)],
                    workdir: app.clone(),
                    machine: Some(machine("shop", Some(InstanceNumber(number)))),
                    is_required: true,
                    ..Spec::default()
                })
                .unwrap();
                let mut java = sandbox.command("java", &BTreeMap::new());
                java.args(["-XX:TieredStopAtLevel=1", "-cp", &class_path, "Ids"]);
                let output = java.output().unwrap();
                assert!(output.status.success(), "{output:?}");

                let text = String::from_utf8(output.stdout).unwrap();
                for (id, library) in text.split_whitespace().zip([0, 1].into_iter().cycle()) {
                    ids[library].insert(id.parse().unwrap());
                }
            }

            for ids in ids {
                let generators: BTreeSet<_> = ids.iter().map(|id| id >> 12 & 0x3ff).collect();
                assert_eq!((ids.len(), generators.len()), (1_024_000, 32), "{version}");
            }
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
