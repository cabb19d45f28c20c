//! The invoicing controller: issues the invoices of each finished month once, and exports month-to-date costs as metrics.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use dujiang_api::platform::Empty;
use dujiang_api::{Kind as _, Resource, tenancy};
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::{App, codec};
use dujiang_iaas::billing::Month;
use dujiang_iaas::billing::metering::{Interval, UNALLOCATED};
use dujiang_iaas::kinds::{AdjustmentSpec, InvoiceSpec, TenantSpec};
use dujiang_iaas::money::Decimal;
use dujiang_store::Txn;
use jiff::Timestamp;
use uuid::Uuid;

use crate::usage;

/// The key of the start of the first month without invoices.
const PROGRESS_KEY: &str = "billing/invoiced-until";
const INTERVAL: Duration = Duration::from_secs(30);
/// How long invoiced usage remains available for exports: more than 13 months.
const RETENTION_S: i64 = 400 * 86_400;
/// Adjustments per invoice, which all change in its transaction. Further ones wait for the next invoice.
const ADJUSTMENTS_MAX: usize = 100;

pub(crate) async fn run(app: App) -> ApiResult<Infallible> {
    loop {
        // Intervals are final up to the stored time, so a month that ends before it cannot change.
        let now = usage::stored_time(&app).await?;
        if now > 0 {
            if let Err(error) = close_months(&app, now).await {
                tracing::error!(error = error.0.detail, "cannot issue invoices");
            }
            publish_metrics(&app, now.max(Timestamp::now().as_second())).await?;
        }

        tokio::time::sleep(INTERVAL).await;
    }
}

async fn close_months(app: &App, now: i64) -> ApiResult<()> {
    let mut month = match codec::read(&**app.store(), PROGRESS_KEY).await? {
        Some(progress) => Month::of(progress.value),
        None => Month::of(
            usage::intervals(app, None)
                .await?
                .iter()
                .map(|interval| interval.start)
                .min()
                .unwrap_or(now),
        ),
    };

    while month.seconds().end <= now {
        let mut by_payer: BTreeMap<String, Vec<Interval>> = app
            .resources
            .list::<TenantSpec>()
            .await?
            .into_iter()
            .map(|tenant| (tenant.metadata.name, Vec::new()))
            .collect();

        for interval in usage::intervals(app, None).await? {
            if interval
                .end
                .is_some_and(|end| end < month.seconds().start - RETENTION_S)
            {
                app.commit(Txn::new().delete(interval.key())).await?;
            } else if interval.payer != UNALLOCATED {
                by_payer
                    .entry(interval.payer.clone())
                    .or_default()
                    .push(interval);
            }
        }

        // One tenant's error must not withhold the invoices of the others.
        let mut result = Ok(());
        for (tenant, intervals) in by_payer {
            result = issue(app, &tenant, intervals, month).await.and(result);
        }

        result?;
        app.commit(Txn::new().put(PROGRESS_KEY, codec::encode(&month.seconds().end)?))
            .await?;
        month = Month::of(month.seconds().end);
    }

    Ok(())
}

/// Creates a tenant's invoice unless it exists, and marks the adjustments that it includes.
async fn issue(app: &App, tenant: &str, intervals: Vec<Interval>, month: Month) -> ApiResult<()> {
    let name = month.invoice_name(tenant);
    if app.store().get(&InvoiceSpec::key(&name)).await?.is_some() {
        return Ok(());
    }

    let mut adjustments = app.resources.list::<AdjustmentSpec>().await?;
    adjustments.retain(|adjustment| {
        tenancy::tenant(adjustment.name()) == tenant && adjustment.status.billed_in.is_none()
    });
    adjustments.truncate(ADJUSTMENTS_MAX);

    let lines = adjustments
        .iter()
        .map(|adjustment| (adjustment.name().to_owned(), adjustment.spec.clone()))
        .collect();
    let tariff = usage::tariff(app).await?;
    let Some(spec) = usage::compute(move || tariff.invoice(&intervals, month, lines)).await? else {
        return Ok(());
    };

    let mut invoice = Resource::new(name, spec, Empty {});
    let mut txn = Txn::new();
    invoice.metadata.uid = Uuid::new_v4().to_string();
    invoice.metadata.created_at = Some(Timestamp::now());
    invoice
        .metadata
        .labels
        .insert("tenant".to_owned(), tenant.to_owned());
    txn.save(&invoice)?;
    for mut adjustment in adjustments {
        adjustment.status.billed_in = Some(invoice.name().to_owned());
        txn.save(&adjustment)?;
    }

    app.commit(txn).await?;
    tracing::info!(invoice = invoice.name(), total = %invoice.spec.total, "issued an invoice");
    Ok(())
}

async fn publish_metrics(app: &App, now: i64) -> ApiResult<()> {
    let tariff = usage::tariff(app).await?;
    let intervals = usage::intervals(app, None).await?;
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

    let tenants = app.resources.list::<TenantSpec>().await?;
    let budgets = tenants
        .iter()
        .filter_map(|tenant| Some(sample(tenant.name(), tenant.spec.budget?.into())))
        .collect();
    app.metrics.set_gauge(
        "tenant_cost",
        "Month-to-date cost of the tenant, in the price list's currency",
        costs,
    );
    app.metrics
        .set_gauge("tenant_budget", "Monthly budget of the tenant", budgets);

    Ok(())
}
