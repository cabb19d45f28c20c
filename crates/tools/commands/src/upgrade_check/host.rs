//! The decisions that the files of one host show.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use dujiang_api::Document;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_service::{files, text_file};
use dujiang_types::Failure;
use serde::Deserialize;
use serde_json::Value;

use super::documents::{of_kind, strings};

/// The fields of a spec that name credential files.
const CREDENTIAL_FIELDS: [&str; 13] = [
    "/auth/drill_token_file",
    "/auth/report_token_file",
    "/auth_file",
    "/console/sm_certificate",
    "/console/tls",
    "/gateway/certificates",
    "/gateway/dmz/certificates",
    "/gateway/dmz/sm_certificate",
    "/gateway/sm_certificate",
    "/hooks/import/token_file",
    "/kubernetes/kubeconfig",
    "/oidc/client_secret_file",
    "/s3/credentials_file",
];

/// The resources with credential files in an agent's `resource-cache.json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct CachedResources {
    data_centers: Vec<Document>,
    applications: Vec<Document>,
}

/// The resources that the agent in `data` keeps on disk, for a host that cannot list resources.
pub(super) fn cached_resources(data: &Path) -> Result<Vec<Document>, Failure> {
    let file = data.join("resource-cache.json");
    let cached =
        files::read_json::<CachedResources>(&file).map_err(Failure::file("read", &file))?;
    let cached = cached.unwrap_or_default();
    Ok([cached.data_centers, cached.applications].concat())
}

/// Returns one line for each backup repository whose directory is missing on this control host. The new version marks
/// each such directory from a control host, and then refuses a directory without the mark.
pub(super) fn missing_repositories(resources: &[Document]) -> Vec<String> {
    let mut open = Vec::new();
    for repository in of_kind::<BackupRepositorySpec>(resources) {
        if let Some(path) = repository.spec["path"].as_str()
            && repository.spec["s3"].is_null()
            && !Path::new(path).is_dir()
        {
            open.push(format!(
                "backuprepositories/{} has no directory {path} on this control host; mount its share there",
                repository.name()
            ));
        }
    }
    open
}

/// Returns one line for each credential file of this host that the new version would refuse.
pub(super) fn exposed_credentials(resources: &[Document], data: &Path) -> Vec<String> {
    let mut credentials: Vec<(String, PathBuf)> = Vec::new();
    for resource in resources {
        let owner = format!("{} {}", resource.kind, resource.path());
        let fields = CREDENTIAL_FIELDS.map(|field| resource.spec.pointer(field));
        let paths = fields.into_iter().flatten().flat_map(strings);
        credentials.extend(paths.map(|path| (owner.clone(), path.into())));
    }

    if let Ok(Some(hsm)) = text_file::read_json::<Value>(&data.join("keys/hsm.json")) {
        let pin = hsm["pin_file"].as_str();
        credentials.extend(pin.map(|path| ("the HSM".to_owned(), path.into())));
    }

    let mut exposed = Vec::new();
    for (owner, path) in credentials {
        // Many files exist only on the hosts that need them.
        if let Err(error) = files::read_credential(&path)
            && error.kind() == ErrorKind::PermissionDenied
        {
            exposed.push(format!(
                "{owner} uses {}, maybe on other hosts too: {error}",
                path.display()
            ));
        }
    }
    exposed
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::upgrade_check::documents::tests::document;

    #[test]
    fn names_the_repositories_whose_share_is_not_mounted() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing");
        let open = missing_repositories(&[
            document("BackupRepository", "a", json!({"path": dir.path()})),
            document("BackupRepository", "b", json!({"path": missing})),
            document("BackupRepository", "c", json!({"path": missing, "s3": {}})),
        ]);
        assert!(
            open.len() == 1 && open[0].starts_with("backuprepositories/b "),
            "{open:?}"
        );
    }

    #[test]
    fn names_the_credentials_that_every_user_can_read() {
        let data = tempfile::tempdir().unwrap();
        let [public, private, missing] = ["a", "b", "c"].map(|name| data.path().join(name));
        files::write_atomically(&public, b"dummy", files::MODE_PUBLIC).unwrap();
        files::write_atomically(&private, b"dummy", files::MODE_SECRET).unwrap();

        let spec = json!({"gateway": {"certificates": [public, private, missing]}});
        let exposed = exposed_credentials(&[document("DataCenter", "a", spec)], data.path());
        let remedy = format!("chmod o-rwx {}`", public.display());
        assert!(
            exposed.len() == 1 && exposed[0].ends_with(&remedy),
            "{exposed:?}"
        );
    }
}
