//! `dujiang-bank convert`: converts the ledger of an earlier release, between two audits.

use std::error::Error;
use std::io::Write as _;
use std::time::{Duration, Instant};

use dujiang_bank::{ConvertPostings, ConvertedBatch};
use dujiang_sdk::{Failure, UnitContext};
use dujiang_types::error::chain;

use super::audit;

/// A reversal of one of these postings waits for the batch, so a batch must take only milliseconds.
const BATCH: ConvertPostings = ConvertPostings { batch_size: 500 };
/// The pause after a batch, as a multiple of the batch's duration, which includes the wait for a standby.
const THROTTLE_FACTOR: u32 = 2;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const RETRIES_MAX: u32 = 10;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang-bank convert --units DATA/dc/DC/units.json --secret DATA/dc/DC/keyring.json --identity DATA/dc/DC/identity/application-bank.pem")]
pub(crate) struct ConvertArgs {
    #[command(flatten)]
    audit: audit::Args,
    /// Omits both audits, for example for a ledger with known findings. Each batch still compares its entries.
    #[arg(long)]
    skip_audit: bool,
}

pub(crate) async fn run(args: ConvertArgs) -> Result<(), Box<dyn Error>> {
    let mut units = Vec::new();
    for data_center in args.audit.data_centers()? {
        units.extend(data_center.units().await?);
    }

    if !units.iter().all(|unit| unit.units().is_version_final()) {
        return Err("nothing was converted, because hosts can still run the previous version; run `dujiang platform finalize` first".into());
    }

    if !args.skip_audit {
        let before = audit::require_no_findings(args.audit.clone()).await;
        before.map_err(|error| {
            format!("nothing was converted, because the first audit failed: {error}")
        })?;
    }

    for unit in &units {
        convert(unit).await?;
    }

    if !args.skip_audit {
        let after = audit::require_no_findings(args.audit).await;
        after.map_err(|error| {
            format!("the conversion is finished, but the second audit failed: {error}")
        })?;
    }

    Ok(())
}

async fn convert(unit: &UnitContext) -> Result<(), Box<dyn Error>> {
    let name = unit.unit().name();
    let mut converted = 0_i64;
    let mut reported_at = Instant::now();

    loop {
        let started_at = Instant::now();
        let batch = convert_batch(unit).await.map_err(|failure| {
            let cause = chain(&failure);
            format!("the conversion of {name} has stopped: {cause}; to continue, run this command again at the unit's home")
        })?;
        converted += i64::from(batch.converted);

        if batch.is_last {
            writeln!(
                std::io::stderr(),
                "{name}: finished; {converted} postings converted"
            )?;
            return Ok(());
        }
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            writeln!(
                std::io::stderr(),
                "{name}: {converted} postings converted so far"
            )?;
            reported_at = Instant::now();
        }

        tokio::time::sleep(started_at.elapsed() * THROTTLE_FACTOR).await;
    }
}

/// Converts one batch, and retries after a temporary failure such as a lock timeout.
async fn convert_batch(unit: &UnitContext) -> Result<ConvertedBatch, Failure> {
    for _ in 0..RETRIES_MAX {
        match unit.write(&BATCH).await {
            Err(Failure::NotExecuted { .. } | Failure::Unknown { .. }) => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
    }

    unit.write(&BATCH).await
}
