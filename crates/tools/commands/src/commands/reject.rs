//! `dujiang reject`: rejects or withdraws an operation that awaits approval.

use dujiang_types::Failure;
use serde_json::json;

use crate::context::Context;
use crate::operations::OperationArgs;

/// Reject another user's request, or withdraw your own
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  dujiang reject change-user-wang-0190f3 --reason \"The ticket names another role\""
)]
pub struct Args {
    #[command(flatten)]
    target: OperationArgs,
    /// Why you reject the request; the requester and the auditors read this text
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// Rejects or withdraws an operation that awaits approval.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let request = args.target.request("reject", context)?;
    let reason = args.reason.as_deref().unwrap_or_default();
    args.target
        .finish(request.body(&json!({ "reason": reason })), context)
}
