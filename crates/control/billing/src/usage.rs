//! Reads the stored usage intervals, the billing clock and the tariff.

use dujiang_api::Kind as _;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::{Cluster, codec};
use dujiang_iaas::Inventory;
use dujiang_iaas::billing::metering::Interval;
use dujiang_iaas::billing::rating::Tariff;
use dujiang_iaas::kinds::PriceListSpec;

/// The store key of the billing clock: the time, in Unix seconds, up to which the recorded usage is final.
pub(crate) const CLOCK_KEY: &str = "billing/clock";

/// The store key that holds the start of the first month that is not fully invoiced, in Unix seconds. Usage intervals
/// that ended earlier have been moved to the monthly history.
pub(crate) const PROGRESS_KEY: &str = "billing/invoiced-until";

/// Reads the billing clock from the store: the time, in Unix seconds, up to which the recorded usage is final. Returns
/// 0 before the first scan of usage.
pub(crate) async fn stored_time(cluster: &Cluster) -> ApiResult<i64> {
    Ok(codec::read(&**cluster.store(), CLOCK_KEY)
        .await?
        .unwrap_or_default()
        .value)
}

/// Reads the stored usage intervals of `payer`, or of all payers for `None`. A corrupt interval is an error, because
/// skipping it would bill too little.
pub(crate) async fn intervals(cluster: &Cluster, payer: Option<&str>) -> ApiResult<Vec<Interval>> {
    let prefix = format!(
        "{}{}",
        Interval::PREFIX,
        payer.map_or_default(|payer| format!("{payer}/"))
    );
    let listing = cluster.store().list(&prefix).await?;
    let decode = move || {
        listing
            .entries
            .iter()
            .map(|entry| Ok(codec::decode(entry)?.value))
            .collect()
    };

    compute(decode).await?
}

pub(crate) async fn tariff(cluster: &Cluster) -> ApiResult<Tariff> {
    Ok(Tariff::new(
        &Inventory::of(&cluster.documents(&[PriceListSpec::PLURAL], None).await?).price_lists,
    ))
}

/// Runs a long computation on another thread, so that it cannot delay lease renewals.
pub(crate) async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> ApiResult<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(ApiError::internal)
}
