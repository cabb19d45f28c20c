//! Translates each account's fees and limits, by effective product version, into the auditor's model.

use dujiang_bank_auditor::input::{Conditions, Fee, Kind};
use dujiang_sdk::Failure;
use jiff::civil::Date;
use serde_json::Value;
use tokio_postgres::Row;

/// General ledger code of fee income.
const INCOME: &str = "602101";

/// The release of a product version to an audience of credit unions and customer groups, from a date.
pub(super) struct Launch {
    version: i32,
    from: Date,
    audience: Value,
}

/// The attributes that determine which product versions apply to an account.
pub(super) struct AccountOpening<'a> {
    pub(super) account: &'a str,
    pub(super) member: &'a str,
    pub(super) cohort: &'a str,
    pub(super) on: Date,
    /// The product version under which the account was opened, as its position among the product's versions, counted
    /// from 1.
    pub(super) version: i32,
}

impl Launch {
    /// Decodes a launch. Returns `None` for an end of sale, which does not affect existing accounts.
    pub(super) fn from_row(row: &Row) -> Result<Option<Self>, Failure> {
        let Some(version) = row.try_get("version")? else {
            return Ok(None);
        };
        Ok(Some(Self {
            version,
            from: row.try_get("first_day")?,
            audience: row.try_get("audience")?,
        }))
    }

    /// True if the launch's audience includes the account. An omitted criterion matches everything.
    fn covers(&self, opened: &AccountOpening<'_>) -> bool {
        let same_unit = |names: &Value, name: &str| {
            names
                .as_array()
                .is_none_or(|names| names.iter().any(|one| one == name))
        };
        same_unit(&self.audience["members"], opened.member)
            && same_unit(&self.audience["cohorts"], opened.cohort)
    }
}

/// Returns the product version that was launched for an account on its opening day, and on each later day with a launch.
/// Returns `None` if a version is missing.
pub(super) fn versions_by_day<'a>(
    opened: &AccountOpening<'_>,
    versions: &'a [Value],
    launches: &[Launch],
) -> Option<Vec<(Date, &'a Value)>> {
    let own_launches: Vec<&Launch> = launches
        .iter()
        .filter(|launch| launch.covers(opened))
        .collect();
    let mut days: Vec<Date> = own_launches
        .iter()
        .map(|launch| launch.from.max(opened.on))
        .collect();
    days.push(opened.on);
    days.sort_unstable();
    days.dedup();

    let of_day = |day: Date| {
        let begun = own_launches.iter().filter(|launch| launch.from <= day);
        // Among launches with the same start date, the latest wins.
        let latest = begun.max_by_key(|launch| launch.from);
        let number = latest.map_or(opened.version, |launch| launch.version);
        Some((day, version(versions, number)?))
    };
    days.into_iter().map(of_day).collect()
}

/// Returns the version with this position, counted from 1.
fn version(versions: &[Value], position: i32) -> Option<&Value> {
    versions.get(usize::try_from(position).ok()?.checked_sub(1)?)
}

/// Returns the fees and limits that have applied to an account since its opening, by effective date. The list is empty
/// if the account never had a fee or a limit. Returns `None` if a product document is malformed.
pub(super) fn conditions(
    opened: &AccountOpening<'_>,
    versions: &[Value],
    launches: &[Launch],
) -> Option<Vec<Conditions>> {
    let own = version(versions, opened.version)?;
    let mut all = Vec::new();
    for (day, today) in versions_by_day(opened, versions, launches)? {
        let of = |group: &str| {
            if own["version_policy"][group] == "opening" {
                &own[group]
            } else {
                &today[group]
            }
        };

        let limit = |name: &str| of("limits")[name].as_i64();
        all.push(Conditions {
            account: opened.account.to_owned(),
            from: day,
            income: INCOME.to_owned(),
            // The opening fee is that of the version at opening.
            opening_minor: scheduled_fee(&own["fees"], "opening")?,
            month_minor: scheduled_fee(of("fees"), "month")?,
            fees: fees(of("fees"))?,
            balance_min_minor: limit("balance_min_minor"),
            balance_max_minor: limit("balance_max_minor"),
            transaction_max_minor: limit("transaction_max_minor"),
            day_max_minor: limit("day_max_minor"),
        });
    }

    if !all.iter().any(has_fees_or_limits) {
        all.clear();
    }

    Some(all)
}

fn has_fees_or_limits(conditions: &Conditions) -> bool {
    let Conditions {
        balance_min_minor,
        balance_max_minor,
        transaction_max_minor: largest_minor,
        day_max_minor: largest_day_minor,
        ..
    } = conditions;
    let limits = [
        balance_min_minor,
        balance_max_minor,
        largest_minor,
        largest_day_minor,
    ];

    let costs_by_date = conditions.opening_minor != 0 || conditions.month_minor != 0;
    costs_by_date || !conditions.fees.is_empty() || limits.into_iter().any(Option::is_some)
}

/// Returns the product's flat fee for `event`, which is `opening` or `month`, in minor units: 0 if there is none,
/// `None` if it is malformed.
fn scheduled_fee(fees: &Value, event: &str) -> Option<i64> {
    let fee = fees
        .as_array()
        .into_iter()
        .flatten()
        .find(|fee| fee["event"] == event);
    fee.map_or(Some(0), |fee| fee["amount"]["flat"]["minor"].as_i64())
}

