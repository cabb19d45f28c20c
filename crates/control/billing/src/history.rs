//! The billing history: the usage, invoices and adjustments of finished months, which no longer change and move to the
//! archive.
//!
//! Usage is archived by month and not by interval, because a restore reopens intervals whose successors were already
//! recorded.

use std::collections::BTreeMap;

use dujiang_api::backup::archive::Period;
use dujiang_api::{Kind as _, Object};
use dujiang_control_core::archive::{self, Archive, ArchiveState, Collection, Description, Record};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::visibility::Visibility;
use dujiang_control_core::{Cluster, codec};
use dujiang_iaas::billing::Month;
use dujiang_iaas::billing::metering::Interval;
use dujiang_iaas::kinds::{AdjustmentSpec, InvoiceSpec};
use dujiang_store::{Entry, Result, Txn, resources};
use dujiang_types::{Code, Revision};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// The most usage intervals in one page. This keeps a page well below the size limit of a store value.
const PAGE_INTERVALS: usize = 500;
/// How many days an invoice stays in the control store, and can therefore be adjusted: more than 13 months.
const INVOICE_DAYS: u16 = 400;

pub(crate) const USAGE: Collection = Collection {
    name: "monthly-usage",
    stored_days: 35,
    stored_max: usize::MAX,
    is_indexed: false,
    describe: describe_page,
};
const INVOICES: Collection = Collection {
    name: InvoiceSpec::PLURAL,
    stored_days: INVOICE_DAYS,
    stored_max: usize::MAX,
    is_indexed: true,
    describe: describe_invoice,
};
const ADJUSTMENTS: Collection = Collection {
    name: AdjustmentSpec::PLURAL,
    describe: describe_adjustment,
    ..INVOICES
};
pub(crate) const COLLECTIONS: [Collection; 3] = [USAGE, INVOICES, ADJUSTMENTS];

/// A stored record with up to [`PAGE_INTERVALS`] usage intervals of one payer in a finished month. The payer is a
/// tenant, or the placeholder for unallocated usage.
#[derive(Serialize, Deserialize)]
pub(crate) struct Page {
    payer: String,
    /// The last second of the billing month whose usage this page holds.
    at: Timestamp,
    /// The total number of pages for this payer and month, by which a reader detects a missing page.
    count: usize,
    intervals: Vec<Interval>,
}

/// Returns the last second of a billing month. That second lies in the UTC month of the same name, so the archive files
/// the billing month under the right name.
fn last_second(month: Month) -> Timestamp {
    Timestamp::from_second(month.seconds().end - 1).unwrap_or_default()
}

fn period(month: Month) -> Period {
    Period::day_of(last_second(month)).month()
}

fn describe_page(entry: &Entry) -> Result<Option<Description>> {
    let page: Page = codec::decode(entry)?.value;

    // Unallocated usage belongs to the platform.
    Ok(Some(Description {
        at: page.at,
        scope: page.payer.parse().unwrap_or_default(),
        ..Description::default()
    }))
}

fn describe_invoice(entry: &Entry) -> Result<Option<Description>> {
    let invoice = resources::decode::<InvoiceSpec>(entry)?;
    let month = invoice.spec.month.parse::<Month>().ok();

    Ok(month.map(|month| Description {
        at: last_second(month),
        scope: invoice.scope().clone(),
        ..Description::default()
    }))
}

fn describe_adjustment(entry: &Entry) -> Result<Option<Description>> {
    let adjustment = resources::decode::<AdjustmentSpec>(entry)?;

    Ok(adjustment.status.billed_in.is_some().then(|| Description {
        at: adjustment.metadata.created_at.unwrap_or_default(),
        scope: adjustment.scope().clone(),
        block: None,
        // Keep the adjustment as long as its invoice. Otherwise, applying the same file again would bill the adjustment
        // a second time.
        outlives: Some(InvoiceSpec::key(&adjustment.spec.invoice)),
    }))
}

/// Fails if the usage of a month may have been deleted, so that it is never shown as zero.
pub(crate) async fn check_retained(cluster: &Cluster, month: Month) -> ApiResult<()> {
    let state = ArchiveState::read(cluster).await?.unwrap_or_default();
    if (state.created_at..state.expired_before).contains(&last_second(month)) {
        let detail = format!(
            "the usage of {month} is older than the archive's retention; select a later month"
        );
        return Err(ApiError::new(Code::ArchiveUnavailable, detail));
    }

    Ok(())
}

/// Reads the usage intervals of a finished month, by payer. A payer's value is `None` if one of the payer's pages is
/// missing.
pub(crate) async fn usage(
    cluster: &Cluster,
    month: Month,
    visibility: &Visibility,
) -> ApiResult<BTreeMap<String, Option<Vec<Interval>>>> {
    let mut by_payer: BTreeMap<String, Vec<Page>> = BTreeMap::new();
    for entry in archive::search(cluster, &USAGE, &period(month), visibility).await? {
        let page: Page = codec::decode(&entry)?.value;
        by_payer.entry(page.payer.clone()).or_default().push(page);
    }

    Ok(by_payer
        .into_iter()
        .map(|(payer, pages)| (payer, join(pages)))
        .collect())
}

