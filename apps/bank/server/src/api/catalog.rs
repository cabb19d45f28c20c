//! Catalog endpoints: product versions and launches, interest rates and reference tables.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_domain::BankCode;
use dujiang_bank_domain::rules::product::Product;
use dujiang_bank_domain::rules::product::line::ProductLine;
use dujiang_sdk::{
    Code, Failure, Rejection, Reply, StoredResponse, Transaction, TransactionBody, Write,
};
use dujiang_types::slot_of;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::access::Access;
use crate::catalog::changes::{CATALOG_MESSAGE, product_items, rate_item, table_item};
use crate::catalog::products::{posted_rates, product_line};
use crate::catalog::tables;
use crate::common::broadcast::PeerUnits;
use crate::common::input::EmptyBody;
use crate::operations::catalog::{
    CatalogAddition, LaunchRequest, RateRequest, TableRequest, product_not_found,
};
use crate::tasks::orders::OfficerOrder;
use crate::tasks::task::Task;

/// Maximum length of a product code or rate name.
const NAME_LEN_MAX: usize = 65;

/// Validates the product code, rate name or table name in the request path, and checks that the name's slot belongs to
/// this unit.
pub(crate) fn routed_name(access: &Access, name: &str) -> Result<(), Failure> {
    let plain =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    let is_valid = (1..=NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(plain);
    if !is_valid || !name.starts_with(|first: char| first.is_ascii_lowercase()) {
        let detail = format!(
            "a name must start with a letter and have 1 to {NAME_LEN_MAX} of a-z, 0-9, '-', '_' and '.'"
        );
        return Err(Failure::rejected(Code::RequestInvalid, detail));
    }

    access.require(slot_of(name.as_bytes()))
}

/// Adds a product version, which takes effect only when launched.
#[utoipa::path(
    post, path = "/v1/products/{code}/versions", tag = "products",
    request_body(content = serde_json::Value, description = "The product: see docs/bank/products.md"),
    params(
        ("code" = String, Path, description = "Product code: a general ledger class with an optional `.name` suffix"),
    ),
    responses(
        (status = 201, description = "Added", body = CatalogAddition),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn add_version(
    access: Access,
    Path(code): Path<String>,
    write: Write<Product>,
) -> Result<Reply, Rejection> {
    routed_name(&access, &code)?;
    let task = Task::ProductVersion {
        code,
        product: Box::new(write.body),
    };
    Ok(access.execute(&write.key, task).await?)
}

/// Launches a product version for an audience, or ends the sale.
#[utoipa::path(
    post, path = "/v1/products/{code}/launches", tag = "products", request_body = LaunchRequest,
    params(("code" = String, Path, description = "Code of the product")),
    responses(
        (status = 201, description = "Launched", body = LaunchRequest),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn launch(
    access: Access,
    Path(code): Path<String>,
    write: Write<LaunchRequest>,
) -> Result<Reply, Rejection> {
    routed_name(&access, &code)?;
    Ok(access
        .execute(
            &write.key,
            Task::ProductLaunch {
                code,
                launch: write.body,
            },
        )
        .await?)
}

/// The result of sending reference data to all other units again. The history of a rate or table counts as one item.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct Publication {
    /// The number of catalog items that were queued for each other unit.
    pub(crate) items: usize,
    /// The number of other units to which the items are sent.
    pub(crate) units: usize,
}

/// The product, interest rate or reference table that is to be sent to all other units again, for example after a unit
/// was added.
enum CatalogKey<'a> {
    Product(&'a str),
    Rate(&'a str),
    Table(&'a str),
}

struct Publish<'a> {
    key: CatalogKey<'a>,
    peers: PeerUnits,
}

impl TransactionBody for Publish<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let items = match self.key {
            CatalogKey::Product(code) => product_items(tx, code).await?,
            CatalogKey::Rate(name) => vec![rate_item(tx, name).await?],
            CatalogKey::Table(name) => vec![table_item(tx, name).await?],
        };
        for item in &items {
            self.peers.broadcast(tx, CATALOG_MESSAGE, item).await?;
        }

        let published = Publication {
            items: items.len(),
            units: self.peers.count(),
        };
        StoredResponse::json(StatusCode::ACCEPTED, &published)
    }
}

/// Rebroadcasts a product to the other units.
#[utoipa::path(
    post, path = "/v1/products/{code}/publication", tag = "products", request_body = EmptyBody,
    params(("code" = String, Path, description = "Code of the product")),
    responses((status = 202, description = "Broadcast queued", body = Publication)),
)]
pub(super) async fn publish_product(
    access: Access,
    Path(code): Path<String>,
    write: Write<EmptyBody>,
) -> Result<Reply, Rejection> {
    routed_name(&access, &code)?;
    let work = Publish {
        key: CatalogKey::Product(&code),
        peers: PeerUnits::of(access.whole_unit()?),
    };
    Ok(access.whole_unit()?.once(&write.key, &work).await?)
}

/// Sends the full history of a published interest rate to the other units again.
#[utoipa::path(
    post, path = "/v1/rates/{name}/publication", tag = "products", request_body = EmptyBody,
    params(("name" = String, Path, description = "Name of the rate")),
    responses((status = 202, description = "Broadcast queued", body = Publication)),
)]
pub(super) async fn publish_rate(
    access: Access,
    Path(name): Path<String>,
    write: Write<EmptyBody>,
) -> Result<Reply, Rejection> {
    routed_name(&access, &name)?;
    let work = Publish {
        key: CatalogKey::Rate(&name),
        peers: PeerUnits::of(access.whole_unit()?),
    };
    Ok(access.whole_unit()?.once(&write.key, &work).await?)
}

