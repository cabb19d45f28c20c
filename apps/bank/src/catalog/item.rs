//! One thing that is added to the catalog, and adding it.

use dujiang_bank_rules::product::Product;
use dujiang_bank_rules::product::line::{Launch, LineError, ProductLine};
use dujiang_bank_rules::{Opening, PostedRates, Rate};
use dujiang_sdk::{Code, Failure, Transaction};
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{audience_json, class, line, open_day, rates, table};
use crate::end_of_day::{place, principal};
use crate::ledger::has_conditions;

/// Additions come one after the other.
pub(super) const LOCK: &str = "SELECT pg_advisory_xact_lock(1684826988, 3)";
const VERSIONS: &str = "SELECT count(*)::integer AS count FROM product_versions WHERE code = $1";
const VERSION: &str = "SELECT product FROM product_versions WHERE code = $1 AND version = $2";
const ADD_VERSION: &str = "INSERT INTO product_versions (code, version, product) VALUES ($1, $2, $3)";
const LAUNCHES: &str = "SELECT count(*)::integer AS count FROM product_launches WHERE code = $1";
const ADD_LAUNCH: &str = "
    INSERT INTO product_launches (code, launch, version, first_day, audience)
    VALUES ($1, $2, $3, $4::date, $5)";
const HAS_CONDITIONS: &str = "INSERT INTO products_with_conditions VALUES ($1) ON CONFLICT DO NOTHING";
const ALL_VERSIONS: &str = "SELECT version, product FROM product_versions WHERE code = $1 ORDER BY version";
const ALL_LAUNCHES: &str = "
    SELECT launch, version, first_day, audience FROM product_launches WHERE code = $1 ORDER BY launch";
const HISTORY: &str = "SELECT first_day, rate FROM announced_rates WHERE name = $1 ORDER BY first_day";
/// Adds those that are missing.
const ADD_RATES: &str = "
    INSERT INTO announced_rates (name, first_day, rate, known_on)
    SELECT $1, first_day, rate, $4::date FROM unnest($2::date[], $3::text[]) AS announced (first_day, rate)
    ON CONFLICT DO NOTHING";

/// One thing that is added, as other units are told of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "item", rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Item {
    /// The n-th version of a product.
    Version {
        /// The product's code.
        code: String,
        /// 1, 2, 3, ...
        version: i32,
        /// The document.
        product: Box<Product>,
    },
    /// The n-th launch of a product.
    Launch {
        /// The product's code.
        code: String,
        /// 1, 2, 3, ...
        launch: i32,
        /// Which version for whom, and from when.
        what: Launch,
    },
    /// All that was announced of a rate. Rates have no numbers by which one could be missed, so each message tells all of them:
    /// whichever arrives last, nothing is lost.
    Rate {
        /// Its name.
        name: String,
        /// Each with its first day, the first one first.
        history: Vec<(Date, Rate)>,
    },
    /// All that was announced of a table.
    Table {
        /// Its name.
        name: String,
        /// Each with its first day, the first one first.
        history: Vec<(Date, Value)>,
    },
}

/// How far a line has come: how many versions and launches it has.
pub(super) struct Counts {
    pub(super) versions: i32,
    pub(super) launches: i32,
}

/// Everything that was added to a product, in order.
pub(super) async fn all_of_line(tx: &Transaction, code: &str) -> Result<Vec<Item>, Failure> {
    let mut items = Vec::new();
    for row in tx.query(ALL_VERSIONS, &[&code]).await? {
        let document: Value = row.try_get("product")?;
        let product = serde_json::from_value(document)
            .map_err(|error| Failure::internal(format!("a product of the catalog: {error}")))?;
        items.push(Item::Version { code: code.to_owned(), version: row.try_get("version")?, product });
    }
    for row in tx.query(ALL_LAUNCHES, &[&code]).await? {
        let version: Option<i32> = row.try_get("version")?;
        let malformed = || Failure::internal("a launch of the catalog is malformed");
        let what = Launch {
            version: version.map(u32::try_from).transpose().map_err(|_| malformed())?,
            from: row.try_get("first_day")?,
            audience: serde_json::from_value(row.try_get("audience")?).map_err(|_| malformed())?,
        };
        items.push(Item::Launch { code: code.to_owned(), launch: row.try_get("launch")?, what });
    }
    Ok(items)
}

