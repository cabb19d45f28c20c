//! The catalog as the API shows it.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_rules::Rate;
use dujiang_bank_rules::product::Product;
use dujiang_bank_rules::product::line::{Audience, Launch, ProductLine};
use dujiang_routing::slot_of;
use dujiang_sdk::{Code, Failure, Outcome, Problem, Rejection, Reply, Transaction, Work, Write};
use http::StatusCode;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::item::{self, Item};
use super::{KIND, line, open_day, rates, table};
use crate::access::Access;
use crate::input::Nothing;
use crate::officers::{OfficerOrder, Task};
use crate::other_units::OtherUnits;

/// Longest code of a product and name of a rate.
const NAME_LEN_MAX: usize = 65;

/// A name of the path: well formed, and of the unit the request was routed to.
pub(crate) fn own(access: &Access, name: &str) -> Result<(), Failure> {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    let fits = (1..=NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(plain);
    if !fits || !name.starts_with(|first: char| first.is_ascii_lowercase()) {
        let detail =
            format!("a name has 1 to {NAME_LEN_MAX} of a-z, 0-9, '-', '_' and '.', and begins with a letter");
        return Err(Failure::refused(Code::RequestInvalid, detail));
    }
    access.require(slot_of(name.as_bytes()))
}

/// What was added.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Added {
    /// Its number among the product's versions, or launches.
    number: i32,
}

pub(crate) struct AddVersion<'a> {
    pub(crate) code: &'a str,
    pub(crate) product: &'a Product,
    pub(crate) others: OtherUnits,
}

impl Work for AddVersion<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let version = item::counts(tx, self.code).await?.versions + 1;
        item::add_version(tx, self.code, version, self.product).await?;
        let product = Box::new(self.product.clone());
        let item = Item::Version { code: self.code.to_owned(), version, product };
        self.others.tell(tx, KIND, &item).await?;
        Outcome::json(StatusCode::CREATED, &Added { number: version })
    }
}

/// Adds a version of a product, which is in force for nobody until it is launched.
#[utoipa::path(
    post, path = "/v1/products/{code}/versions", tag = "products",
    request_body(content = serde_json::Value, description = "The product: see docs/banking/products.md"),
    params(
        ("code" = String, Path, description = "Code: a class of the general ledger, or one with a dot and a name"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Added", body = Added),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn add_version(
    access: Access,
    Path(code): Path<String>,
    write: Write<Product>,
) -> Result<Reply, Rejection> {
    own(&access, &code)?;
    let task = Task::ProductVersion { code, product: Box::new(write.body) };
    Ok(access.order(&write.key, task).await?)
}

/// A launch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LaunchRequest {
    /// The version; absent to end the sale. What was sold lives on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<u32>,
    /// The first day: after the open business day; a product's very first launch may begin on it.
    #[schema(value_type = String, format = Date)]
    from: Date,
    /// For whom: members and cohorts. What is not said is not restricted.
    #[serde(default)]
    #[schema(value_type = Object)]
    audience: Audience,
}

pub(crate) struct AddLaunch<'a> {
    pub(crate) code: &'a str,
    pub(crate) request: &'a LaunchRequest,
    pub(crate) others: OtherUnits,
}

impl Work for AddLaunch<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let counts = item::counts(tx, self.code).await?;
        if counts.versions == 0 {
            return Err(not_found(self.code));
        }
        let LaunchRequest { version, from, audience } = self.request;
        let what = Launch { version: *version, from: *from, audience: audience.clone() };
        let launch = counts.launches + 1;
        item::add_launch(tx, self.code, launch, &what, open_day(tx).await?).await?;
        let item = Item::Launch { code: self.code.to_owned(), launch, what };
        self.others.tell(tx, KIND, &item).await?;
        Outcome::json(StatusCode::CREATED, &Added { number: launch })
    }
}

fn not_found(code: &str) -> Failure {
    Failure::refused(Code::ProductNotFound, format!("there is no product {code}"))
}

