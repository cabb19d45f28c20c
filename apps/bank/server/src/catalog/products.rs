//! Reads the catalog: products with their versions and launches, interest rates and reference tables.

use std::collections::BTreeMap;

use dujiang_bank_domain::rules::product::fee::FeeEvent;
use dujiang_bank_domain::rules::product::line::ProductLine;
use dujiang_bank_domain::rules::product::{Product, ProductKind};
use dujiang_bank_domain::rules::{InterestTerms, PostedRates};
use dujiang_bank_domain::{BankCode, Currency};
use dujiang_sdk::{BoundStatement, Failure, Transaction, TransactionBody};
use jiff::civil::Date;
use serde_json::{Value, json};
use tokio_postgres::Row;

use super::tables::Tables;
use crate::common::business_day::open_day;
use crate::common::errors::internal_error;

const VERSIONS: &str = "SELECT code, version, product FROM product_versions ORDER BY code, version";
const LAUNCHES: &str = "
    SELECT code, version, first_day, audience FROM product_launches ORDER BY code, launch";
/// Selects the values of all interest rates, each with the day from which it applies in this unit.
///
/// A value applies from its effective date until the next value. A value that the unit received late applies from the
/// day after receipt, so that no day has two rates. Only the values that were received first for a rate need not wait
/// for that next day. A value that is superseded before it would apply is left out.
///
/// Every row repeats the unit's `rate_floor_from`. The built-in rates guarantee a row.
const RATES: &str = "
    SELECT name, since, rate, (SELECT rate_floor_from FROM business_day) FROM (
        SELECT name, since, rate, min(since) OVER (PARTITION BY name ORDER BY first_day
            ROWS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING) AS superseded_on
        FROM (SELECT *, greatest(first_day, received_on + (received_on > min(received_on) OVER (PARTITION BY name))::integer) AS since
            FROM announced_rates) AS known
    ) AS announced
    WHERE superseded_on IS NULL OR since < superseded_on ORDER BY name, since";
const LINE_VERSIONS: &str = "SELECT code, version, product FROM product_versions WHERE code = ANY($1) ORDER BY code, version";
const LINE_LAUNCHES: &str = "
    SELECT code, version, first_day, audience FROM product_launches
    WHERE code = ANY($1) ORDER BY code, launch";

/// An in-memory copy of the unit's catalog: its products, published interest rates and reference tables.
pub(crate) struct Catalog {
    lines: BTreeMap<String, ProductLine>,
    pub(crate) rates: PostedRates,
    pub(crate) tables: Tables,
}

impl Catalog {
    /// Reads the catalog from the unit's database, including all product versions, their launches and the published
    /// rates.
    pub(crate) async fn read(tx: &Transaction) -> Result<Self, Failure> {
        let lines = lines_from_rows(
            &tx.query(VERSIONS, &[]).await?,
            &tx.query(LAUNCHES, &[]).await?,
        )?;
        Ok(Self {
            lines,
            rates: posted_rates(tx).await?,
            tables: Tables::read(tx).await?,
        })
    }

    /// Codes of the products with a fee for `event` in any version.
    pub(crate) fn with_fee(&self, event: FeeEvent) -> Vec<&str> {
        let has = |line: &&ProductLine| {
            let mut fees = line.versions().iter().flat_map(|version| &version.fees);
            fees.any(|fee| fee.event == event)
        };
        self.lines
            .values()
            .filter(has)
            .map(ProductLine::code)
            .collect()
    }

    /// Returns all versions and launches of the product with this code. Fails with an internal error if the catalog has
    /// no such product.
    pub(crate) fn line(&self, code: &str) -> Result<&ProductLine, Failure> {
        self.lines
            .get(code)
            .ok_or_else(|| Failure::internal(format!("product {code} is not in the catalog")))
    }
}

/// A transaction body that reads the unit's whole catalog: products, published rates and reference tables.
pub(crate) struct ReadCatalog;

impl TransactionBody for ReadCatalog {
    type Output = Catalog;
    async fn run(&self, tx: &Transaction) -> Result<Catalog, Failure> {
        Catalog::read(tx).await
    }
}

/// Reads all versions and launches of a product. For an unknown code, the result has no versions.
pub(crate) async fn product_line(tx: &Transaction, code: &str) -> Result<ProductLine, Failure> {
    Ok(product_lines(tx, &[code])
        .await?
        .remove(code)
        .unwrap_or_else(|| ProductLine::new(code)))
}

/// Reads all versions and launches of several products, by product code. Unknown codes are left out.
pub(crate) async fn product_lines(
    tx: &Transaction,
    codes: &[&str],
) -> Result<BTreeMap<String, ProductLine>, Failure> {
    let calls = [
        BoundStatement::new(LINE_VERSIONS, &[&codes]),
        BoundStatement::new(LINE_LAUNCHES, &[&codes]),
    ];
    let [versions, launches] = tx.batch(&calls).await?;
    lines_from_rows(&versions, &launches)
}

