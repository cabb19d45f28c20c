//! Appends items to the catalog, whether entered locally or replicated from another unit.

use dujiang_bank_domain::BankCode;
use dujiang_bank_domain::rules::product::Product;
use dujiang_bank_domain::rules::product::fee::{Fee, FeeEvent};
use dujiang_bank_domain::rules::product::limit::Limits;
use dujiang_bank_domain::rules::product::line::{Audience, Launch, LineError, ProductLine};
use dujiang_bank_domain::rules::{Opening, PostedRates, Rate};
use dujiang_sdk::{Code, Failure, Message, Transaction};
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::expected::day_of_receipt;
use super::lock::LOCK_CATALOG;
use super::products::{posted_rates, product_line};
use super::tables::{self, history};
use crate::common::business_day::open_day;
use crate::common::chart::{booking_entity, principal_code, product_class};
use crate::common::errors::internal_error;

const LAST_VERSION: &str = "SELECT coalesce(max(version), 0) FROM product_versions WHERE code = $1";
const VERSION: &str = "SELECT product FROM product_versions WHERE code = $1 AND version = $2";
const ADD_VERSION: &str =
    "INSERT INTO product_versions (code, version, product) VALUES ($1, $2, $3)";
const LAUNCHES: &str = "SELECT count(*)::integer AS count FROM product_launches WHERE code = $1";
const ADD_LAUNCH: &str = "
    INSERT INTO product_launches (code, launch, version, first_day, audience)
    VALUES ($1, $2, $3, $4::date, $5)";
const HAS_CONDITIONS: &str =
    "INSERT INTO products_with_conditions VALUES ($1) ON CONFLICT DO NOTHING";

const ALL_VERSIONS: &str = "SELECT version, lag(version, 1, 0) OVER (ORDER BY version) AS previous, product FROM product_versions WHERE code = $1 ORDER BY version";
const ALL_LAUNCHES: &str = "
    SELECT launch, version, first_day, audience FROM product_launches WHERE code = $1 ORDER BY launch";
const HISTORY: &str =
    "SELECT first_day, rate FROM announced_rates WHERE name = $1 ORDER BY first_day";
/// Inserts values of the rate `$1`, and skips the values that already exist.
const ADD_RATES: &str = "
    INSERT INTO announced_rates (name, first_day, rate, received_on)
    SELECT $1, first_day, rate, $4::date FROM unnest($2::date[], $3::text[]) AS announced (first_day, rate)
    ON CONFLICT DO NOTHING";
/// The kind of the inter-unit message that replicates a [`CatalogItem`].
pub(crate) const CATALOG_MESSAGE: &str = "catalog";

/// A change to the catalog of products, rates and reference tables, in the form in which one unit sends it to the other
/// units.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "item", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum CatalogItem {
    /// A new version of a product, which another unit stores once it has the preceding version.
    Version {
        /// The code of the product to which the version belongs.
        code: String,
        /// The number of this version among the product's versions, from 1.
        version: i32,
        /// The number of the preceding version, or 0 for the first version.
        #[serde(default)]
        previous: i32,
        /// The terms, fees and limits that this version defines.
        product: Box<Product>,
    },
    /// A launch of a product, which puts a version on sale or ends the sale. Another unit stores launches in the order
    /// of their numbers.
    Launch {
        /// The code of the product that is launched.
        code: String,
        /// The number of this launch among the product's launches, from 1.
        launch: i32,
        /// The product version that is launched, for whom, and from which day. A launch without a version withdraws the
        /// product from sale.
        terms: Launch,
    },
    /// The full history of a rate. Rates have no sequence numbers, so every message carries all values, and messages
    /// may arrive in any order.
    Rate {
        /// The name by which products refer to the published rate.
        name: String,
        /// All values of the published rate, each with the day from which it applies, oldest first.
        history: Vec<(Date, Rate)>,
    },
    /// All versions of a reference table, such as the holiday calendar.
    Table {
        /// The name of the reference table: `loan-risk` or `holidays`.
        name: String,
        /// All versions of the reference table as JSON, each with the day from which it applies, oldest first.
        history: Vec<(Date, Value)>,
    },
}