/// Launches a version for members and cohorts, from a day on; or ends the sale.
#[utoipa::path(
    post, path = "/v1/products/{code}/launches", tag = "products", request_body = LaunchRequest,
    params(
        ("code" = String, Path, description = "Code of the product"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Launched", body = Added),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn launch(
    access: Access,
    Path(code): Path<String>,
    write: Write<LaunchRequest>,
) -> Result<Reply, Rejection> {
    own(&access, &code)?;
    Ok(access.order(&write.key, Task::ProductLaunch { code, launch: write.body }).await?)
}

/// How much was sent: of a rate or a table all in one.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Published {
    /// Items, to each of the other units.
    pub(crate) items: usize,
    /// Other units.
    pub(crate) units: usize,
}

/// What is told once more.
enum Which<'a> {
    Product(&'a str),
    Rate(&'a str),
    Table(&'a str),
}

struct Publish<'a> {
    which: Which<'a>,
    others: OtherUnits,
}

impl Work for Publish<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let items = match self.which {
            Which::Product(code) => item::all_of_line(tx, code).await?,
            Which::Rate(name) => vec![item::all_of_rate(tx, name).await?],
            Which::Table(name) => vec![table::all_of_table(tx, name).await?],
        };
        for item in &items {
            self.others.tell(tx, KIND, item).await?;
        }
        let published = Published { items: items.len(), units: self.others.count() };
        Outcome::json(StatusCode::ACCEPTED, &published)
    }
}

/// Sends all of a product to the other units once more: to one that was added later, or was not known here.
#[utoipa::path(
    post, path = "/v1/products/{code}/publication", tag = "products", request_body = Nothing,
    params(
        ("code" = String, Path, description = "Code of the product"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 202, description = "On its way", body = Published),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn publish_product(
    access: Access,
    Path(code): Path<String>,
    write: Write<Nothing>,
) -> Result<Reply, Rejection> {
    own(&access, &code)?;
    let work = Publish { which: Which::Product(&code), others: OtherUnits::of(access.whole_unit()?) };
    Ok(access.whole_unit()?.once(&write.key, &work).await?)
}

/// Sends all of a rate to the other units once more.
#[utoipa::path(
    post, path = "/v1/rates/{name}/publication", tag = "products", request_body = Nothing,
    params(
        ("name" = String, Path, description = "Name of the rate"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 202, description = "On its way", body = Published),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn publish_rate(
    access: Access,
    Path(name): Path<String>,
    write: Write<Nothing>,
) -> Result<Reply, Rejection> {
    own(&access, &name)?;
    let work = Publish { which: Which::Rate(&name), others: OtherUnits::of(access.whole_unit()?) };
    Ok(access.whole_unit()?.once(&write.key, &work).await?)
}

struct ReadLine<'a>(&'a str);

impl Work for ReadLine<'_> {
    type Output = ProductLine;
    async fn run(&self, tx: &Transaction) -> Result<ProductLine, Failure> {
        let line = line(tx, self.0).await?;
        if line.version(1).is_err() { Err(not_found(self.0)) } else { Ok(line) }
    }
}

/// A product through time: all versions and launches.
#[utoipa::path(
    get, path = "/v1/products/{code}", tag = "products",
    params(("code" = String, Path, description = "Code of the product")),
    responses(
        (status = 200, description = "The product", body = serde_json::Value),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_product(
    access: Access,
    Path(code): Path<String>,
) -> Result<Json<ProductLine>, Rejection> {
    own(&access, &code)?;
    Ok(Json(access.read(&ReadLine(&code)).await?))
}

/// A rate that is announced.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RateRequest {
    /// The first day: after the open business day, and after that of the last rate of the name; the very first one may begin on it.
    #[schema(value_type = String, format = Date)]
    from: Date,
    /// A yearly rate.
    #[schema(value_type = String, example = "0.35%")]
    rate: Rate,
}

pub(crate) struct Announce<'a> {
    pub(crate) name: &'a str,
    pub(crate) request: &'a RateRequest,
    pub(crate) others: OtherUnits,
}

impl Work for Announce<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let RateRequest { from, rate } = *self.request;
        item::add_rate(tx, self.name, from, rate).await?;
        self.others.tell(tx, KIND, &item::all_of_rate(tx, self.name).await?).await?;
        Outcome::json(StatusCode::CREATED, self.request)
    }
}

