//! Rows of the FinOps Open Cost and Usage Specification (FOCUS) 1.2.

use std::ops::Range;

use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::{Kind as _, Object};
use dujiang_types::scope::name_of;
use jiff::Timestamp;
use serde::Serialize;

use super::metering::Interval;
use super::month::Month;
use super::rating::{Charge, Tariff};
use crate::kinds::{InvoiceSpec, Meter};
use crate::money::Decimal;

/// One row of a cost export in the FOCUS format: a usage charge or an adjustment. The field names are the
/// specification's column IDs, and `None` is null.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Row {
    billed_cost: Decimal,
    billing_account_id: String,
    billing_account_name: String,
    billing_account_type: &'static str,
    billing_currency: String,
    billing_period_end: Timestamp,
    billing_period_start: Timestamp,
    charge_category: &'static str,
    charge_class: Option<&'static str>,
    charge_description: String,
    charge_frequency: &'static str,
    charge_period_end: Timestamp,
    charge_period_start: Timestamp,
    consumed_quantity: Option<Decimal>,
    consumed_unit: Option<&'static str>,
    contracted_cost: Decimal,
    contracted_unit_price: Option<Decimal>,
    effective_cost: Decimal,
    invoice_id: String,
    invoice_issuer_name: String,
    list_cost: Decimal,
    list_unit_price: Option<Decimal>,
    pricing_category: Option<&'static str>,
    pricing_quantity: Option<Decimal>,
    pricing_unit: Option<&'static str>,
    provider_name: String,
    publisher_name: String,
    resource_id: Option<String>,
    resource_name: Option<String>,
    resource_type: Option<String>,
    service_category: &'static str,
    service_name: &'static str,
    service_subcategory: &'static str,
    sku_id: Option<String>,
    sku_meter: Option<String>,
    sku_price_id: Option<String>,
    sub_account_id: Option<String>,
    sub_account_name: Option<String>,
    sub_account_type: Option<&'static str>,
}

/// The export of one tenant's costs for one month in the FOCUS format, with the names and the invoice that its rows
/// need.
#[derive(Debug)]
pub struct Export<'a> {
    /// The platform's name, which the export gives as the provider of the services.
    pub provider: &'a str,
    /// The tenant's name.
    pub tenant: &'a str,
    /// The tenant's display name.
    pub display: &'a str,
    /// The month whose costs are exported.
    pub month: Month,
    /// The month's invoice, if it has been issued and the export covers the whole tenant.
    pub invoice: Option<&'a Object<InvoiceSpec>>,
}

fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap_or_default()
}

impl Export<'_> {
    /// Calls `emit` with one FOCUS row for each charge of the month up to `now`, in Unix seconds. With an invoice, rows
    /// for its corrections and rounding follow, so that `BilledCost` sums to the invoice's total.
    pub fn rows(
        &self,
        tariff: &Tariff,
        intervals: &[Interval],
        now: i64,
        mut emit: impl FnMut(Row),
    ) {
        let month = self.month.seconds();
        let window = month.start..month.end.min(now);
        let mut remainder = Decimal(0);
        for charge in intervals
            .iter()
            .flat_map(|interval| tariff.charges(interval, &window))
        {
            remainder = remainder - charge.cost();
            emit(self.usage(tariff, &charge));
        }

        let Some(invoice) = self.invoice else { return };
        for adjustment in invoice.spec.adjustments.values() {
            let description = format!(
                "Correction of {}: {}",
                adjustment.invoice, adjustment.reason
            );
            emit(Row {
                charge_class: Some("Correction"),
                ..self.row(tariff, adjustment.amount.into(), description, &month)
            });
        }

        remainder += invoice
            .spec
            .lines
            .iter()
            .map(|line| Decimal::from(line.amount))
            .sum();
        emit(self.row(
            tariff,
            remainder,
            "Rounding of invoice lines".to_owned(),
            &month,
        ));
    }

    /// Builds a row of the charge category `Adjustment`, which is also the base for usage rows.
    fn row(
        &self,
        tariff: &Tariff,
        cost: Decimal,
        charge_description: String,
        period: &Range<i64>,
    ) -> Row {
        let month = self.month.seconds();
        let provider = self.provider.to_owned();

        // The FinOps validator accepts only ASCII here.
        let account_name = Some(self.display).filter(|name| !name.is_empty() && name.is_ascii());
        Row {
            billed_cost: cost,
            contracted_cost: cost,
            effective_cost: cost,
            list_cost: cost,
            billing_account_id: self.tenant.to_owned(),
            billing_account_name: account_name.unwrap_or(self.tenant).to_owned(),
            billing_account_type: "Tenant",
            billing_currency: tariff.currency().to_owned(),
            billing_period_start: time(month.start),
            billing_period_end: time(month.end),
            charge_category: "Adjustment",
            charge_description,
            charge_frequency: "One-Time",
            charge_period_start: time(period.start),
            charge_period_end: time(period.end),
            // The specification permits assigning the ID before the invoice is issued.
            invoice_id: self.month.invoice_name(self.tenant),
            invoice_issuer_name: provider.clone(),
            provider_name: provider.clone(),
            publisher_name: provider,
            service_category: "Other",
            service_name: "Billing",
            service_subcategory: "Other (Other)",
            ..Row::default()
        }
    }

    fn usage(&self, tariff: &Tariff, charge: &Charge) -> Row {
        let resource = &charge.interval.resource;
        let meter = charge.meter;
        let (plural, id) = resource.split_once('/').unwrap_or_default();
        let (service_category, service_name, service_subcategory) = match meter {
            Meter::Memory if plural == DurableCacheSpec::PLURAL => {
                ("Databases", "Durable caches", "Caching")
            }
            Meter::Cpu | Meter::Memory => ("Compute", "Machines", "Virtual Machines"),
            Meter::Storage if plural == "replicatedvolumes" => {
                ("Storage", "Replicated volumes", "File Storage")
            }
            Meter::Storage if plural == "buckets" => ("Storage", "Buckets", "Object Storage"),
            Meter::Storage => ("Storage", "Disks", "Block Storage"),
            Meter::Instance => ("Compute", "Applications", "Other (Compute)"),
            Meter::Database => ("Databases", "Unit databases", "Relational Databases"),
            Meter::Address => ("Networking", "External addresses", "Network Infrastructure"),
            Meter::Balancer => ("Networking", "Load balancers", "Application Networking"),
        };

        let environment = charge.interval.environment().map(String::from);
        Row {
            charge_category: "Usage",
            charge_frequency: "Usage-Based",
            consumed_quantity: Some(charge.quantity()),
            consumed_unit: Some(meter.unit()),
            pricing_quantity: Some(charge.quantity()),
            pricing_unit: Some(meter.unit()),
            pricing_category: Some("Standard"),
            contracted_unit_price: Some(charge.price()),
            list_unit_price: Some(charge.price()),
            resource_id: Some(resource.clone()),
            resource_name: Some(name_of(id).to_owned()),
            resource_type: Some(plural.to_owned()),
            service_category,
            service_name,
            service_subcategory,
            sku_id: Some(meter.to_string()),
            sku_meter: Some(meter.to_string()),
            sku_price_id: Some(format!("{}/{meter}", charge.price_list.name())),
            sub_account_type: environment.as_ref().map(|_| "Environment"),
            sub_account_id: environment.clone(),
            sub_account_name: environment,
            ..self.row(
                tariff,
                charge.cost(),
                format!("{meter} of {resource}"),
                &charge.period,
            )
        }
    }
}
