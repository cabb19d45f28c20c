//! The user's side of an operation that transfers a dump. The command must keep running during the transfer, because the
//! control plane relays the dump between the command and a host.

use std::path::Path;
use std::time::Duration;

use dujiang_api::operation::{Operation, OperationResponse, OperationSpec, OperationState};
use dujiang_client::{Client, Method};
use dujiang_service::retry::Retry;
use dujiang_types::Failure;

use crate::context::Context;
use crate::operations::{self, StartOptions};
use crate::output::{self, Format};

/// The timeout for transferring a dump, which equals the API server's limit for an upload.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const START_POLL: Duration = Duration::from_millis(20);
const APPROVAL_POLL: Duration = Duration::from_secs(1);

/// The API path of an operation's dump. `target` is the path of the operation's target, such as `/v1/units/shop`.
pub fn path(target: &str, operation: &Operation) -> String {
    format!("{target}/dumps/{}/content", operation.name())
}

/// Requests an operation, and waits until it is approved and running.
pub async fn start(
    client: &Client,
    spec: &OperationSpec,
    format: Format,
) -> Result<Operation, Failure> {
    let mut operation = client.submit_spec(spec).await?;
    let name = operation.name().to_owned();
    if operation.status.state == OperationState::Awaiting && format == Format::Table {
        output::line(format_args!(
            "waiting until another user runs: dujiang approve {name}"
        ))?;
    }

    let mut retry = Retry::doubling(START_POLL, APPROVAL_POLL);
    while matches!(
        operation.status.state,
        OperationState::Awaiting | OperationState::Pending
    ) {
        retry.pause().await;
        operation = client.operation(&name).await?;
    }

    operations::outcome(&operation).map(|()| operation)
}

/// Requests an import, uploads `file` to the resource at the API path `target`, and follows the operation.
pub fn upload(
    spec: &OperationSpec,
    target: &str,
    file: &Path,
    options: &StartOptions,
    context: &Context,
) -> Result<(), Failure> {
    if options.dry_run {
        return operations::start(spec, options, context);
    }

    let client = context.client()?;
    context.block_on(async {
        let operation = start(&client, spec, options.follow.output).await?;
        let request = client.request(Method::PUT, &path(target, &operation));
        if let Err(error) = request.file(file).timeout(TRANSFER_TIMEOUT).send().await {
            let hint = format!(
                "`dujiang operation watch {}` shows the cause",
                operation.name()
            );
            return Err(Failure::from(error).hint(hint));
        }

        if options.no_wait {
            return operations::print(
                &OperationResponse {
                    operation,
                    password_share: None,
                },
                options.follow.output,
            );
        }
        operations::follow(&client, operation, &options.follow).await
    })
}
