//! The sandbox of a run, which sees its pipeline's directory and workspace, and reaches only its Git server and the package mirrors.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::Path;

use dujiang_release::job::{Job, Task, WORK_DIR};
use dujiang_release::mirror::PackageMirrorSpec;
use dujiang_service::files;
use dujiang_service::sandbox::{Budget, Limits, Mount, Sandbox, Spec};
use dujiang_types::isolation::EgressRule;
use url::Url;

/// The directory for the sandboxes' temporary files, beside the directories of the pipelines.
pub(super) const SCRATCH_DIR: &str = ".sandboxes";
const MEMORY_MIB: u32 = 8 << 10;
/// The disk limit of a run in MiB, including the files that are cached for the next run.
const DISK_MIB: u32 = 16 << 10;
const SSH_PORT: u16 = 22;
const GIT_PORT: u16 = 9418;

/// Creates the sandbox for a job, with network access only to the job's Git server and package mirrors. `program` is
/// the runner's executable, and `data` is the platform's data directory, which the sandbox hides.
pub(super) fn create(
    job: &Job,
    program: &Path,
    data: &Path,
    refuses_scan: bool,
) -> io::Result<Sandbox> {
    let (source, mirrors) = match &job.task {
        Task::Resolve(repository) => (Some(&repository.source.url), Vec::new()),
        Task::Build(_, request) => (
            request
                .repository
                .as_ref()
                .map(|repository| &repository.source.url),
            request
                .mirrors
                .values()
                .flat_map(PackageMirrorSpec::urls)
                .collect(),
        ),
    };

    let mut mounts = Vec::new();
    mounts.extend(source.and_then(|url| local_repository(url, data)));
    mounts.extend(Mount::executable(program));
    mounts.push(Mount::writable(&job.dir));
    if job.workspace != job.dir {
        mounts.push(Mount::writable(&job.workspace));
    }

    // A run has no resolver. It gets these addresses in `/etc/hosts`, and reports by itself a name that is missing there.
    let mut hosts = Vec::new();
    let mut rules = BTreeSet::new();
    for server in source
        .into_iter()
        .chain(mirrors)
        .filter_map(|url| server_of(url))
    {
        let addresses = server.to_socket_addrs().into_iter().flatten();
        for address in addresses.filter(SocketAddr::is_ipv4) {
            hosts.push((server.0.clone(), address.ip()));
            rules.extend(EgressRule::only(address));
        }
    }

    let sandbox = Sandbox::create(Spec {
        uid: job.uid,
        dir: files::parent(&job.dir)
            .join(SCRATCH_DIR)
            .join(uuid::Uuid::new_v4().to_string()),
        mounts,
        hidden: vec![data.to_owned()],
        workdir: job.dir.clone(),
        limits: Limits {
            cpu_millis: None,
            memory_mib: Some(MEMORY_MIB),
            disk_mib: Some(DISK_MIB),
            is_background: true,
        },
        budget: Some(Budget::of_builds()),
        // Resolving a branch needs no cache, and may overlap with a run.
        kept: matches!(job.task, Task::Build(..)).then(|| job.workspace.join(WORK_DIR)),
        hosts,
        refuses_scan,
        ..Spec::default()
    })?;

    sandbox.allow(rules)?;
    Ok(sandbox)
}

/// Returns a read-only mount for a Git repository that is a path on this host; only the platform's staff can configure
/// such a path. Returns `None` for other URLs, and for a path that overlaps the platform's data directory.
fn local_repository(url: &str, data: &Path) -> Option<Mount> {
    let path = Path::new(url.strip_prefix("file://").unwrap_or(url));
    let source = path.canonicalize().ok()?;
    let data = data.canonicalize().ok()?;

    let is_separate = !source.starts_with(&data) && !data.starts_with(&source);
    (path.is_absolute() && is_separate).then(|| Mount::read_only(source).at(path))
}

/// The host and port of a URL, or of Git's `[USER@]HOST:PATH`.
fn server_of(url: &str) -> Option<(String, u16)> {
    if !url.contains("://") {
        let (authority, _) = url.split_once(':')?;
        let host = authority.rsplit('@').next()?;
        return (!authority.contains('/')).then(|| (host.to_owned(), SSH_PORT));
    }

    let url = Url::parse(url).ok()?;
    let port = match url.scheme() {
        "ssh" => url.port().unwrap_or(SSH_PORT),
        "git" => url.port().unwrap_or(GIT_PORT),
        _ => url.port_or_known_default()?,
    };
    Some((url.host_str()?.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_server_of_each_url_form() {
        for (url, port) in [
            ("https://git.example/shop", Some(443)),
            ("http://git.example:3000/shop", Some(3000)),
            ("git://git.example/shop", Some(GIT_PORT)),
            ("ssh://git@git.example/shop", Some(SSH_PORT)),
            ("git@git.example:shop", Some(SSH_PORT)),
            ("file:///srv/shop", None),
            ("/srv/a:b", None),
        ] {
            assert_eq!(
                server_of(url),
                port.map(|port| ("git.example".to_owned(), port)),
                "{url}"
            );
        }
    }
}
