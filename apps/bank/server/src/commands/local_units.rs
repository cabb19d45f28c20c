//! Database connection options shared by the maintenance commands.

use std::path::PathBuf;

use dujiang_bank::Bank;
use dujiang_sdk::{UnitContext, local_primaries};

/// Connection settings for the units whose home is this data center.
#[derive(Debug, clap::Args)]
pub(crate) struct LocalUnits {
    /// The units file written by the agent.
    #[arg(long, value_name = "FILE")]
    pub(super) units: PathBuf,
    /// File with the platform's secret.
    #[arg(long, value_name = "FILE")]
    pub(super) secret: PathBuf,
    /// The bank's certificate bundle for this data center.
    #[arg(long, value_name = "FILE")]
    pub(super) identity: PathBuf,
}

impl LocalUnits {
    pub(crate) async fn units(&self) -> Result<Vec<UnitContext>, Box<dyn std::error::Error>> {
        let homes =
            local_primaries(&Bank::default(), &self.units, &self.secret, &self.identity).await?;
        if homes.is_empty() {
            Err("no open unit has its home in this data center; `dujiang status` shows homes and closed units".into())
        } else {
            Ok(homes)
        }
    }
}