fn lines_from_rows(
    versions: &[Row],
    launches: &[Row],
) -> Result<BTreeMap<String, ProductLine>, Failure> {
    let mut documents: BTreeMap<String, (Vec<Value>, Vec<Value>)> = BTreeMap::new();
    let mut numbers: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for row in versions {
        numbers
            .entry(row.try_get("code")?)
            .or_default()
            .push(row.try_get("version")?);
        documents
            .entry(row.try_get("code")?)
            .or_default()
            .0
            .push(row.try_get("product")?);
    }

    for row in launches {
        let launch = json!({
            "version": row.try_get::<_, Option<i32>>("version")?,
            "from": row.try_get::<_, Date>("first_day")?,
            "audience": row.try_get::<_, Value>("audience")?,
        });
        documents
            .entry(row.try_get("code")?)
            .or_default()
            .1
            .push(launch);
    }

    let line = |(code, (versions, launches)): (String, _)| {
        let document = json!({"code": code, "numbers": numbers.get(&code), "versions": Value::Array(versions), "launches": Value::Array(launches)});
        let line = serde_json::from_value(document);
        Ok((
            code,
            line.map_err(|error| Failure::internal(format!("malformed catalog product: {error}")))?,
        ))
    };

    documents.into_iter().map(line).collect()
}

/// Reads all announced interest rates, each value with the day from which it applies in this unit.
pub(crate) async fn posted_rates(tx: &Transaction) -> Result<PostedRates, Failure> {
    let mut rates = PostedRates::default();
    for row in tx.query(RATES, &[]).await? {
        let malformed = || Failure::internal("an announced rate is malformed");
        rates.floor_from = row.try_get("rate_floor_from")?;
        let from: Date = row.try_get("since")?;
        let rate = row
            .try_get::<_, &str>("rate")?
            .parse()
            .map_err(|_| malformed())?;
        rates
            .publish(row.try_get("name")?, from, rate)
            .map_err(|_| malformed())?;
    }

    Ok(rates)
}

/// Returns the code of a class's built-in product in a currency, such as `personal-current.usd`. For CNY, the code is
/// the class name alone.
pub(crate) fn default_product(class: &str, currency: Currency) -> String {
    let code = currency.code();
    if currency == Currency::CNY {
        class.to_owned()
    } else {
        format!("{class}.{}", code.to_ascii_lowercase())
    }
}

/// The terms on offer for a new current account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Offer {
    /// The number of the product version under which the account would be opened today.
    pub(crate) version: i32,
    /// Whether interest is added to the account itself. If not, the account needs another account to which its interest
    /// is paid.
    pub(crate) compounds: bool,
    /// The fee for opening the account, in minor units; 0 if the product has none.
    pub(crate) fee_minor: i64,
    /// The open business day, on which the account would be opened.
    pub(crate) today: Date,
}

/// Returns the product version and terms under which a customer of this credit union and customer group can open a
/// current account today. Fails if the product is not on sale, has another currency or a negative rate, or is not a
/// current account.
pub(crate) async fn offer(
    tx: &Transaction,
    code: &str,
    member: &str,
    cohort: &str,
    currency: Currency,
) -> Result<Offer, Failure> {
    let today = open_day(tx).await?;
    let line = product_line(tx, code).await?;
    let (version, product) = line.on_offer(member, cohort, today).map_err(|error| {
        Failure::rejected(BankCode::ProductNotOffered, format!("{code}: {error}"))
    })?;
    if product.currency != currency {
        let detail = format!(
            "{code} is denominated in {}, not {currency}",
            product.currency
        );
        return Err(Failure::rejected(BankCode::CurrencyMismatch, detail));
    }

    let Some(interest) = current_account_terms(product) else {
        let detail =
            format!("{code} is not a current account product; open it from a current account");
        return Err(Failure::rejected(BankCode::ProductNotOffered, detail));
    };

    refuse_negative_rate(product, today, &posted_rates(tx).await?)?;

    let version = i32::try_from(version).map_err(|_| Failure::internal("too many versions"))?;
    let fee_minor = FeeEvent::Opening.scheduled_fee(&product.fees);
    let fee_minor = fee_minor.map_err(|error| internal_error(&error))?;
    Ok(Offer {
        version,
        compounds: interest.compounds,
        fee_minor,
        today,
    })
}

/// Fails if a new account would begin with a negative posted rate that version 0.1 stored. Such a rate is in force only
/// until the end of the day of the upgrade.
pub(crate) fn refuse_negative_rate(
    product: &Product,
    day: Date,
    rates: &PostedRates,
) -> Result<(), Failure> {
    if product.kind.has_negative_rate_on(day, rates) {
        let detail = "the product's posted rate is negative today; open the account on the next business day";
        return Err(Failure::rejected(BankCode::ProductNotOffered, detail));
    }

    Ok(())
}

/// Interest terms, if the product is a current account.
fn current_account_terms(product: &Product) -> Option<&InterestTerms> {
    match &product.kind {
        ProductKind::Current { interest } => Some(interest),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use dujiang_bank_domain::general_ledger::ProductClass;

    use super::*;
    use crate::common::chart::product_class;

    #[test]
    fn built_in_products_are_valid() {
        let schema = include_str!("../../migrations/004_catalog.sql");
        let documents = schema
            .split('\'')
            .filter(|text| text.trim_start().starts_with('{') && text.contains("\"kind\""));
        let mut names = Vec::new();
        for document in documents {
            let product: Product = serde_json::from_str(document).unwrap();
            assert_eq!(product.validate(), []);
            assert!(current_account_terms(&product).is_some());
            names.push(product.name);
        }

        assert_eq!(
            names,
            ["Personal current deposit", "Corporate current deposit"]
        );
    }

    #[test]
    fn derives_class_from_code() {
        assert_eq!(
            default_product("personal-current", "USD".parse().unwrap()),
            "personal-current.usd"
        );
        for (code, expected) in [
            ("personal-current", "personal-current"),
            ("personal-current.harvest", "personal-current"),
        ] {
            assert_eq!(product_class(code), ProductClass::new(expected));
        }
    }
}