/// Translates a product's transaction fees, which are all fees except the opening fee and the monthly fee. Returns
/// `None` if a fee is malformed.
fn fees(fees: &Value) -> Option<Vec<Fee>> {
    let Some(fees) = fees.as_array() else {
        return Some(Vec::new());
    };
    let of_orders = fees
        .iter()
        .filter(|fee| fee["event"] != "opening" && fee["event"] != "month");
    of_orders.map(fee).collect()
}

fn fee(fee: &Value) -> Option<Fee> {
    let kind = match fee["event"].as_str()? {
        "deposit" => Kind::Deposit,
        "withdrawal" => Kind::Withdrawal,
        "transfer" => Kind::Transfer,
        "transfer_out" => Kind::Payment,
        _ => return None,
    };
    let flat = &fee["amount"]["flat"];
    let share = &fee["amount"]["share"];

    let (rate, at_least_minor) = match flat["minor"].as_i64() {
        Some(minor) => ("0%", minor),
        None => (
            share["rate"].as_str()?,
            share["min_minor"].as_i64().unwrap_or(0),
        ),
    };

    Some(Fee {
        kind,
        free: u32::try_from(fee["free_per_month"].as_u64().unwrap_or(0)).ok()?,
        rate: rate.to_owned(),
        min_minor: at_least_minor,
        max_minor: share["max_minor"].as_i64(),
    })
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;
    use serde_json::json;

    use super::*;

    const fn may(day: i8) -> Date {
        date(2026, 5, day)
    }

    fn flat(event: &str, minor: i64) -> Value {
        json!({"event": event, "amount": {"flat": {"minor": minor}}})
    }

    #[test]
    fn conditions_follow_effective_version() {
        let costs = |minor| json!([flat("transfer", minor)]);
        let versions = [
            json!({"fees": [], "limits": {}}),
            json!({"fees": costs(100), "limits": {"day_max_minor": 5}}),
            json!({"fees": costs(200), "limits": {"day_max_minor": 6}, "version_policy": {"fees": "opening", "limits": "day"}}),
        ];
        let launch = |version, day, audience| Launch {
            version,
            from: may(day),
            audience,
        };

        let launches = [
            launch(1, 1, json!({})),
            launch(2, 10, json!({"members": ["0002"]})),
            launch(3, 20, json!({"cohorts": ["pilot"]})),
            launch(2, 20, json!({})),
        ];
        let all = |member, cohort, on, under| {
            let opened = AccountOpening {
                account: "6",
                member,
                cohort,
                on: may(on),
                version: under,
            };
            let all = conditions(&opened, &versions, &launches).unwrap();
            let brief = |one: &Conditions| {
                (
                    one.from.day(),
                    one.fees.first().map(|fee| fee.min_minor),
                    one.day_max_minor,
                )
            };

            all.iter().map(brief).collect::<Vec<_>>()
        };

        assert_eq!(
            all("0001", "", 5, 1),
            [(5, None, None), (20, Some(100), Some(5))]
        );

        let member = [
            (5, None, None),
            (10, Some(100), Some(5)),
            (20, Some(100), Some(5)),
        ];
        assert_eq!(all("0002", "", 5, 1), member);
        assert_eq!(
            all("0001", "pilot", 25, 3),
            [(25, Some(200), Some(5))],
            "fees are fixed at opening"
        );

        let early = conditions(
            &AccountOpening {
                account: "6",
                member: "0001",
                cohort: "",
                on: may(5),
                version: 1,
            },
            &versions,
            &launches[..1],
        );
        assert_eq!(early, Some(Vec::new()), "it has none");

        let unknown = json!({"fees": [flat("smile", 1)]});
        let opened = AccountOpening {
            account: "6",
            member: "0001",
            cohort: "",
            on: may(5),
            version: 1,
        };
        assert_eq!(conditions(&opened, &[unknown], &[]), None);
    }

    #[test]
    fn monthly_fee_follows_version_but_opening_fee_does_not() {
        let costs =
            |opening, month| json!({"fees": [flat("opening", opening), flat("month", month)]});
        let versions = [costs(30, 50), costs(31, 51)];
        let launch = |version, day| Launch {
            version,
            from: may(day),
            audience: json!({}),
        };
        let opened = AccountOpening {
            account: "6",
            member: "0001",
            cohort: "",
            on: may(5),
            version: 1,
        };

        let all = conditions(&opened, &versions, &[launch(1, 1), launch(2, 20)]).unwrap();
        let brief = |one: &Conditions| (one.from.day(), one.opening_minor, one.month_minor);
        assert_eq!(
            all.iter().map(brief).collect::<Vec<_>>(),
            [(5, 30, 50), (20, 30, 51)]
        );
    }

    #[test]
    fn parses_percentage_fee_bounds() {
        let share = json!({"event": "deposit", "free_per_month": 2,
            "amount": {"share": {"rate": "0.1%", "min_minor": 5, "max_minor": 50}}});
        let wanted = Fee {
            kind: Kind::Deposit,
            free: 2,
            rate: "0.1%".into(),
            min_minor: 5,
            max_minor: Some(50),
        };
        assert_eq!(fee(&share), Some(wanted));
    }
}