/// The number of a product's last version (0 if the product has none), and the count of its launches.
pub(crate) struct Counts {
    pub(crate) last_version: i32,
    pub(crate) launches: i32,
}

/// Reads all versions and launches of a product, in order, as items to replicate to other units. The list is empty for
/// an unknown product.
pub(crate) async fn product_items(
    tx: &Transaction,
    code: &str,
) -> Result<Vec<CatalogItem>, Failure> {
    let mut items = Vec::new();
    for row in tx.query(ALL_VERSIONS, &[&code]).await? {
        let document: Value = row.try_get("product")?;
        let product = serde_json::from_value(document)
            .map_err(|error| Failure::internal(format!("malformed catalog product: {error}")))?;
        items.push(CatalogItem::Version {
            code: code.to_owned(),
            version: row.try_get("version")?,
            previous: row.try_get("previous")?,
            product,
        });
    }

    for row in tx.query(ALL_LAUNCHES, &[&code]).await? {
        let version: Option<i32> = row.try_get("version")?;
        let malformed = || Failure::internal("a launch of the catalog is malformed");
        let terms = Launch {
            version: version
                .map(u32::try_from)
                .transpose()
                .map_err(|_| malformed())?,
            from: row.try_get("first_day")?,
            audience: serde_json::from_value(row.try_get("audience")?).map_err(|_| malformed())?,
        };
        items.push(CatalogItem::Launch {
            code: code.to_owned(),
            launch: row.try_get("launch")?,
            terms,
        });
    }

    Ok(items)
}

/// Reads the full history of an interest rate as one item to replicate to other units. Fails if no rate of that name
/// was announced.
pub(crate) async fn rate_item(tx: &Transaction, name: &str) -> Result<CatalogItem, Failure> {
    let mut history = Vec::new();
    for row in tx.query(HISTORY, &[&name]).await? {
        let rate = row.try_get::<_, &str>("rate")?.parse();
        let rate = rate.map_err(|_| Failure::internal("an announced rate is malformed"))?;
        history.push((row.try_get("first_day")?, rate));
    }

    if history.is_empty() {
        return Err(Failure::rejected(
            BankCode::RateUnknown,
            "no rate of that name was announced",
        ));
    }

    Ok(CatalogItem::Rate {
        name: name.to_owned(),
        history,
    })
}

/// Locks the product catalog until the transaction ends, and returns the product's last version number and its number
/// of launches, from which the next numbers follow.
pub(crate) async fn lock_counts(tx: &Transaction, code: &str) -> Result<Counts, Failure> {
    tx.query(LOCK_CATALOG, &[]).await?;
    Ok(Counts {
        last_version: count(tx, LAST_VERSION, code).await?,
        launches: count(tx, LAUNCHES, code).await?,
    })
}

async fn count(tx: &Transaction, sql: &'static str, code: &str) -> Result<i32, Failure> {
    Ok(tx.query_one(sql, &[&code]).await?.try_get(0)?)
}

/// Stores a product version, launch, rate or reference table that another unit has sent. Repeating an item is harmless.
/// An item that arrives before an item that it depends on fails, and is delivered again later.
pub(crate) async fn apply_replicated(tx: &Transaction, item: &CatalogItem) -> Result<(), Failure> {
    match item {
        CatalogItem::Version {
            code,
            version,
            previous,
            product,
        } => {
            let existing = lock_counts(tx, code).await?.last_version;
            if *version <= existing {
                return require_same_version(tx, code, *version, product).await;
            }
            if *previous != existing {
                return Err(out_of_order());
            }
            add_version(tx, code, *version, product).await
        }
        CatalogItem::Launch {
            code,
            launch,
            terms,
        } => {
            let existing = lock_counts(tx, code).await?;
            if *launch <= existing.launches {
                return Ok(());
            }

            require_next(*launch, existing.launches)?;
            if terms
                .version
                .is_some_and(|version| i64::from(version) > i64::from(existing.last_version))
            {
                return Err(out_of_order());
            }

            let effective = Launch {
                from: terms.from.max(day_of_receipt(tx).await?),
                ..terms.clone()
            };
            let previous_day = effective
                .from
                .yesterday()
                .map_err(|error| internal_error(&error))?;

            match add_launch(tx, code, *launch, &effective, previous_day).await {
                // The message with the referenced rate is still in flight.
                Err(Failure::Rejected(problem)) if problem.code == BankCode::RateUnknown => {
                    Err(out_of_order())
                }
                added => added,
            }
        }
        CatalogItem::Rate { name, history } => {
            tx.query(LOCK_CATALOG, &[]).await?;
            add_rates(tx, name, history, day_of_receipt(tx).await?).await
        }
        CatalogItem::Table { name, history } => tables::apply_replicated(tx, name, history).await,
    }
}

