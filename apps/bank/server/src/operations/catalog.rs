//! Adds product versions, launches, rates and reference tables, and broadcasts them to the other units.

use dujiang_bank_domain::BankCode;
use dujiang_bank_domain::rules::Rate;
use dujiang_bank_domain::rules::product::Product;
use dujiang_bank_domain::rules::product::line::{Audience, Launch};
use dujiang_sdk::{Failure, StoredResponse, Transaction, TransactionBody, UnitContext};
use http::StatusCode;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::catalog::changes::{
    CATALOG_MESSAGE, CatalogItem, add_launch, add_rate, add_version, lock_counts, rate_item,
    table_item,
};
use crate::catalog::expected::ExpectedChange;
use crate::catalog::products::product_line;
use crate::catalog::tables;
use crate::common::broadcast::PeerUnits;
use crate::common::business_day::open_day;

/// Selects the version number that follows `$1`. The number skips ahead only after a restore that has lost commits,
/// because any other restore keeps all versions that a database still has.
const NEXT_VERSION: &str = "SELECT CASE WHEN EXISTS (SELECT FROM restores WHERE NOT is_complete) THEN next_number($1::integer) ELSE $1::integer + 1 END";

/// The response to adding a product version.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct CatalogAddition {
    /// The number of the new version. A product's versions ascend from 1, and skip ahead after a restore that has lost
    /// commits.
    number: i32,
}

pub(crate) struct AddVersion<'a> {
    pub(crate) code: &'a str,
    pub(crate) product: &'a Product,
    pub(crate) peers: PeerUnits,
}

impl TransactionBody for AddVersion<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        // Not a part of `add_version`, because units must still copy the versions that release 0.1 accepted.
        if self.product.kind.has_negative_rate() {
            return Err(negative_rate());
        }

        let previous = lock_counts(tx, self.code).await?.last_version;
        let version: i32 = tx.query_one(NEXT_VERSION, &[&previous]).await?.try_get(0)?;
        add_version(tx, self.code, version, self.product).await?;

        let product = Box::new(self.product.clone());
        let item = CatalogItem::Version {
            code: self.code.to_owned(),
            version,
            previous,
            product,
        };
        self.peers.broadcast(tx, CATALOG_MESSAGE, &item).await?;

        StoredResponse::json(StatusCode::CREATED, &CatalogAddition { number: version })
    }
}

/// Request to launch a product version or end its sale.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LaunchRequest {
    /// Version to launch. Omit it to end the sale; existing accounts are unaffected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<u32>,
    /// Effective date, after the open business day. A product's first launch may take effect on the open day.
    #[schema(value_type = String, format = Date)]
    pub(crate) from: Date,
    /// Eligible members and cohorts. An omitted criterion matches everything.
    #[serde(default)]
    #[schema(value_type = Object)]
    audience: Audience,
}

pub(crate) struct AddLaunch<'a> {
    pub(crate) code: &'a str,
    pub(crate) request: &'a LaunchRequest,
    pub(crate) context: &'a UnitContext,
}

impl TransactionBody for AddLaunch<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let counts = lock_counts(tx, self.code).await?;
        if counts.last_version == 0 {
            return Err(product_not_found(self.code));
        }

        let LaunchRequest {
            version,
            from,
            audience,
        } = self.request;
        let terms = Launch {
            version: *version,
            from: *from,
            audience: audience.clone(),
        };

        // Not a part of `add_launch`, because units must still copy the launches that release 0.1 accepted.
        if let Some(version) = *version {
            let line = product_line(tx, self.code).await?;
            line.sellable(version)
                .map_err(|error| Failure::rejected(BankCode::ProductInvalid, error.to_string()))?;
        }

        let launch = counts.launches + 1;
        add_launch(tx, self.code, launch, &terms, open_day(tx).await?).await?;
        if launch > 1 {
            ExpectedChange::launch(self.code, launch, *from)
                .announce(self.context)
                .await?;
        }

        let item = CatalogItem::Launch {
            code: self.code.to_owned(),
            launch,
            terms,
        };
        PeerUnits::of(self.context)
            .broadcast(tx, CATALOG_MESSAGE, &item)
            .await?;
        StoredResponse::json(StatusCode::CREATED, self.request)
    }
}

fn negative_rate() -> Failure {
    Failure::rejected(
        BankCode::ProductInvalid,
        "a rate must not be negative; use 0% or more",
    )
}

pub(crate) fn product_not_found(code: &str) -> Failure {
    Failure::rejected(
        BankCode::ProductNotFound,
        format!("product {code} was not found"),
    )
}

/// A request to set a new value of an interest rate, with the date from which the value applies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RateRequest {
    /// Effective date, after the open business day and the previous value's date. The first value may take
    /// effect on the open day.
    #[schema(value_type = String, format = Date)]
    pub(crate) from: Date,
    /// The annual rate as a percentage, such as `0.35%`. It must not be negative.
    #[schema(value_type = String, example = "0.35%")]
    pub(crate) rate: Rate,
}

pub(crate) struct AnnounceRate<'a> {
    pub(crate) name: &'a str,
    pub(crate) request: &'a RateRequest,
    pub(crate) context: &'a UnitContext,
}

impl TransactionBody for AnnounceRate<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let RateRequest { from, rate } = *self.request;
        if rate < Rate::ZERO {
            return Err(negative_rate());
        }

        add_rate(tx, self.name, from, rate).await?;
        let item = rate_item(tx, self.name).await?;
        if matches!(&item, CatalogItem::Rate { history, .. } if history.len() > 1) {
            ExpectedChange::rate(self.name, from)
                .announce(self.context)
                .await?;
        }

        PeerUnits::of(self.context)
            .broadcast(tx, CATALOG_MESSAGE, &item)
            .await?;
        StoredResponse::json(StatusCode::CREATED, self.request)
    }
}

/// A request to add a version of a reference table, with the date from which the version applies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TableRequest {
    /// Effective date, after the open business day and the previous version's date.
    #[schema(value_type = String, format = Date)]
    pub(crate) from: Date,
    /// The complete table; see docs/bank/products.md.
    #[schema(value_type = Object)]
    pub(crate) table: Value,
}

pub(crate) struct AnnounceTable<'a> {
    pub(crate) name: &'a str,
    pub(crate) request: &'a TableRequest,
    pub(crate) context: &'a UnitContext,
}

impl TransactionBody for AnnounceTable<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        tables::add(tx, self.name, self.request.from, &self.request.table).await?;
        ExpectedChange::table(self.name, self.request.from)
            .announce(self.context)
            .await?;
        PeerUnits::of(self.context)
            .broadcast(tx, CATALOG_MESSAGE, &table_item(tx, self.name).await?)
            .await?;
        StoredResponse::json(StatusCode::CREATED, self.request)
    }
}
