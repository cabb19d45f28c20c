//! Names the applications and configurations whose next change the newly enforced standards about secrets will refuse.
//!
//! The scorecard of an earlier version has the earlier rules, so this check evaluates the shipped rules itself.

use std::collections::BTreeMap;
use std::io::Write as _;

use dujiang_api::Document;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::config::ConfigSpec;
use dujiang_artifact::{Metadata, read_metadata};
use dujiang_client::{Client, Method};
use dujiang_release::pipeline::{PipelineSpec, subject_id};
use dujiang_release::release::{Release, ReleaseSpec};
use dujiang_standards::{
    Category, Enforcement, Rulebook, SourceOptions, StandardSpec, Subject, WaiverSpec, built_in,
    subjects_of_files,
};
use dujiang_types::Failure;
use dujiang_types::scope::name_of;
use dujiang_types::validation::join;
use jiff::Timestamp;
use serde::Deserialize as _;

use super::documents::{is_confirmed, of_kind};

/// The label that confirms that a resource keeps its secrets in plain text until its next change.
pub(super) const MOVE_LATER_LABEL: &str = "dujiang/move-secrets-later";
const FINDINGS_SHOWN: usize = 3;
/// The length of the start of a package that holds all metadata, which has at most 32 MiB.
const PACKAGE_START_BYTES: usize = 40 << 20;

/// The standards about security that the new version enforces by itself, with the platform's waivers. A standard that a user has changed
/// stays as it is.
fn rulebook(resources: &[Document]) -> Rulebook {
    let mut standards = built_in();
    standards.retain(|name, standard| {
        let stored = of_kind::<StandardSpec>(resources).find(|stored| stored.name() == name);
        standard.enforcement == Enforcement::Enforce
            && standard.category == Category::Security
            && stored.is_none_or(|stored| stored.metadata.generation == 1)
    });

    let waivers = of_kind::<WaiverSpec>(resources)
        .filter_map(|waiver| Some((waiver.path(), WaiverSpec::deserialize(&waiver.spec).ok()?)));
    Rulebook {
        standards,
        tenant_standards: BTreeMap::new(),
        waivers: waivers.collect(),
        is_partial: true,
    }
}

/// The open decision of a resource, if it or the `files` of its release violate the rulebook.
fn decision(rulebook: &Rulebook, resource: &Document, files: Vec<Subject>) -> Option<String> {
    let mut subjects = files;
    // The stored application takes the place of the application in the project file.
    subjects.retain(|subject| subject.kind != resource.kind);
    subjects.extend(Subject::of_resource(resource, None));
    for subject in &mut subjects {
        subject.owner_scope.clone_from(resource.scope());
    }

    let mut findings = rulebook.check(&subjects, Timestamp::now()).findings;
    findings.retain(|finding| {
        finding.is_blocking() && rulebook.standards.contains_key(&finding.standard)
    });
    (!findings.is_empty()).then(|| {
        format!(
            "{}s/{} keeps running, but a new version will be refused ({}); move each value into a secret, or add the label \
             `{MOVE_LATER_LABEL}: \"true\"`",
            resource.kind.to_lowercase(),
            resource.path(),
            join(findings.iter().take(FINDINGS_SHOWN))
        )
    })
}

/// Returns one line for each application and each configuration that holds a secret in plain text.
pub(super) async fn refused_releases(
    client: &Client,
    resources: &[Document],
) -> Result<Vec<String>, Failure> {
    let rulebook = rulebook(resources);
    let releases = client.resources::<ReleaseSpec>().list(None).await?;
    let pipelines = client.resources::<PipelineSpec>().list(None).await?;

    let mut open = Vec::new();
    for resource in of_kind::<ApplicationSpec>(resources).chain(of_kind::<ConfigSpec>(resources)) {
        if is_confirmed(resources, resource, MOVE_LATER_LABEL) {
            continue;
        }

        // The earlier standards have warned of a secret in a release's files, so a release without findings has none.
        let running = &resource.spec["release"]["name"];
        let Some(release) = releases
            .iter()
            .find(|release| running == release.id() && release.spec.findings > 0)
        else {
            open.extend(decision(&rulebook, resource, Vec::new()));
            continue;
        };

        let pipeline = pipelines
            .iter()
            .find(|pipeline| pipeline.id() == release.spec.pipeline);
        let options = SourceOptions {
            name: Some(name_of(pipeline.map_or(resource.id(), subject_id)).to_owned()),
            ..SourceOptions::default()
        };
        match metadata(client, release).await {
            Ok(files) => open.extend(decision(&rulebook, resource, subjects_of_files(&files.0, &options))),
            Err(failure) => open.push(format!(
                "applications/{} has a release that cannot be examined for secrets ({}); deploy the application again, or add \
                 the label `{MOVE_LATER_LABEL}: \"true\"`",
                resource.path(),
                failure.message()
            )),
        }
    }
    Ok(open)
}

/// Downloads the start of a release's package, and returns the files that standards check.
async fn metadata(client: &Client, release: &Release) -> Result<Metadata, Failure> {
    let path = format!("/v1/releases/{}/content", release.name());
    let mut response = client
        .with_scope(release.scope())
        .request(Method::GET, &path)
        .send()
        .await?;

    let mut start = tempfile::NamedTempFile::new().map_err(Failure::failed)?;
    let mut bytes = 0;
    while bytes < PACKAGE_START_BYTES
        && let Some(chunk) = response.chunk().await.map_err(Failure::failed)?
    {
        start.write_all(&chunk).map_err(Failure::failed)?;
        bytes += chunk.len();
    }
    read_metadata(start.path()).map_err(Failure::failed)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::upgrade_check::documents::tests::document;

    #[test]
    fn names_what_the_renewed_standards_refuse() {
        let spring = |text: &str| {
            let files = [(
                "src/main/resources/application.properties".to_owned(),
                text.to_owned(),
            )];
            subjects_of_files(&files.into(), &SourceOptions::default())
        };
        let application = |env| document("Application", "shop", json!({"args": [], "env": env}));
        let in_url = application(json!({"URL": "mysql://shop:dummy@db/shop"}));
        let clean = application(json!({"DB_PASSWORD": "$(secret.db)"}));
        let config = document("Config", "shop", json!({"values": {"sms.token": "dummy"}}));

        let shipped = rulebook(&[]);
        for (resource, files, standard) in [
            (&in_url, Vec::new(), Some("no-secrets-in-environment")),
            (&config, Vec::new(), Some("no-secrets-in-configuration")),
            (
                &clean,
                spring("spring.datasource.password=dummy"),
                Some("spring-no-secrets"),
            ),
            (
                &clean,
                spring("spring.datasource.password=${DB_PASSWORD}"),
                None,
            ),
        ] {
            match (decision(&shipped, resource, files), standard) {
                (Some(line), Some(standard)) => {
                    assert!(line.contains(standard) && !line.contains("dummy"), "{line}");
                }
                (line, standard) => assert_eq!(line.as_deref(), standard),
            }
        }

        let mut changed = document("Standard", "no-secrets-in-environment", json!({}));
        changed.metadata.generation = 2;
        assert_eq!(decision(&rulebook(&[changed]), &in_url, Vec::new()), None);
    }
}