/// Everything that was announced of a rate.
pub(super) async fn all_of_rate(tx: &Transaction, name: &str) -> Result<Item, Failure> {
    let mut history = Vec::new();
    for row in tx.query(HISTORY, &[&name]).await? {
        let rate = row.try_get::<_, &str>("rate")?.parse();
        let rate = rate.map_err(|_| Failure::internal("an announced rate is malformed"))?;
        history.push((row.try_get("first_day")?, rate));
    }
    if history.is_empty() {
        return Err(Failure::refused(Code::RateUnknown, "no rate of that name was announced"));
    }
    Ok(Item::Rate { name: name.to_owned(), history })
}

/// Begins an addition to a line: nobody else adds anything until the transaction ends.
pub(super) async fn counts(tx: &Transaction, code: &str) -> Result<Counts, Failure> {
    tx.query(LOCK, &[]).await?;
    Ok(Counts { versions: count(tx, VERSIONS, code).await?, launches: count(tx, LAUNCHES, code).await? })
}

async fn count(tx: &Transaction, sql: &'static str, code: &str) -> Result<i32, Failure> {
    Ok(tx.query_one(sql, &[&code]).await?.try_get("count")?)
}

/// Adds what another unit has added, unless it is there. What comes too early is asked for again.
pub(crate) async fn add_heard(tx: &Transaction, item: &Item) -> Result<(), Failure> {
    match item {
        Item::Version { code, version, product } => {
            let have = counts(tx, code).await?.versions;
            if *version <= have {
                return same_version(tx, code, *version, product).await;
            }
            next(*version, have)?;
            add_version(tx, code, *version, product).await
        }
        Item::Launch { code, launch, what } => {
            let have = counts(tx, code).await?;
            if *launch <= have.launches {
                return Ok(());
            }
            next(*launch, have.launches)?;
            if what.version.is_some_and(|version| i64::from(version) > i64::from(have.versions)) {
                return Err(early());
            }
            // Heard late, it begins on the open day: no unit's past changes.
            let open = open_day(tx).await?;
            let begins = Launch { from: what.from.max(open), ..what.clone() };
            let eve = begins.from.yesterday().map_err(|error| Failure::internal(error.to_string()))?;
            match add_launch(tx, code, *launch, &begins, eve).await {
                // The rate it names was announced before; the message about it is still under way.
                Err(Failure::Refused(problem)) if problem.code == Code::RateUnknown => Err(early()),
                added => added,
            }
        }
        Item::Rate { name, history } => {
            tx.query(LOCK, &[]).await?;
            add_rates(tx, name, history, open_day(tx).await?).await
        }
        Item::Table { name, history } => table::add_heard(tx, name, history).await,
    }
}

fn next(number: i32, have: i32) -> Result<(), Failure> {
    if number == have + 1 { Ok(()) } else { Err(early()) }
}

fn early() -> Failure {
    Failure::not_done(Code::UnitUnavailable, "what comes before it has not arrived yet")
}

async fn same_version(tx: &Transaction, code: &str, version: i32, product: &Product) -> Result<(), Failure> {
    let known: Value = tx.query_one(VERSION, &[&code, &version]).await?.try_get("product")?;
    if serde_json::from_value::<Product>(known).is_ok_and(|known| known == *product) {
        return Ok(());
    }
    let detail = format!("version {version} of {code} is another one here");
    Err(Failure::refused(Code::ProductInvalid, detail))
}

