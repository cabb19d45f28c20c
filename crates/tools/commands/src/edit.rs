//! Changes a resource's spec with optimistic concurrency, and prints the result.

use std::io::{self, Write as _};

use dujiang_api::application::ApplicationSpec;
use dujiang_api::config::documents::SHARED_CONFIG;
use dujiang_api::operation::OperationResponse;
use dujiang_api::{Kind, Object};
use dujiang_client::{Client, Error, Precondition};
use dujiang_types::{Code, Failure};
use serde_json::{Value, json};

use crate::output::{self, Format};
use crate::provision::awaits_approval;
use crate::{operations, resources};

/// Updates a resource's spec by read, modify and write. `change` gets the current resource, or `None` if it does not
/// exist, and returns the new spec; it is called again after a revision conflict.
///
/// Returns the stored resource, or the operation that awaits approval.
pub async fn edit<K: Kind>(
    client: &Client,
    name: &str,
    mut change: impl FnMut(Option<Object<K>>) -> Result<K, Failure>,
) -> Result<Value, Failure> {
    loop {
        let old = client.resources::<K>().get_opt(name).await?;
        let precondition = old.as_ref().map_or(Precondition::Absent, |old| {
            Precondition::Revision(old.metadata.revision.0)
        });
        let labels = old
            .as_ref()
            .map_or_default(|old| old.metadata.labels.clone());
        let document = json!({"metadata": {"labels": labels}, "spec": change(old)?});

        match client
            .dynamic(K::PLURAL)
            .put(name, &document, Some(precondition))
            .await
        {
            Err(Error::Problem(problem)) if problem.code == Code::RevisionConflict => {}
            response => return Ok(response?),
        }
    }
}

/// Creates a placeholder application that runs nothing, if the application `name` does not exist. The application can
/// then have configuration and secrets before its first deployment.
pub(crate) async fn ensure_application(client: &Client, name: &str) -> Result<(), Failure> {
    if name == SHARED_CONFIG
        || client
            .resources::<ApplicationSpec>()
            .get_opt(name)
            .await?
            .is_some()
    {
        return Ok(());
    }

    let placeholder =
        json!({"spec": {"command": "", "instances": 1, "routes": [], "suspended": true}});
    let response = client
        .dynamic(ApplicationSpec::PLURAL)
        .put(name, &placeholder, Some(Precondition::Absent))
        .await?;
    if awaits_approval(&response) {
        return Err(Failure::rejected(format!(
            "applications/{name} does not exist, and its creation awaits approval"
        ))
        .hint(format!(
            "repeat this after another user has run `dujiang approve {}`",
            resources::name(&response)
        )));
    }

    // The notice reveals a misspelled name. Standard output is reserved for the result.
    let _ = writeln!(
        io::stderr(),
        "applications/{name} created; it runs nothing until it is deployed"
    );
    Ok(())
}

/// Unwraps an optional resource, or fails with an error saying that `name` does not exist.
pub fn existing<K: Kind>(resource: Option<Object<K>>, name: &str) -> Result<Object<K>, Failure> {
    let missing = || {
        Failure::failed(format!("{}/{name} does not exist", K::PLURAL))
            .hint(format!("see `dujiang get {}`", K::PLURAL))
    };
    resource.ok_or_else(missing)
}

/// Prints the response of [`edit`]: either that the resource was stored, or the operation that awaits approval.
pub fn print<K: Kind>(response: Value, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => output::json(&response),
        Format::Table if awaits_approval(&response) => {
            let pending: OperationResponse = serde_json::from_value(response)
                .map_err(|error| Failure::because("cannot decode the response", &error))?;
            operations::print(&pending, format)
        }
        Format::Table => output::line(format_args!(
            "{}/{} stored",
            K::PLURAL,
            resources::name(&response)
        )),
    }
}
