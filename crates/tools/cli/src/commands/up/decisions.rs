//! Names the open decisions when `dujiang up` starts on the data of an earlier version.
//!
//! The earlier version is stopped by then, and a decision needs a running platform, so `up` starts first.
//! Each start names the decisions again, until none is open.

use dujiang_client::Client;
use dujiang_commands::upgrade_check;
use dujiang_install::Reporter as _;
use dujiang_local::{DataDir, VERSION};
use dujiang_types::Failure;

use super::report::Output;

/// The file with the version that has created the platform, or has found no open decision.
const CHECKED_FILE: &str = "checked-version.json";

/// Whether an earlier version has created the platform in `data`, and decisions may still be open.
pub(super) fn are_open(data: &DataDir) -> bool {
    !data.join(CHECKED_FILE).exists()
}

/// Records that the platform in `data` has no open decision.
pub(super) fn close(data: &DataDir) -> Result<(), Failure> {
    data.write(CHECKED_FILE, &VERSION)
}

/// Prints a note for each open decision.
pub(super) async fn report(
    client: &Client,
    data: &DataDir,
    output: &Output,
) -> Result<(), Failure> {
    if !are_open(data) {
        return Ok(());
    }

    output.progress("checking the data of the earlier version");
    let open = Box::pin(upgrade_check::local_decisions(client)).await?;
    for decision in &open {
        output.note(&format!("needs a decision: {decision}"));
    }

    if open.is_empty() { close(data) } else { Ok(()) }
}