/// Adds a version. Refused if a rule says so.
pub(super) async fn add_version(
    tx: &Transaction,
    code: &str,
    version: i32,
    product: &Product,
) -> Result<(), Failure> {
    // A class has codes in every place.
    if principal(&place("any", "any")?, &class(code)).is_err() {
        let detail =
            format!("{code}: a code begins with a class of the general ledger, such as personal-current");
        return Err(Failure::refused(Code::ProductInvalid, detail));
    }
    let mut line = line(tx, code).await?;
    line.add(product.clone()).map_err(|error| refused(&error))?;
    let document = serde_json::to_value(product).map_err(|error| Failure::internal(error.to_string()))?;
    tx.query(ADD_VERSION, &[&code, &version, &document]).await.map(drop)
}

/// Adds a launch, which begins after that day unless it is the first one. Refused if a rule says so.
pub(super) async fn add_launch(
    tx: &Transaction,
    code: &str,
    number: i32,
    launch: &Launch,
    today: Date,
) -> Result<(), Failure> {
    let mut line = line(tx, code).await?;
    line.launch(launch.clone(), today).map_err(|error| refused(&error))?;
    if let Some(version) = launch.version {
        announced(&line, version, launch.from, &rates(tx).await?)?;
        if has_conditions(line.version(version).map_err(|error| refused(&error))?) {
            tx.query(HAS_CONDITIONS, &[&code]).await?;
        }
    }
    let version = launch.version.map(i32::try_from).transpose();
    let version = version.map_err(|_| Failure::internal("too many versions"))?;
    let audience = audience_json(&launch.audience)?;
    tx.query(ADD_LAUNCH, &[&code, &number, &version, &launch.from, &audience]).await.map(drop)
}

/// Refuses a version whose rates nobody has announced: its accounts could not have their day.
fn announced(line: &ProductLine, version: u32, from: Date, rates: &PostedRates) -> Result<(), Failure> {
    let product = line.version(version).map_err(|error| refused(&error))?;
    let opening = Opening { on: from, months: None };
    let known = match product.kind.interest() {
        Some(interest) => interest.quotes(rates, opening, from, from).map(drop),
        None => product.kind.sources().into_iter().try_for_each(|source| source.on(from, rates).map(drop)),
    };
    known.map_err(|error| Failure::refused(Code::RateUnknown, format!("announce the rates first: {error}")))
}

/// Adds a rate that begins after the open day and after all others of its name: what somebody was paid this morning stays right.
/// Nobody was paid by the first one of a name, which may begin today.
pub(super) async fn add_rate(tx: &Transaction, name: &str, from: Date, rate: Rate) -> Result<(), Failure> {
    tx.query(LOCK, &[]).await?;
    let open = open_day(tx).await?;
    let last = rates(tx).await?.named(name).and_then(|rates| rates.iter().last().map(|since| since.from));
    let begins = match last {
        Some(last) => last.max(open).tomorrow().map_err(|_| {
            Failure::refused(
                Code::RateUnknown,
                format!("no day follows the last rate's, {last}; use another name"),
            )
        })?,
        None => open,
    };
    if from < begins {
        let detail = format!("the next one begins on {begins} or later: what has held stays");
        return Err(Failure::refused(Code::RateUnknown, detail));
    }
    add_rates(tx, name, &[(from, rate)], open).await
}

/// Adds those that are not there yet, which are known from the open day on.
async fn add_rates(
    tx: &Transaction,
    name: &str,
    history: &[(Date, Rate)],
    open: Date,
) -> Result<(), Failure> {
    let (days, rates): (Vec<Date>, Vec<String>) =
        history.iter().map(|(from, rate)| (*from, rate.to_string())).unzip();
    tx.query(ADD_RATES, &[&name, &days, &rates, &open]).await.map(drop)
}

fn refused(error: &LineError) -> Failure {
    let mut details = vec![error.to_string()];
    if let LineError::Faulty(faults) = error {
        details
            .extend(faults.iter().map(|fault| format!("{}: {}, {}", fault.field, fault.what, fault.remedy)));
    }
    Failure::refused(Code::ProductInvalid, details.join("; "))
}
