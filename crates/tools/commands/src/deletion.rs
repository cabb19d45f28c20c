//! Sends the deletion of one resource, or gives up its final backup, and prints the outcome.

use dujiang_api::resource::finalizers::FINAL_BACKUP_FINALIZER;
use dujiang_client::{Client, Method, Precondition, StatusCode};
use dujiang_types::Failure;
use reqwest::Response;
use serde_json::{Value, json};

use crate::operations;
use crate::output::{self, Format};
use crate::resources::ResourceFormat;

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteOptions {
    /// Only check whether the deletion would be accepted
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Output format, for each resource
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: ResourceFormat,
}

/// Deletes a resource through the API, and prints the outcome or the operation that awaits approval. With `revision`,
/// deletes only if the resource still has that revision. `cascade` confirms that the resource's parts, such as an
/// application's units, are deleted with it.
pub(crate) async fn delete(
    args: &DeleteOptions,
    client: &Client,
    plural: &str,
    name: &str,
    revision: Option<u64>,
    cascade: bool,
) -> Result<(), Failure> {
    let suffix = if args.dry_run { " (dry run)" } else { "" };
    let query = match (args.dry_run, cascade) {
        (true, true) => "?dry_run=true&cascade=true",
        (true, false) => "?dry_run=true",
        (false, true) => "?cascade=true",
        (false, false) => "",
    };

    let (client, name) = client.resolve(name)?;
    let request = client.request(Method::DELETE, &format!("/v1/{plural}/{name}{query}"));
    let response = request
        .precondition(revision.map(Precondition::Revision))
        .send()
        .await?;

    let outcome = match response.status() {
        StatusCode::ACCEPTED if args.dry_run => "requires approval",
        StatusCode::ACCEPTED => return print_pending(args, response).await,
        StatusCode::OK => "is marked for deletion",
        _ => "deleted",
    };

    let result: Value =
        json!({"kind": plural, "name": name, "deleted": outcome == "deleted" && !args.dry_run});
    args.output.print(&result, || {
        output::line(format_args!("{plural}/{name} {outcome}{suffix}"))
    })
}

/// Removes the finalizer that keeps a deleted resource until its final backup has succeeded.
pub(crate) async fn skip_final_backup(
    args: &DeleteOptions,
    client: &Client,
    plural: &str,
    name: &str,
) -> Result<(), Failure> {
    let (client, name) = client.resolve(name)?;
    let path = format!("/v1/{plural}/{name}");
    let stored: Value = client.get(&path).await?;

    let finalizers = stored["metadata"]["finalizers"].as_array();
    let (skipped, kept): (Vec<&Value>, Vec<&Value>) = finalizers
        .into_iter()
        .flatten()
        .partition(|finalizer| *finalizer == FINAL_BACKUP_FINALIZER);
    if skipped.is_empty() {
        let message = format!("{plural}/{name} does not wait for a final backup");
        return Err(Failure::rejected(message).hint("delete it without --skip-final-backup"));
    }

    let input = json!({"metadata": {"finalizers": kept}, "spec": stored["spec"]});
    let response = client
        .request(Method::PUT, &path)
        .body(&input)
        .send()
        .await?;
    if response.status() == StatusCode::ACCEPTED {
        return print_pending(args, response).await;
    }

    let result: Value = json!({"kind": plural, "name": name, "deleted": false});
    args.output.print(&result, || {
        output::line(format_args!(
            "{plural}/{name} will be purged without a final backup"
        ))
    })
}

/// Prints the operation that awaits approval.
async fn print_pending(args: &DeleteOptions, response: Response) -> Result<(), Failure> {
    let pending = response
        .json()
        .await
        .map_err(|error| Failure::because("cannot decode the response", &error))?;
    args.output
        .print(&pending, || operations::print(&pending, Format::Table))
}
