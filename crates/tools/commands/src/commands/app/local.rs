//! `dujiang app run`: runs a project on this machine with the bindings of its application in dev/test.

use std::path::Path;

use dujiang_api::application::process::ProcessType;
use dujiang_api::bindings::{BINDINGS_FILE, CONFIG_FILE, LocalBindings, SECRETS_FILE};
use dujiang_api::config::documents::DOCUMENTS_FILE;
use dujiang_api::postgres::access::DatabaseCredentialsRequest;
use dujiang_client::Client;
use dujiang_pki::{Bundle, Identity, SigningRequest};
use dujiang_release::project::Project;
use dujiang_sidecar::{Launch, Options};
use dujiang_types::Failure;
use serde_json::json;

use crate::commands::sidecar;
use crate::output;

pub(super) async fn run(client: &Client, project: &Project, dir: &Path) -> Result<(), Failure> {
    let failed = |error| Failure::because("cannot obtain a certificate", &error);
    let key = SigningRequest::new().map_err(failed)?;
    let path = format!("/v1/applications/{}/bindings", project.name);
    let request = key.pem().to_owned();
    let LocalBindings {
        certificate,
        bindings,
        config,
        secrets,
        documents,
    } = client
        .post(
            &path,
            &DatabaseCredentialsRequest {
                request,
                secret_version: None,
            },
        )
        .await?;

    let bundle = Bundle::from_response(&key, certificate.certificate, certificate.ca_certificate)
        .map_err(failed)?;
    let settings = tempfile::tempdir()
        .map_err(|error| Failure::because("cannot create a temporary directory", &error))?;
    for (name, content) in [
        (BINDINGS_FILE, json!(bindings)),
        (CONFIG_FILE, json!(config)),
        (SECRETS_FILE, json!(secrets)),
        (DOCUMENTS_FILE, json!(documents)),
    ] {
        let path = settings.path().join(name);
        dujiang_service::files::write_atomically(
            &path,
            content.to_string().as_bytes(),
            dujiang_service::files::MODE_SECRET,
        )
        .map_err(Failure::file("write", &path))?;
    }

    let options = Options {
        listen: None,
        identity: Identity::from_bundle(&bundle).map_err(failed)?,
        bindings: settings.path().join(BINDINGS_FILE),
        template: project.template(),
        process_type: ProcessType::Web,
        member_volume: None,
        singleton: None,
        launch: Some(Launch {
            workdir: dir.to_owned(),
            settings: settings.path().to_owned(),
            sandbox: None,
        }),
    };

    let announce = |port| {
        drop(output::line(format_args!(
            "listening on http://127.0.0.1:{port}"
        )));
    };
    sidecar::serve(options, announce).await
}