/// Joins one payer's pages into a list of intervals, or returns `None` if a page is missing. Pages beyond the `count`
/// of the first page are ignored: they remain from an attempt that a restore abandoned.
fn join(mut pages: Vec<Page>) -> Option<Vec<Interval>> {
    let count = pages.first()?.count;
    pages.truncate(count);

    (pages.len() == count).then(|| pages.into_iter().flat_map(|page| page.intervals).collect())
}

/// Stores the usage of a finished month as pages. Skips each payer whose usage is already recorded completely, as can
/// happen after a crash or a restore.
pub(crate) async fn record_usage(
    cluster: &Cluster,
    month: Month,
    intervals: &[Interval],
) -> ApiResult<()> {
    let recorded = usage(cluster, month, &Visibility::All).await?;
    let seconds = month.seconds();

    let mut by_payer: BTreeMap<&str, Vec<Interval>> = BTreeMap::new();
    for interval in intervals {
        let overlaps =
            interval.start < seconds.end && interval.end.is_none_or(|end| end > seconds.start);
        if overlaps && recorded.get(&interval.payer).is_none_or(Option::is_none) {
            by_payer
                .entry(&interval.payer)
                .or_default()
                .push(interval.clone());
        }
    }

    for (payer, intervals) in by_payer {
        for (number, chunk) in intervals.chunks(PAGE_INTERVALS).enumerate() {
            let page = Page {
                payer: payer.to_owned(),
                at: last_second(month),
                count: intervals.len().div_ceil(PAGE_INTERVALS),
                intervals: chunk.to_vec(),
            };
            let key = format!("{}/{month}/{payer}/{number:06}", USAGE.name);
            cluster
                .commit(Txn::new().put(key, codec::encode(&page)?))
                .await?;
        }
    }

    Ok(())
}

/// Reads the invoices of a month that lie within the caller's `visibility`, from the control store and the archive.
pub(crate) async fn invoices(
    cluster: &Cluster,
    month: Month,
    visibility: &Visibility,
) -> ApiResult<Vec<Object<InvoiceSpec>>> {
    let entries = archive::search(cluster, &INVOICES, &period(month), visibility).await?;
    Ok(entries
        .iter()
        .map(resources::decode::<InvoiceSpec>)
        .collect::<Result<_>>()?)
}

/// Writes a new invoice to the archive's index, where [`lost_invoice`] finds it. This precedes the invoice's publication,
/// so that no restore of the store can lose an invoice that a tenant has seen. Without a repository, the store has no
/// backups either, and nothing is written.
pub(crate) async fn preserve(
    cluster: &Cluster,
    invoice: &Object<InvoiceSpec>,
    month: Month,
) -> ApiResult<()> {
    let state = ArchiveState::read(cluster).await?;
    let Some((state, repository)) = state.zip(archive::repository_of(cluster)?) else {
        return Ok(());
    };

    let entry = Entry {
        key: invoice.key(),
        value: serde_json::to_vec(invoice)
            .map_err(ApiError::internal)?
            .into(),
        revision: Revision(0),
        created: Revision(0),
        lease: None,
    };
    let description = Description {
        at: last_second(month),
        scope: invoice.scope().clone(),
        ..Description::default()
    };
    let record = Record::new(&cluster.unguarded_snapshot(), &entry, &description);

    // S3 rejects a lock that ends in the past.
    let retention =
        SignedDuration::from_hours(24 * i64::from(repository.spec.archive.retention_days));
    let retain_until = (record.at + retention).max(cluster.now() + SignedDuration::from_hours(1));
    let archive = Archive::open(cluster, &state)?;
    archive
        .write(&Archive::index_name(&entry.key), &[record], retain_until)
        .await
}

/// Looks in the archive for an invoice that was issued but is no longer in the store. Only a month that ended before a
/// restore, or more than `INVOICE_DAYS` ago, can have such an invoice; for other months the repository is not read.
pub(crate) async fn lost_invoice(
    cluster: &Cluster,
    month: Month,
    id: &str,
) -> ApiResult<Option<Object<InvoiceSpec>>> {
    let cache = cluster.unguarded_snapshot();
    let end = last_second(month);
    let precedes_restore = cache
        .restored
        .as_ref()
        .is_some_and(|restored| end < restored.at);
    let may_be_removed =
        cluster.now().duration_since(end).as_hours() >= 24 * i64::from(INVOICE_DAYS);
    if !precedes_restore && !may_be_removed {
        return Ok(None);
    }

    match archive::find_archived(cluster, INVOICES.name, id).await? {
        Some(record) if !record.is_of_former_tenant(&cache) => {
            Ok(Some(resources::decode(&record.into_entry())?))
        }
        _ => Ok(None),
    }
}
