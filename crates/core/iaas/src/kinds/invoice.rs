//! Price lists, invoices and the adjustments that correct invoices. None of these resources changes once it applies.

use std::collections::BTreeMap;
use std::fmt;

use dujiang_api::resource::Empty;
use dujiang_api::resource::kind::qualify;
use dujiang_api::{AccessClass, Kind, Object, Reference, ResourceSet};
use dujiang_types::{Code, FieldError, FieldErrors, Problem, Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::provision::{validate_text, validate_unchanged};
use super::scopes::TenantSpec;
use crate::allocation::Allocation;
use crate::money::{Decimal, Money};

/// The maximum hourly price, which keeps rating within 128 bits.
const PRICE_MAX: Decimal = Decimal(1_000_000 * Decimal::ONE.0);

/// A kind of usage, such as CPU or storage, that is measured per second and has its own price.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Meter {
    /// Measures the virtual CPUs of machines while the machines are running.
    Cpu,
    /// Memory of running machines and durable caches; measured in MiB and priced per GiB.
    Memory,
    /// The storage of root disks, volumes, snapshots, disk backups and buckets, measured in GiB.
    Storage,
    /// Application instances; measured in percent, because tenants share them.
    Instance,
    /// The replicas of unit databases, measured in percent of a replica, because tenants can share them.
    Database,
    /// External addresses: the NAT address of each network, and floating addresses.
    Address,
    /// Measures the number of load balancers. A load balancer's external address is included.
    Balancer,
}

impl Meter {
    /// Every meter.
    pub const ALL: [Self; 7] = [
        Self::Cpu,
        Self::Memory,
        Self::Storage,
        Self::Instance,
        Self::Database,
        Self::Address,
        Self::Balancer,
    ];

    /// Converts allocated resources to the quantity of each billing meter: CPUs, MiB of memory, GiB of storage,
    /// external addresses and load balancers. Each network counts as one address.
    pub fn of_allocation(allocation: Allocation) -> [(Self, u64); 5] {
        [
            (Self::Cpu, allocation.cpu),
            (Self::Memory, allocation.memory_mib),
            (Self::Storage, allocation.storage_gib),
            (
                Self::Address,
                allocation
                    .networks
                    .saturating_add(allocation.floating_addresses),
            ),
            (Self::Balancer, allocation.load_balancers),
        ]
    }

    /// The number of measured units in one priced unit of this meter. For example, memory is measured in MiB and priced
    /// per GiB, so its divisor is 1024.
    pub fn divisor(self) -> i128 {
        match self {
            Self::Cpu | Self::Storage | Self::Address | Self::Balancer => 1,
            Self::Memory => 1024,
            Self::Instance | Self::Database => 100,
        }
    }

    /// The name of the unit in which this meter is priced, such as `GiB-Hours`, in the format of FOCUS cost exports.
    pub fn unit(self) -> &'static str {
        match self {
            Self::Cpu => "vCPU-Hours",
            Self::Memory | Self::Storage => "GiB-Hours",
            Self::Instance => "Instance-Hours",
            Self::Database => "Replica-Hours",
            Self::Address => "Address-Hours",
            Self::Balancer => "Balancer-Hours",
        }
    }
}

impl fmt::Display for Meter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

/// Hourly prices from one instant until the next price list. To change a price, add a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PriceListSpec {
    /// When the price list takes effect. Only the first price list may start in the past.
    #[schema(value_type = String, format = DateTime)]
    pub effective_from: Timestamp,
    /// An ISO 4217 code of a currency with two decimal places; the same in all lists.
    pub currency: String,
    /// For each meter, the price of using one unit, such as one CPU or one GiB, for one hour.
    pub prices: BTreeMap<Meter, Decimal>,
}

impl Kind for PriceListSpec {
    type Status = Empty;

    const KIND: &'static str = "PriceList";
    const PLURAL: &'static str = "pricelists";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Effective from", "/spec/effective_from"),
        ("Currency", "/spec/currency"),
        ("Hourly prices", "/spec/prices"),
    ];
    const RELATED: &'static [&'static str] = &[Self::PLURAL];
    const ACCESS: AccessClass = AccessClass::Catalog;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let Self {
            effective_from,
            currency,
            prices,
        } = &new.spec;
        validate_unchanged("spec", &new.spec, old.map(|old| &old.spec), errors);

        let is_code = currency.len() == 3 && currency.bytes().all(|byte| byte.is_ascii_uppercase());
        errors.require(
            is_code,
            "spec.currency",
            "must be a three-letter ISO 4217 code",
        );

        for meter in Meter::ALL {
            let is_valid = prices
                .get(&meter)
                .is_some_and(|price| (Decimal(0)..=PRICE_MAX).contains(price));
            errors.require(
                is_valid,
                &format!("spec.prices.{meter}"),
                format!("must be between 0 and {PRICE_MAX}"),
            );
        }

        for other in others.list::<Self>() {
            let message = format!("must be {}, as in {}", other.spec.currency, other.name());
            errors.require(other.spec.currency == *currency, "spec.currency", message);

            let is_distinct = other.spec.effective_from.as_second() != effective_from.as_second();
            errors.require(
                is_distinct,
                "spec.effective_from",
                format!("is the same as in {}", other.name()),
            );
        }
    }
}

