//! Creates and changes cloud resources, and waits until the engine has applied the change.

use std::path::Path;
use std::time::Duration;

use dujiang_api::Kind;
use dujiang_api::operation::{OperationResponse, OperationSpec};
use dujiang_client::{Client, Error, Method, Precondition};
use dujiang_iaas::billing::rating::Estimate;
use dujiang_service::retry::Retry;
use dujiang_types::{Code, Failure};
use serde_json::{Value, json};

use crate::format::parse_duration;
use crate::operations;
use crate::output::{self, Format};
use crate::progress::Progress;
use crate::resources::{reference, text};

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

// Not a doc comment: clap would use it as the description of every command that flattens this.
#[derive(Debug, clap::Args)]
pub(crate) struct WriteOptions {
    /// Only check whether the request would be accepted
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Return as soon as the request is accepted
    #[arg(long)]
    no_wait: bool,
    /// How long to wait; the change continues afterwards
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    timeout: Duration,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: Format,
}

/// Whether the response to a write is an operation that awaits approval.
pub fn awaits_approval(response: &Value) -> bool {
    response["kind"] == OperationSpec::KIND
}

impl WriteOptions {
    /// Sends the request that creates a resource, without waiting for provisioning. Returns the new resource, or the
    /// operation that awaits approval.
    pub(crate) async fn submit<K: Kind>(
        &self,
        client: &Client,
        name: &str,
        spec: &K,
    ) -> Result<Value, Failure> {
        let resources = client.dynamic(K::PLURAL).dry_run(self.dry_run);
        Ok(resources
            .put(name, &json!({"spec": spec}), Some(Precondition::Absent))
            .await?)
    }

    /// Creates a cloud resource, such as a machine, waits until it is ready, and prints its state. Does not wait for a
    /// dry run, with `--no-wait`, or if the request awaits approval. Fails if the resource already exists.
    pub(crate) async fn create<K: Kind>(
        &self,
        client: &Client,
        name: &str,
        spec: &K,
    ) -> Result<(), Failure> {
        self.finish(client, K::PLURAL, self.submit(client, name, spec).await?)
            .await
    }

    /// Applies `change` to the spec of a cloud resource, such as a machine, waits until the resource is ready, and
    /// prints its state. After a concurrent write, reads the resource and applies `change` again.
    pub(crate) async fn update<K: Kind>(
        &self,
        client: &Client,
        name: &str,
        change: impl Fn(&mut K),
    ) -> Result<(), Failure> {
        loop {
            let mut resource = client.resources::<K>().get(name).await?;
            change(&mut resource.spec);

            let document = json!({"spec": resource.spec});
            let revision = resource.metadata.revision.0;
            let resources = client.dynamic(K::PLURAL).dry_run(self.dry_run);
            match resources
                .put(name, &document, Some(Precondition::Revision(revision)))
                .await
            {
                Err(Error::Problem(problem)) if problem.code == Code::RevisionConflict => {}
                response => return self.finish(client, K::PLURAL, response?).await,
            }
        }
    }

    /// Completes a command that has written a cloud resource: waits until the resource in `response` is ready, and
    /// prints its state. If the write awaits approval, prints that operation instead. A dry run and `--no-wait` do not
    /// wait.
    pub(crate) async fn finish(
        &self,
        client: &Client,
        plural: &str,
        mut response: Value,
    ) -> Result<(), Failure> {
        let name = text(&response["metadata"]["name"]);
        let needs_approval = awaits_approval(&response);
        if self.dry_run && self.output == Format::Table {
            let outcome = if needs_approval {
                "require approval"
            } else {
                "be accepted"
            };
            return output::line(format_args!("the request would {outcome} (dry run)"));
        }

        if needs_approval {
            let pending: OperationResponse = serde_json::from_value(response)
                .map_err(|error| Failure::because("cannot decode the response", &error))?;
            return operations::print(&pending, self.output);
        }

        if response["status"]["conditions"].is_array() {
            response = self.wait(client, plural, response).await?;
        }
        if self.output == Format::Json {
            return output::json(&response);
        }

        let state = response["status"]["state"].as_str().unwrap_or("created");
        let address = response["status"]["address"]
            .as_str()
            .map(|address| format!(" at {address}"));
        output::line(format_args!(
            "{plural}/{name} is {state}{}",
            address.unwrap_or_default()
        ))
    }

