//! The invoicing controller: issues the invoices of each finished month once, and exports month-to-date costs as metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::resource::Empty;
use dujiang_api::{Kind as _, Object, Resource};
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::{Cluster, codec};
use dujiang_iaas::billing::Month;
use dujiang_iaas::billing::metering::{Interval, UNALLOCATED};
use dujiang_iaas::kinds::{AdjustmentSpec, AdjustmentStatus, InvoiceSpec, TenantSpec};
use dujiang_iaas::money::Decimal;
use dujiang_store::Txn;
use dujiang_types::scope::name_of;
use dujiang_types::{Revision, Scope};
use uuid::Uuid;

use crate::history;
use crate::usage::{self, PROGRESS_KEY};

const INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of usage intervals that one transaction deletes from the store after their month has been
/// invoiced.
const DELETIONS_MAX: usize = 100;
/// The most adjustments in one invoice, because all are updated in the invoice's transaction. Further adjustments wait
/// for the next invoice.
const ADJUSTMENTS_MAX: usize = 100;

/// The queue key for issuing invoices. Metrics have a separate key, so the two fail independently.
const INVOICES: &str = "invoices";
const METRICS: &str = "metrics";

/// The controller that issues invoices and publishes cost metrics. The controller runs periodically, because costs grow
/// and months end without any event.
pub(crate) struct Invoicing;

impl Controller for Invoicing {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all([INVOICES, METRICS]);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        // Intervals are final up to the stored time, so a month that ends before it cannot change.
        match usage::stored_time(cluster).await? {
            0 => {}
            stored if key == INVOICES => close_months(cluster, stored).await?,
            stored => publish_metrics(cluster, stored.max(cluster.now().as_second())).await?,
        }

        Ok(Action::RequeueAfter(INTERVAL))
    }
}

async fn close_months(cluster: &Cluster, now: i64) -> ApiResult<()> {
    let mut month = match codec::read(&**cluster.store(), PROGRESS_KEY).await? {
        Some(progress) => Month::of(progress.value),
        None => Month::of(
            usage::intervals(cluster, None)
                .await?
                .iter()
                .map(|interval| interval.start)
                .min()
                .unwrap_or(now),
        ),
    };

    // One tenant's error must not withhold the invoices of the others, in this month or a later one.
    let mut failures = BTreeMap::new();
    while month.seconds().end <= now {
        let mut by_payer: BTreeMap<String, Vec<Interval>> = cluster
            .resources
            .list::<TenantSpec>()
            .await?
            .into_iter()
            .map(|tenant| (tenant.metadata.name, Vec::new()))
            .collect();

        let all = usage::intervals(cluster, None).await?;
        for interval in all.iter().filter(|interval| interval.payer != UNALLOCATED) {
            by_payer
                .entry(interval.payer.clone())
                .or_default()
                .push(interval.clone());
        }

        for (tenant, intervals) in by_payer {
            if !failures.contains_key(&tenant)
                && let Err(error) = issue(cluster, &tenant, intervals, month).await
            {
                failures.insert(tenant, error);
            }
        }

        if failures.is_empty() {
            finish_month(cluster, month, all).await?;
        }
        month = Month::of(month.seconds().end);
    }

    failures.into_values().next().map_or(Ok(()), Err)
}

/// Closes a month whose invoices have all been issued: stores the month's usage as history, and marks the month as
/// invoiced. Then deletes the usage intervals that ended by the month's end, so that no later scan reads them.
async fn finish_month(
    cluster: &Cluster,
    month: Month,
    mut intervals: Vec<Interval>,
) -> ApiResult<()> {
    let month_end = month.seconds().end;
    history::record_usage(cluster, month, &intervals).await?;
    cluster
        .commit(Txn::new().put(PROGRESS_KEY, codec::encode(&month_end)?))
        .await?;

    // After a crash here, the next month deletes the rest.
    intervals.retain(|interval| interval.end.is_some_and(|end| end <= month_end));
    for batch in intervals.chunks(DELETIONS_MAX) {
        let txn = batch
            .iter()
            .fold(Txn::new(), |txn, interval| txn.delete(interval.key()));
        cluster.commit(txn).await?;
    }

    Ok(())
}