fn require_next(number: i32, existing: i32) -> Result<(), Failure> {
    if number == existing + 1 {
        Ok(())
    } else {
        Err(out_of_order())
    }
}

fn out_of_order() -> Failure {
    Failure::not_executed(
        Code::UnitUnavailable,
        "a preceding catalog item has not arrived yet",
    )
}

async fn require_same_version(
    tx: &Transaction,
    code: &str,
    version: i32,
    product: &Product,
) -> Result<(), Failure> {
    let known: Value = tx
        .query_one(VERSION, &[&code, &version])
        .await?
        .try_get("product")?;
    if serde_json::from_value::<Product>(known).is_ok_and(|known| known == *product) {
        return Ok(());
    }

    let detail = format!("version {version} of {code} differs from this unit's copy");
    Err(Failure::rejected(BankCode::ProductInvalid, detail))
}

/// Validates a product version and stores it in this unit's catalog under the number `version`. Fails if the product is
/// invalid or incompatible with earlier versions, or if its code does not start with a general ledger class.
pub(crate) async fn add_version(
    tx: &Transaction,
    code: &str,
    version: i32,
    product: &Product,
) -> Result<(), Failure> {
    // General ledger codes do not depend on the branch.
    if principal_code(&booking_entity("any", "any")?, &product_class(code)).is_err() {
        let detail = format!(
            "product code {code} must start with a general ledger class, such as personal-current"
        );
        return Err(Failure::rejected(BankCode::ProductInvalid, detail));
    }

    let mut line = product_line(tx, code).await?;
    line.add(product.clone())
        .map_err(|error| invalid_product(&error))?;

    let document = serde_json::to_value(product).map_err(|error| internal_error(&error))?;
    tx.query(ADD_VERSION, &[&code, &version, &document])
        .await
        .map(drop)
}

/// Validates and adds a product launch. Every launch except the product's first must take effect after `today`.
pub(crate) async fn add_launch(
    tx: &Transaction,
    code: &str,
    number: i32,
    launch: &Launch,
    today: Date,
) -> Result<(), Failure> {
    let mut line = product_line(tx, code).await?;
    line.launch(launch.clone(), today)
        .map_err(|error| invalid_product(&error))?;
    if let Some(version) = launch.version {
        require_rates(&line, version, launch.from, &posted_rates(tx).await?)?;
        if has_conditions(
            line.version(version)
                .map_err(|error| invalid_product(&error))?,
        ) {
            tx.query(HAS_CONDITIONS, &[&code]).await?;
        }
    }

    let version = launch.version.map(i32::try_from).transpose();
    let version = version.map_err(|_| Failure::internal("too many versions"))?;
    let audience = audience_json(&launch.audience)?;
    tx.query(
        ADD_LAUNCH,
        &[&code, &number, &version, &launch.from, &audience],
    )
    .await
    .map(drop)
}

/// Checks, before a product version is launched, that every published rate that it refers to has a value on `from`.
/// Otherwise its accounts could not accrue interest.
fn require_rates(
    line: &ProductLine,
    version: u32,
    from: Date,
    rates: &PostedRates,
) -> Result<(), Failure> {
    let product = line
        .version(version)
        .map_err(|error| invalid_product(&error))?;
    let opening = Opening {
        on: from,
        months: None,
        carried_minor: 0,
    };
    let known = match product.kind.interest() {
        Some(interest) => interest.resolve_rates(rates, opening, from, from).map(drop),
        None => product
            .kind
            .sources()
            .into_iter()
            .try_for_each(|source| source.on(from, rates).map(drop)),
    };

    known.map_err(|error| {
        Failure::rejected(
            BankCode::RateUnknown,
            format!("announce the rates first: {error}"),
        )
    })
}