struct GetProduct<'a>(&'a str);

impl TransactionBody for GetProduct<'_> {
    type Output = ProductLine;
    async fn run(&self, tx: &Transaction) -> Result<ProductLine, Failure> {
        let line = product_line(tx, self.0).await?;
        if line.versions().is_empty() {
            Err(product_not_found(self.0))
        } else {
            Ok(line)
        }
    }
}

/// Returns all versions of a product, and the launches that say from when, and for whom, each version is on offer.
#[utoipa::path(
    get, path = "/v1/products/{code}", tag = "products",
    params(("code" = String, Path, description = "Code of the product")),
    responses((status = 200, description = "The product", body = serde_json::Value)),
)]
pub(super) async fn get_product(
    access: Access,
    Path(code): Path<String>,
) -> Result<Json<ProductLine>, Rejection> {
    routed_name(&access, &code)?;
    Ok(Json(access.read(&GetProduct(&code)).await?))
}

/// Announces a new value of an interest rate.
#[utoipa::path(
    post, path = "/v1/rates/{name}", tag = "products", request_body = RateRequest,
    operation_id = "announce_rate",
    params(("name" = String, Path, description = "Name of the rate")),
    responses(
        (status = 201, description = "Announced", body = RateRequest),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn announce(
    access: Access,
    Path(name): Path<String>,
    write: Write<RateRequest>,
) -> Result<Reply, Rejection> {
    routed_name(&access, &name)?;
    Ok(access
        .execute(
            &write.key,
            Task::Rate {
                name,
                rate: write.body,
            },
        )
        .await?)
}

struct ReadRates<'a>(&'a str);

impl TransactionBody for ReadRates<'_> {
    type Output = Vec<RateRequest>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<RateRequest>, Failure> {
        let rates = posted_rates(tx).await?;
        let named = rates.named(self.0);
        let named = named.ok_or_else(|| {
            Failure::rejected(BankCode::RateUnknown, "no rate of that name was announced")
        })?;
        Ok(named
            .iter()
            .map(|since| RateRequest {
                from: since.from,
                rate: since.value,
            })
            .collect())
    }
}

/// Returns a rate's history by effective date.
#[utoipa::path(
    get, path = "/v1/rates/{name}", tag = "products",
    params(("name" = String, Path, description = "Name of the rate")),
    responses((status = 200, description = "The rate", body = Vec<RateRequest>)),
)]
pub(super) async fn get_rate(
    access: Access,
    Path(name): Path<String>,
) -> Result<Json<Vec<RateRequest>>, Rejection> {
    routed_name(&access, &name)?;
    Ok(Json(access.read(&ReadRates(&name)).await?))
}

/// Announces a reference table: `loan-risk` (loan classification and provision rates) or `holidays`.
#[utoipa::path(
    post, path = "/v1/rates/{name}/table", tag = "products", request_body = TableRequest,
    params(("name" = String, Path, description = "`loan-risk` or `holidays`")),
    responses(
        (status = 201, description = "Announced", body = TableRequest),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn announce_table(
    access: Access,
    Path(name): Path<String>,
    write: Write<TableRequest>,
) -> Result<Reply, Rejection> {
    routed_name(&access, &name)?;
    tables::check(&name, &write.body.table)?;
    Ok(access
        .execute(
            &write.key,
            Task::Table {
                name,
                table: write.body,
            },
        )
        .await?)
}

struct ReadTable<'a>(&'a str);

impl TransactionBody for ReadTable<'_> {
    type Output = Vec<TableRequest>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<TableRequest>, Failure> {
        let history = tables::history(tx, self.0).await?;
        Ok(history
            .into_iter()
            .map(|(from, table)| TableRequest { from, table })
            .collect())
    }
}

/// Returns all values of a reference table, such as the holiday calendar, each with the day from which it applies.
#[utoipa::path(
    get, path = "/v1/rates/{name}/table", tag = "products",
    params(("name" = String, Path, description = "`loan-risk` or `holidays`")),
    responses((status = 200, description = "The table", body = Vec<TableRequest>)),
)]
pub(super) async fn get_table(
    access: Access,
    Path(name): Path<String>,
) -> Result<Json<Vec<TableRequest>>, Rejection> {
    routed_name(&access, &name)?;
    Ok(Json(access.read(&ReadTable(&name)).await?))
}

/// Rebroadcasts a reference table's history to the other units.
#[utoipa::path(
    post, path = "/v1/rates/{name}/table/publication", tag = "products", request_body = EmptyBody,
    params(("name" = String, Path, description = "`loan-risk` or `holidays`")),
    responses((status = 202, description = "Broadcast queued", body = Publication)),
)]
pub(super) async fn publish_table(
    access: Access,
    Path(name): Path<String>,
    write: Write<EmptyBody>,
) -> Result<Reply, Rejection> {
    routed_name(&access, &name)?;
    let work = Publish {
        key: CatalogKey::Table(&name),
        peers: PeerUnits::of(access.whole_unit()?),
    };
    Ok(access.whole_unit()?.once(&write.key, &work).await?)
}