/// A tenant's bill for one month, named `TENANT-YYYY-MM`. The platform issues it, and it cannot be changed or deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct InvoiceSpec {
    /// The month, such as `2026-11`, in UTC+8.
    pub month: String,
    /// The currency of all amounts.
    pub currency: String,
    /// Usage by scope, meter and price list.
    pub lines: Vec<InvoiceLine>,
    /// Corrections of earlier invoices, by the name of their `Adjustment`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub adjustments: BTreeMap<String, AdjustmentSpec>,
    /// The sum of the lines and adjustments.
    pub total: Money,
}

/// The usage of one meter at one price.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct InvoiceLine {
    /// The environment, or `applications/ID` for a share of an application.
    pub scope: String,
    /// The kind of usage that this invoice line bills, such as CPU, memory or storage.
    pub meter: Meter,
    /// The name of the price list from which this line's price comes.
    pub price_list: String,
    /// The usage in priced units, such as GiB-hours.
    pub quantity: Decimal,
    /// The price of one unit of `quantity`, such as one GiB-hour.
    pub price: Decimal,
    /// Quantity times price, rounded half up.
    pub amount: Money,
}

impl Kind for InvoiceSpec {
    type Status = Empty;

    const KIND: &'static str = "Invoice";
    const PLURAL: &'static str = "invoices";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Month", "/spec/month"),
        ("Total", "/spec/total"),
        ("Currency", "/spec/currency"),
    ];
    const RELATED: &'static [&'static str] = &[TenantSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Tenant;
    const ACCESS: AccessClass = AccessClass::TenantAccount;
    const OUTLIVES_SCOPE: bool = true;
    const WRITABLE: bool = false;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }

    fn references(invoice: &Object<Self>) -> Vec<Reference> {
        Reference::to_scope("metadata.scope", invoice.scope())
            .into_iter()
            .collect()
    }

    fn check_deletion(invoice: &Object<Self>) -> Result<(), Problem> {
        Err(Problem::new(
            Code::Rejected,
            format!(
                "{} is an invoice and cannot be deleted; correct it with an Adjustment",
                invoice.name()
            ),
        ))
    }
}

/// A correction of an invoice. It becomes a line of the tenant's next invoice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AdjustmentSpec {
    /// The invoice to correct.
    pub invoice: String,
    /// The amount to add; negative for a credit.
    pub amount: Money,
    /// The reason, which appears on the invoice.
    pub reason: String,
}

/// The status of a billing correction, which records whether an invoice has included the correction.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AdjustmentStatus {
    /// The invoice that includes this adjustment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub billed_in: Option<String>,
}

impl Kind for AdjustmentSpec {
    type Status = AdjustmentStatus;

    const KIND: &'static str = "Adjustment";
    const PLURAL: &'static str = "adjustments";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Amount", "/spec/amount"),
        ("Billed in", "/status/billed_in"),
        ("Reason", "/spec/reason"),
    ];
    const RELATED: &'static [&'static str] = &[InvoiceSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Tenant;
    const ACCESS: AccessClass = AccessClass::TenantAccount;
    const OUTLIVES_SCOPE: bool = true;

    fn initial_status(&self, _: Timestamp) -> AdjustmentStatus {
        AdjustmentStatus::default()
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        qualify(scope, "spec.invoice", &mut self.invoice)
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        validate_text("spec.reason", &new.spec.reason, errors);
        errors.require(
            !new.spec.reason.trim().is_empty(),
            "spec.reason",
            "must not be empty",
        );
        validate_unchanged("spec", &new.spec, old.map(|old| &old.spec), errors);
    }

    fn references(adjustment: &Object<Self>) -> Vec<Reference> {
        vec![Reference::to::<InvoiceSpec>(
            "spec.invoice",
            &adjustment.spec.invoice,
        )]
    }

    fn check_deletion(adjustment: &Object<Self>) -> Result<(), Problem> {
        let invoice = adjustment.status.billed_in.as_ref();
        invoice.map_or(Ok(()), |invoice| {
            Err(Problem::new(
                Code::Rejected,
                format!("it is part of {invoice}; reverse it with another Adjustment"),
            ))
        })
    }
}