/// Adds a value to an interest rate's history. The value must take effect after the open day and after all earlier
/// values, so that interest already paid stays correct. Only a rate's first value may take effect on the open day.
pub(crate) async fn add_rate(
    tx: &Transaction,
    name: &str,
    from: Date,
    rate: Rate,
) -> Result<(), Failure> {
    tx.query(LOCK_CATALOG, &[]).await?;
    let open = open_day(tx).await?;
    let last = posted_rates(tx)
        .await?
        .named(name)
        .and_then(|rates| rates.iter().last().map(|since| since.from));
    let effective = match last {
        Some(last) => last.max(open).tomorrow().map_err(|_| {
            Failure::rejected(
                BankCode::RateUnknown,
                format!("no day follows the last rate's, {last}; use another name"),
            )
        })?,
        None => open,
    };

    if from < effective {
        let detail = format!("the new rate must take effect on {effective} or later");
        return Err(Failure::rejected(BankCode::RateUnknown, detail));
    }

    add_rates(tx, name, &[(from, rate)], open).await
}

/// Inserts the values of a rate's history that this unit lacks, with their date of receipt.
async fn add_rates(
    tx: &Transaction,
    name: &str,
    history: &[(Date, Rate)],
    received_on: Date,
) -> Result<(), Failure> {
    let (days, rates): (Vec<Date>, Vec<String>) = history
        .iter()
        .map(|(from, rate)| (*from, rate.to_string()))
        .unzip();
    tx.query(ADD_RATES, &[&name, &days, &rates, &received_on])
        .await
        .map(drop)
}

fn invalid_product(error: &LineError) -> Failure {
    let mut details = vec![error.to_string()];
    if let LineError::Invalid(faults) = error {
        details.extend(
            faults
                .iter()
                .map(|fault| format!("{}: {}, {}", fault.field, fault.message, fault.remedy)),
        );
    }

    Failure::rejected(BankCode::ProductInvalid, details.join("; "))
}

fn audience_json(audience: &Audience) -> Result<Value, Failure> {
    serde_json::to_value(audience).map_err(|error| internal_error(&error))
}

/// Applies a change of a product, a rate or a reference table that another unit has sent. A message that this release
/// cannot decode is retried, not rejected.
pub(crate) async fn receive(tx: &Transaction, message: &Message) -> Result<(), Failure> {
    // An unknown payload is retried, not rejected: an instance of a newer release may understand it.
    let item: CatalogItem = serde_json::from_value(message.payload.clone())
        .map_err(|error| Failure::not_executed(Code::UnitUnavailable, error.to_string()))?;
    apply_replicated(tx, &item).await
}

/// Reads the full history of a reference table, such as `holidays`, as one item to replicate to other units.
pub(crate) async fn table_item(tx: &Transaction, name: &str) -> Result<CatalogItem, Failure> {
    Ok(CatalogItem::Table {
        name: name.to_owned(),
        history: history(tx, name).await?,
    })
}

/// True if the product has limits or transaction fees.
pub(crate) fn has_conditions(product: &Product) -> bool {
    let is_transaction_fee = |fee: &Fee| {
        matches!(
            fee.event,
            FeeEvent::Deposit | FeeEvent::Withdrawal | FeeEvent::Transfer | FeeEvent::TransferOut
        )
    };
    product.limits != Limits::default() || product.fees.iter().any(is_transaction_fee)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn detects_transaction_fees() {
        for (event, wanted) in [
            ("deposit", true),
            ("withdrawal", true),
            ("transfer", true),
            ("transfer_out", true),
            ("statement", false),
        ] {
            let product = json!({"name": "Known", "currency": "CNY",
                "kind": {"type": "current", "interest": {
                    "rate": {"single": {"fixed": "0.5%"}}, "fixing": "each_day", "day_count": "ACT/360",
                    "settlement": {"quarterly": {"day": 20}}, "compounds": true}},
                "fees": [{"event": event, "amount": {"flat": {"minor": 100}}}]});
            let product: Product = serde_json::from_value(product).unwrap();
            assert_eq!(has_conditions(&product), wanted, "{event}");
        }
    }
}