/// Creates a tenant's invoice for `month` from its usage `intervals`, unless the invoice exists. The tenant's pending
/// adjustments are added to the invoice and marked as billed. If only the archive has the invoice, as after a restore,
/// that invoice is stored again instead.
async fn issue(
    cluster: &Cluster,
    tenant: &str,
    intervals: Vec<Interval>,
    month: Month,
) -> ApiResult<()> {
    let scope: Scope = tenant.parse().map_err(ApiError::internal)?;
    let name = month.invoice_name(tenant);
    if cluster
        .store()
        .get(&InvoiceSpec::key(&scope.id_of(&name)))
        .await?
        .is_some()
    {
        return Ok(());
    }

    let mut adjustments = cluster.resources.list::<AdjustmentSpec>().await?;
    adjustments.retain(|adjustment| *adjustment.scope() == scope);

    // The tenant may already have received the archived invoice, so reuse it instead of computing a new invoice.
    if let Some(invoice) = history::lost_invoice(cluster, month, &scope.id_of(&name)).await? {
        adjustments.retain(|adjustment| invoice.spec.adjustments.contains_key(adjustment.name()));
        let lost = lost_adjustments(&invoice, &adjustments);
        adjustments.retain(|adjustment| adjustment.status.billed_in.is_none());
        adjustments.extend(lost);
        return store(cluster, invoice.with_revision(Revision(0)), adjustments).await;
    }
    adjustments.retain(|adjustment| adjustment.status.billed_in.is_none());
    adjustments.truncate(ADJUSTMENTS_MAX);

    let lines = adjustments
        .iter()
        .map(|adjustment| {
            let line = AdjustmentSpec {
                invoice: name_of(&adjustment.spec.invoice).to_owned(),
                ..adjustment.spec.clone()
            };
            (adjustment.name().to_owned(), line)
        })
        .collect();
    let tariff = usage::tariff(cluster).await?;
    let Some(spec) = usage::compute(move || tariff.invoice(&intervals, month, lines)).await? else {
        return Ok(());
    };

    let mut invoice = Resource::new(name, spec, Empty {}).in_scope(&scope);
    invoice.metadata.uid = Uuid::new_v4().to_string();
    invoice.metadata.created_at = Some(cluster.now());

    Box::pin(history::preserve(cluster, &invoice, month)).await?;
    store(cluster, invoice, adjustments).await
}

/// Rebuilds the adjustments that `invoice` has billed, and that are not among `stored`. After a restore, people repeat
/// their changes, and would otherwise have such an adjustment billed a second time.
fn lost_adjustments(
    invoice: &Object<InvoiceSpec>,
    stored: &[Object<AdjustmentSpec>],
) -> Vec<Object<AdjustmentSpec>> {
    let mut lost = Vec::new();
    for (name, line) in &invoice.spec.adjustments {
        if stored.iter().all(|adjustment| adjustment.name() != name) {
            let spec = AdjustmentSpec {
                invoice: invoice.scope().id_of(&line.invoice),
                ..line.clone()
            };
            let mut adjustment = Resource::new(name.clone(), spec, AdjustmentStatus::default())
                .in_scope(invoice.scope());
            adjustment.metadata.uid = Uuid::new_v4().to_string();
            adjustment.metadata.created_at = invoice.metadata.created_at;
            lost.push(adjustment);
        }
    }

    lost
}

async fn store(
    cluster: &Cluster,
    invoice: Object<InvoiceSpec>,
    adjustments: Vec<Object<AdjustmentSpec>>,
) -> ApiResult<()> {
    let mut txn = Txn::new();
    txn.save(&invoice)?;
    for mut adjustment in adjustments {
        adjustment.status.billed_in = Some(invoice.name().to_owned());
        txn.save(&adjustment)?;
    }

    cluster.commit(txn).await?;
    tracing::info!(invoice = invoice.name(), total = %invoice.spec.total, "issued an invoice");
    Ok(())
}

async fn publish_metrics(cluster: &Cluster, now: i64) -> ApiResult<()> {
    let tariff = usage::tariff(cluster).await?;
    let intervals = usage::intervals(cluster, None).await?;
    let report =
        usage::compute(move || tariff.report(&intervals, &(Month::of(now).seconds().start..now)))
            .await?;
    let sample =
        |tenant: &str, amount: Decimal| (vec![("name", tenant.to_owned())], amount.to_f64());
    let costs = report
        .tenants
        .iter()
        .map(|(tenant, cost)| sample(tenant, *cost))
        .collect();

    let tenants = cluster.resources.list::<TenantSpec>().await?;
    let budgets = tenants
        .iter()
        .filter_map(|tenant| Some(sample(tenant.name(), tenant.spec.budget?.into())))
        .collect();
    cluster.metrics.set_gauge(
        "tenant_cost",
        "Month-to-date cost of the tenant, in the price list's currency",
        costs,
    );
    cluster
        .metrics
        .set_gauge("tenant_budget", "Monthly budget of the tenant", budgets);

    Ok(())
}