    /// Polls a cloud resource until its `Ready` condition is true, and returns the resource. Returns at once for a dry
    /// run or with `--no-wait`. Fails if the engine, such as Incus, reports an error, or after the timeout.
    pub(crate) async fn wait(
        &self,
        client: &Client,
        plural: &str,
        mut resource: Value,
    ) -> Result<Value, Failure> {
        let name = reference(&resource);
        let progress = Progress::new();
        let mut retry =
            Retry::proportional(50, POLL_INTERVAL_MIN, POLL_INTERVAL_MAX).within(self.timeout);
        let hint = format!("the platform keeps trying; see `dujiang describe {plural} {name}`");
        let mut is_reachable = true;
        loop {
            let ready = &resource["status"]["conditions"][0];
            let state = &resource["status"]["state"];
            if self.dry_run || self.no_wait || ready["status"] == "True" {
                return Ok(resource);
            }

            let message = if is_reachable {
                format!("{name} is {}: {}", text(state), text(&ready["reason"]))
            } else {
                operations::state_unknown(&name)
            };
            let has_failed = state == "failed";
            if !has_failed {
                progress.update(&message);
            }
            if has_failed || !retry.pause().await {
                return Err(Failure::failed(message).hint(hint));
            }

            match client
                .dynamic(plural)
                .get(&name)
                .await
                .map_err(Failure::from)
            {
                Err(failure) if failure.is_unreachable() => is_reachable = false,
                response => {
                    resource = response?;
                    is_reachable = true;
                }
            }
        }
    }
}

/// Asks the billing API for the estimated hourly and monthly cost of a machine of size `flavor`, plus `storage_gib` GiB
/// of storage. Without a flavor, only the storage is estimated.
pub(crate) async fn estimate(
    client: &Client,
    flavor: Option<&str>,
    storage_gib: u64,
) -> Result<Estimate, Error> {
    let request = client
        .request(Method::GET, "/v1/billing/estimate")
        .query("storage_gib", storage_gib.to_string());
    flavor
        .into_iter()
        .fold(request, |request, flavor| request.query("flavor", flavor))
        .json()
        .await
}

/// Formats a cost estimate as one line, with the cost per hour and per month.
pub(crate) fn describe_estimate(
    Estimate {
        currency,
        hourly,
        monthly,
        ..
    }: &Estimate,
) -> String {
    format!("estimated cost: {hourly} {currency} per hour, {monthly} {currency} per month")
}

/// Prints the estimated cost of a flavor and storage on standard error. Prints nothing if no estimate is available, for
/// example without a price list or the permission.
pub(crate) async fn announce_cost(client: &Client, flavor: Option<&str>, storage_gib: u64) {
    if let Ok(estimate) = estimate(client, flavor, storage_gib).await {
        eprintln!("{}", describe_estimate(&estimate));
    }
}

/// Uploads a file, such as a disk image, to the `/content` endpoint of a machine or an image at `path`, and shows a
/// spinner meanwhile.
pub(crate) async fn upload(client: &Client, path: &str, file: &Path) -> Result<(), Failure> {
    let progress = Progress::new();
    let size = file.metadata().map_err(Failure::file("read", file))?.len();
    progress.update(format_args!("uploading {} MiB", size.div_ceil(1 << 20)));
    Ok(client
        .request(Method::PUT, path)
        .file(file)
        .timeout(UPLOAD_TIMEOUT)
        .send()
        .await
        .map(drop)?)
}