/// Announces a rate from a day on.
#[utoipa::path(
    post, path = "/v1/rates/{name}", tag = "products", request_body = RateRequest,
    operation_id = "announce_rate",
    params(
        ("name" = String, Path, description = "Name of the rate"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Announced", body = RateRequest),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn announce(
    access: Access,
    Path(name): Path<String>,
    write: Write<RateRequest>,
) -> Result<Reply, Rejection> {
    own(&access, &name)?;
    Ok(access.order(&write.key, Task::Rate { name, rate: write.body }).await?)
}

struct ReadRates<'a>(&'a str);

impl Work for ReadRates<'_> {
    type Output = Vec<RateRequest>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<RateRequest>, Failure> {
        let rates = rates(tx).await?;
        let named = rates.named(self.0);
        let named =
            named.ok_or_else(|| Failure::refused(Code::RateUnknown, "no rate of that name was announced"))?;
        Ok(named.iter().map(|since| RateRequest { from: since.from, rate: since.value }).collect())
    }
}

/// A rate by the day each of its values begins.
#[utoipa::path(
    get, path = "/v1/rates/{name}", tag = "products",
    params(("name" = String, Path, description = "Name of the rate")),
    responses(
        (status = 200, description = "The rate", body = Vec<RateRequest>),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_rate(
    access: Access,
    Path(name): Path<String>,
) -> Result<Json<Vec<RateRequest>>, Rejection> {
    own(&access, &name)?;
    Ok(Json(access.read(&ReadRates(&name)).await?))
}

/// A table that is announced.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TableRequest {
    /// The first day: after the open business day, and after that of the last table of the name.
    #[schema(value_type = String, format = Date)]
    from: Date,
    /// All of it: see docs/banking/products.md.
    #[schema(value_type = Object)]
    table: Value,
}

pub(crate) struct AnnounceTable<'a> {
    pub(crate) name: &'a str,
    pub(crate) request: &'a TableRequest,
    pub(crate) others: OtherUnits,
}

impl Work for AnnounceTable<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        table::add(tx, self.name, self.request.from, &self.request.table).await?;
        self.others.tell(tx, KIND, &table::all_of_table(tx, self.name).await?).await?;
        Outcome::json(StatusCode::CREATED, self.request)
    }
}

/// Announces a table from a day on: `loan-risk`, how loans are classed and what is set aside for them, or `holidays`.
#[utoipa::path(
    post, path = "/v1/rates/{name}/table", tag = "products", request_body = TableRequest,
    params(
        ("name" = String, Path, description = "`loan-risk` or `holidays`"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Announced", body = TableRequest),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn announce_table(
    access: Access,
    Path(name): Path<String>,
    write: Write<TableRequest>,
) -> Result<Reply, Rejection> {
    own(&access, &name)?;
    table::check(&name, &write.body.table)?;
    Ok(access.order(&write.key, Task::Table { name, table: write.body }).await?)
}

struct ReadTable<'a>(&'a str);

impl Work for ReadTable<'_> {
    type Output = Vec<TableRequest>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<TableRequest>, Failure> {
        let history = table::history(tx, self.0).await?;
        Ok(history.into_iter().map(|(from, table)| TableRequest { from, table }).collect())
    }
}

/// A table by the day each of its versions begins.
#[utoipa::path(
    get, path = "/v1/rates/{name}/table", tag = "products",
    params(("name" = String, Path, description = "`loan-risk` or `holidays`")),
    responses(
        (status = 200, description = "The table", body = Vec<TableRequest>),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_table(
    access: Access,
    Path(name): Path<String>,
) -> Result<Json<Vec<TableRequest>>, Rejection> {
    own(&access, &name)?;
    Ok(Json(access.read(&ReadTable(&name)).await?))
}

/// Sends all of a table to the other units once more.
#[utoipa::path(
    post, path = "/v1/rates/{name}/table/publication", tag = "products", request_body = Nothing,
    params(
        ("name" = String, Path, description = "`loan-risk` or `holidays`"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 202, description = "On its way", body = Published),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn publish_table(
    access: Access,
    Path(name): Path<String>,
    write: Write<Nothing>,
) -> Result<Reply, Rejection> {
    own(&access, &name)?;
    let work = Publish { which: Which::Table(&name), others: OtherUnits::of(access.whole_unit()?) };
    Ok(access.whole_unit()?.once(&write.key, &work).await?)
}
