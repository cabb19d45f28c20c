//! Translates stored product versions and customer agreements into the auditor's model.

use std::collections::BTreeMap;

use dujiang_bank_auditor::input::{
    DayCount, Deposit, DepositTakeover, DepositTerms, Fixing, FloatingTerms, Loan, LoanTakeover,
    Method, NoticeCancellation, NoticeRecord, PrepaymentRecord, Product, RateRef, Remainder,
    Revolving, RollConvention, Term, Tier, TimeDeposit,
};
use dujiang_bank_domain::Money;
use jiff::civil::Date;
use serde::Deserialize;
use serde_json::Value;

/// A class of products, such as personal current accounts, with the general ledger codes on which the auditor expects
/// its balances and accruals.
pub(super) struct Class {
    name: &'static str,
    /// The general ledger code that holds the balances of this product class's accounts.
    pub(super) principal: &'static str,
    /// The general ledger codes of the product class's accrued interest and, for loans, of the loss allowance.
    pub(super) accruals: &'static [&'static str],
}

/// The general ledger codes of a current account's accruals: interest payable, and overdraft interest receivable.
const CURRENT: &[&str] = &["223101", "113203"];
const TERM: &[&str] = &["223102"];
/// The general ledger codes of a loan's accruals: interest receivable, penalty interest receivable and loss allowance.
const LOAN: &[&str] = &["113201", "113202", "130401"];

static CLASSES: [Class; 8] = [
    Class {
        name: "personal-current",
        principal: "201101",
        accruals: CURRENT,
    },
    Class {
        name: "personal-term",
        principal: "201102",
        accruals: TERM,
    },
    Class {
        name: "company-current",
        principal: "201103",
        accruals: CURRENT,
    },
    Class {
        name: "company-term",
        principal: "201104",
        accruals: TERM,
    },
    Class {
        name: "notice",
        principal: "201105",
        accruals: TERM,
    },
    Class {
        name: "personal-loan",
        principal: "130301",
        accruals: LOAN,
    },
    Class {
        name: "farmer-loan",
        principal: "130302",
        accruals: LOAN,
    },
    Class {
        name: "company-loan",
        principal: "130303",
        accruals: LOAN,
    },
];

impl Class {
    /// Returns the product class, with its general ledger codes, that the part of a product code before the first dot
    /// names, such as `personal-current`; `None` if the class is unknown.
    pub(super) fn of(product: &str) -> Option<&'static Self> {
        let name = product.split('.').next()?;
        CLASSES.iter().find(|class| class.name == name)
    }
}

/// Returns the terms (the product's `kind` document) of an account that was opened under the version `opened_under`,
/// counted from 1. Returns `None` if the account follows later versions and the versions differ in their terms.
pub(super) fn in_force(versions: &[Value], opened_under: i32) -> Option<&Value> {
    let own = versions.get(usize::try_from(opened_under).ok()?.checked_sub(1)?)?;
    let follows = own["version_policy"]["kind"] == "day";
    let changes = follows && versions.iter().any(|other| other["kind"] != own["kind"]);
    (!changes).then(|| &own["kind"])
}

/// The contract data of one deposit or loan as the database stores it, before it is translated into the auditor's
/// model.
pub(super) struct StoredAgreement {
    /// The interest that had accrued in a legacy system when the account was imported, in minor units.
    pub(super) carried_minor: i64,
    /// The original principal of a loan, in minor units; `None` for other accounts.
    pub(super) lent_minor: Option<i64>,
    pub(super) agreement: Option<Value>,
    /// The loan's early repayments, as a JSON array of dates and amounts; `None` if there are none.
    pub(super) early: Option<Value>,
    /// The versions of a time deposit's contract, each with the day from which it applies, as JSON.
    pub(super) contract: Option<Value>,
    pub(super) is_imported: bool,
    /// For a loan imported from a legacy system, the debt that remained at the import, as the JSON form of a
    /// [`LoanTakeover`].
    pub(super) takeover: Option<Value>,
}

impl StoredAgreement {
    /// Translates the account's agreement and its product's terms (`kind`) into the auditor's model. Returns `None` if
    /// the auditor does not support the terms.
    pub(super) fn product(&self, class: &Class, kind: &Value) -> Option<Product> {
        match (kind["type"].as_str()?, class.accruals) {
            ("current", [accrued, overdraft]) => {
                let terms = terms(&kind["interest"])?;
                Some(Product::Deposit(Deposit {
                    carried_minor: self.carried_minor,
                    accrued: (*accrued).to_owned(),
                    overdraft_accrued: (*overdraft).to_owned(),
                    terms,
                    later_terms: BTreeMap::new(),
                }))
            }
            ("fixed_term" | "notice_deposit", [accrued]) => time_deposit(
                kind,
                accrued,
                &Vec::deserialize(self.contract.as_ref()?).ok()?,
                self.is_imported.then_some(self.carried_minor),
            ),
            ("term_loan" | "revolving_credit", [interest, penalty, allowance]) => self
                .loan(kind, [interest, penalty, allowance])
                .map(Product::Loan),
            _ => None,
        }
    }

    /// Translates a current account that follows the product's versions, which `by_day` lists from the opening day on.
    /// Returns `None` for other accounts.
    pub(super) fn following(&self, class: &Class, by_day: &[(Date, &Value)]) -> Option<Product> {
        let ((_, first), later) = by_day.split_first()?;
        let Product::Deposit(mut deposit) = self.product(class, &first["kind"])? else {
            return None;
        };

        for (day, version) in later {
            let terms = terms(&version["kind"]["interest"])?;
            deposit.later_terms.insert(*day, terms);
        }

        Some(Product::Deposit(deposit))
    }

    fn loan(&self, kind: &Value, [accrued, penalty_accrued, allowance]: [&str; 3]) -> Option<Loan> {
        let agreement = self.agreement.as_ref()?;
        let terms = &agreement["terms"];
        let penalty = &agreement["penalty"];
        Some(Loan {
            principal_minor: self.lent_minor?,
            rate: terms["rate"].as_str()?.to_owned(),
            floating: match &agreement["floating"] {
                Value::Null => None,
                floating => Some(FloatingTerms {
                    rate: rate_of(&floating["rate"])?,
                    at_new_year: floating["repricing"] == "new_year",
                }),
            },
            method: match terms["method"].as_str()? {
                "equal_instalments" => Method::EqualInstalments,
                "equal_principal" => Method::EqualPrincipal,
                "bullet" => Method::Bullet,
                _ => return None,
            },
            days: match &terms["count"] {
                count if count == "whole_months" => DayCount::Months,
                count => DayCount::deserialize(&count["days"]).ok()?,
            },
            every_months: number(&terms["every_months"])?,
            periods: number(&terms["periods"])?,
            penalty_factor: penalty["factor"].as_str()?.to_owned(),
            penalty_compounds: penalty["compounds"].as_bool()?,
            penalty_days: DayCount::deserialize(&penalty["day_count"]).ok()?,
            grace_days: number(&penalty["grace_days"])?,
            convention: match &agreement["business_days"] {
                Value::Null => None,
                name => Some(business_day_convention(name)?),
            },
            accrued: accrued.to_owned(),
            penalty_accrued: penalty_accrued.to_owned(),
            allowance: allowance.to_owned(),
            revolving: match &agreement["credit"] {
                Value::Null => None,
                credit => Some(revolving(credit)?),
            },
            prepayments: match &self.early {
                None => Vec::new(),
                Some(early) => repaid_early(early, kind["early"]["effect"] == "shorter_term")?,
            },
            // Set later from the write-off entry.
            written_off: None,
            takeover: match &self.takeover {
                None => None,
                Some(takeover) => Some(Box::new(LoanTakeover::deserialize(takeover).ok()?)),
            },
        })
    }
}

fn number<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    T::try_from(value.as_u64()?).ok()
}

fn business_day_convention(name: &Value) -> Option<RollConvention> {
    match name.as_str()? {
        "following" => Some(RollConvention::Following),
        "modified_following" => Some(RollConvention::ModifiedFollowing),
        "preceding" => Some(RollConvention::Preceding),
        _ => None,
    }
}

fn repaid_early(early: &Value, shorter: bool) -> Option<Vec<PrepaymentRecord>> {
    let one = |early: &Value| {
        let on = Date::deserialize(&early["on"]).ok()?;
        Some(PrepaymentRecord {
            on,
            minor: early["minor"].as_i64()?,
            shorter,
        })
    };
    early.as_array()?.iter().map(one).collect()
}

/// Translates the stored terms of revolving credit into the auditor's model. Returns `None` for terms that the auditor
/// does not support, such as anything but monthly billing at a single daily rate.
fn revolving(credit: &Value) -> Option<Revolving> {
    let DepositTerms {
        tiers,
        fixing,
        days,
        settles_in,
        settles_on,
        whole_units,
        remainder,
        ..
    } = terms(&credit["interest"])?;

    let [Tier { rate, .. }] = <[Tier; 1]>::try_from(tiers).ok()?;
    let expected = fixing == Fixing::EachDay && settles_in.len() == 12 && !whole_units;
    let flat = &credit["minimum_payment"]["flat"];
    let share = &credit["minimum_payment"]["share"];
    let (minimum, minimum_minor) = match flat["minor"].as_i64() {
        Some(minor) => ("0%", minor),
        None if share["max_minor"].is_null() => {
            (share["rate"].as_str()?, share["min_minor"].as_i64()?)
        }
        None => return None,
    };

    (expected && remainder == Remainder::Carried).then(|| Revolving {
        rate,
        days,
        billed_on: settles_on,
        minimum: minimum.to_owned(),
        minimum_minor,
    })
}

/// The version of a time deposit's contract that applies from the day `since`. `contract` is `None` once the deposit is
/// fully withdrawn.
#[derive(Debug, Deserialize)]
struct ContractVersion {
    since: Date,
    contract: Option<Contract>,
    /// The notices that were cancelled on the day `since`. `None` in a row written by version 0.1, which did not record
    /// cancellations.
    cancelled: Option<Vec<CancelledNotice>>,
}

#[derive(Debug, Deserialize)]
struct CancelledNotice {
    notice: NoticeRecord,
    /// The deposit's principal at the time of the cancellation.
    principal_minor: i64,
}

#[derive(Debug, Deserialize)]
struct Contract {
    deposit: StoredDeposit,
    #[serde(default)]
    renews: bool,
    /// The pending withdrawal notice.
    notice: Option<NoticeRecord>,
}

#[derive(Debug, Deserialize)]
struct StoredDeposit {
    principal: Money,
    /// The length of the fixed term in months; `None` for a notice deposit.
    months: Option<u16>,
    /// The first day of the fixed term. The next field, `rate`, is the rate of the same term.
    opened: Option<Date>,
    rate: Option<String>,
    balance_basis: Option<String>,
    /// The withdrawal notices that have lapsed or were cancelled, and for which the customer still loses interest.
    #[serde(default)]
    lapsed: Vec<NoticeRecord>,
}

/// Translates a time deposit's terms and contract versions into the auditor's model. `legacy_accrual_minor` is the
/// interest that had accrued in a legacy system, if the deposit was imported.
fn time_deposit(
    kind: &Value,
    accrued: &str,
    versions: &[ContractVersion],
    legacy_accrual_minor: Option<i64>,
) -> Option<Product> {
    // A deposit withdrawn on its opening day earns no interest.
    let Some(first) = &versions.first()?.contract else {
        return Some(Product::Plain);
    };

    let (rate, term) = match first.deposit.months {
        None => (rate_of(&kind["rate"])?, None),
        Some(months) => (
            rate_of_term(&kind["rates"], months)?,
            Some(term(kind, months, first.renews)?),
        ),
    };

    let takeover = if let Some(accrued_minor) = legacy_accrual_minor {
        Some(DepositTakeover {
            accrued_minor,
            start: first.deposit.opened?,
            rate: first.deposit.rate.clone()?,
        })
    } else {
        None
    };

    Some(Product::Time(TimeDeposit {
        takeover,
        accrued: accrued.to_owned(),
        rate,
        current: rate_of(&kind["current_rate"])?,
        term,
        notice_terms: match &kind["notice"] {
            Value::Null => None,
            notice => Some((
                number(&notice["notice_days"])?,
                notice["withdrawal_min_minor"].as_i64()?,
            )),
        },
        whole_units: first.deposit.balance_basis.as_deref() == Some("major_units")
            || kind["notice"]["balance_basis"] == "major_units",
        notices: notices(versions)?,
        tax: match &kind["tax"] {
            Value::Null => None,
            tax => Some(rate_of(tax)?),
        },
    }))
}

/// Returns a fixed-term deposit's rate from the product's tiers by term: the rate of the longest tier that does not
/// exceed `months`. Returns `None` if no tier applies or the tiers are malformed.
fn rate_of_term(tiers: &Value, months: u16) -> Option<RateRef> {
    let reached = |tier: &&Value| {
        tier["from_months"]
            .as_u64()
            .is_some_and(|from| from <= months.into())
    };
    rate_of(&tiers.as_array()?.iter().rfind(reached)?["rate"])
}

fn term(kind: &Value, months: u16, renews: bool) -> Option<Term> {
    Some(Term {
        months,
        days: match kind["count"].as_str()? {
            "whole_months" => DayCount::Months,
            "actual_days" => DayCount::Act360,
            _ => return None,
        },
        renews,
        convention: match &kind["business_days"] {
            Value::Null => None,
            name => Some(business_day_convention(name)?),
        },
    })
}

/// Reconstructs all withdrawal notices of a deposit from each day's last contract and that day's cancellations.
///
/// Returns `None` if [`inferred_notices`] cannot determine the notices for a row of version 0.1.
fn notices(versions: &[ContractVersion]) -> Option<Vec<NoticeRecord>> {
    let mut given = Vec::new();
    let mut previous: Option<NoticeRecord> = None;
    let mut minor: i64 = 0;
    for version in versions {
        let contract = version.contract.as_ref();
        let current = contract.and_then(|contract| contract.notice.clone());
        let left = contract.map_or(0, |contract| contract.deposit.principal.minor);
        let ended = previous.filter(|previous| current.as_ref() != Some(previous));

        if let Some(cancelled) = &version.cancelled {
            // A notice that ended without a cancellation was used, or has lapsed.
            given.extend(ended.filter(|ended| cancelled.iter().all(|one| one.notice != *ended)));
            given.extend(cancelled.iter().map(|one| NoticeRecord {
                cancelled: Some(NoticeCancellation {
                    on: version.since,
                    principal_minor: one.principal_minor,
                }),
                ..one.notice.clone()
            }));
        } else {
            given.extend(inferred_notices(version, ended, left < minor)?);
        }

        previous = current;
        minor = left;
    }

    given.extend(previous);
    Some(given)
}

/// Infers the notices that ended on the day of a contract version that does not record cancellations. `ended` is the
/// notice that was pending before that day and no longer is.
///
/// A withdrawal on the notified day counts as fulfilling the notice. Returns `None` if a notice was cancelled on the
/// day of an unrelated withdrawal, because the order of the two events is unknown and affects the interest.
fn inferred_notices(
    version: &ContractVersion,
    ended: Option<NoticeRecord>,
    has_withdrawal: bool,
) -> Option<Vec<NoticeRecord>> {
    let day = version.since;
    let mut notices = Vec::new();
    if let Some(ended) = ended {
        let on_schedule = ended.withdraws < day || ended.withdraws == day && has_withdrawal;
        if has_withdrawal && !on_schedule {
            return None;
        }

        notices.push(NoticeRecord {
            cancelled: (!on_schedule).then(|| NoticeCancellation::at_end_of(day)),
            ..ended
        });
    }

    // A notice given and cancelled on the same day does not affect that day's withdrawals.
    let lapsed = version
        .contract
        .iter()
        .flat_map(|contract| &contract.deposit.lapsed);
    notices.extend(
        lapsed
            .filter(|notice| notice.given == day)
            .map(|notice| NoticeRecord {
                cancelled: Some(NoticeCancellation::at_end_of(day)),
                ..notice.clone()
            }),
    );

    Some(notices)
}

fn terms(interest: &Value) -> Option<DepositTerms> {
    let (rule, rate) = interest["rate"].as_object()?.iter().next()?;
    let tier = |tier: &Value| {
        Some(Tier {
            from_minor: tier["from_minor"].as_i64()?,
            rate: rate_of(&tier["rate"])?,
        })
    };
    let tiers = match rule.as_str() {
        "single" => vec![Tier {
            from_minor: 0,
            rate: rate_of(rate)?,
        }],
        "whole_balance" | "marginal" => rate.as_array()?.iter().map(tier).collect::<Option<_>>()?,
        _ => return None,
    };

    let (settles_in, settles_on) = settlement(&interest["settlement"])?;
    Some(DepositTerms {
        tiers,
        marginal: rule == "marginal",
        fixing: match interest["fixing"].as_str()? {
            "each_day" => Fixing::EachDay,
            "settlement_day" => Fixing::SettlementDay,
            "opening_day" => Fixing::OpeningDay,
            _ => return None,
        },
        days: DayCount::deserialize(&interest["day_count"]).ok()?,
        settles_in,
        settles_on,
        compounds: interest["compounds"].as_bool()?,
        whole_units: interest["balance_basis"] == "major_units",
        remainder: if interest["remainder"] == "dropped" {
            Remainder::Dropped
        } else {
            Remainder::Carried
        },
        tax: match &interest["tax"] {
            Value::Null => None,
            tax => Some(rate_of(tax)?),
        },
        overdraft: match &interest["overdraft"] {
            Value::Null => None,
            overdraft => Some(rate_of(overdraft)?),
        },
    })
}

fn rate_of(source: &Value) -> Option<RateRef> {
    if let Some(rate) = source["fixed"].as_str() {
        return Some(RateRef::Fixed(rate.to_owned()));
    }

    let posted = &source["posted"];
    let spread = posted["spread"].as_str().unwrap_or("0%");
    Some(RateRef::Posted(
        posted["name"].as_str()?.to_owned(),
        spread.to_owned(),
    ))
}

/// Parses a product's interest settlement schedule into the settlement months (1 to 12) and the day of the month.
fn settlement(when: &Value) -> Option<(Vec<i8>, i8)> {
    if when == "at_end" {
        return Some((Vec::new(), 1));
    }

    let (how, when) = when.as_object()?.iter().next()?;
    let number = |field: &str| i8::try_from(when[field].as_i64()?).ok();
    let months = match how.as_str() {
        "monthly" => (1..=12).collect(),
        "quarterly" => vec![3, 6, 9, 12],
        "yearly" => vec![number("month")?],
        _ => return None,
    };

    Some((months, number("day")?))
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;
    use serde_json::json;

    use super::*;

    fn version(rate: &str, holds: &str) -> Value {
        json!({"version_policy": {"kind": holds}, "kind": {"type": "current", "interest": {
            "rate": {"marginal": [{"from_minor": 0, "rate": {"fixed": rate}},
                {"from_minor": 500, "rate": {"posted": {"name": "current", "spread": "-0.1%"}}}]},
            "fixing": "each_day", "day_count": "ACT/365F", "settlement": {"monthly": {"day": 31}}, "compounds": false}}})
    }

    #[test]
    fn resolves_only_constant_terms() {
        let old = version("1%", "opening");
        let new = version("2%", "opening");
        let versions =
            terms(&in_force(&[old.clone(), new.clone()], 1).unwrap()["interest"]).unwrap();
        assert_eq!(versions.tiers[0].rate, RateRef::Fixed("1%".into()));
        assert_eq!(
            versions.tiers[1].rate,
            RateRef::Posted("current".into(), "-0.1%".into())
        );
        assert!(versions.marginal && !versions.compounds && versions.tax.is_none());
        assert_eq!(
            (
                versions.settles_in.len(),
                versions.settles_on,
                versions.days
            ),
            (12, 31, DayCount::Act365F)
        );
        assert_eq!(
            in_force(&[version("1%", "day"), new], 1),
            None,
            "the terms follow later versions"
        );
        assert!(in_force(&[version("1%", "day"), version("1%", "day")], 2).is_some());
        assert_eq!(in_force(&[old], 2), None, "there is no such version");
    }

    const fn february(day: i8) -> Date {
        date(2026, 2, day)
    }

    /// A notice deposit from a day in February, with its balance in yuan, pending notice and lapsed notices.
    fn version_on(day: i8, yuan: i64, notice: Option<&Value>, lapsed: &[&Value]) -> Value {
        let deposit = json!({"principal": {"minor": yuan * 100, "currency": "CNY"}, "opened": "2026-02-01", "lapsed": lapsed});
        json!({"since": february(day), "contract": {"type": "notice", "deposit": deposit, "notice": notice}})
    }

    fn read(versions: &[Value]) -> Option<Vec<NoticeRecord>> {
        notices(&Vec::deserialize(&Value::from(versions)).unwrap())
    }

    #[test]
    fn reconstructs_notices() {
        let document = |given, withdraws| json!({"given": february(given), "withdraws": february(withdraws), "minor": 500});
        let notice = |given, withdraws, back: Option<i8>| NoticeRecord {
            given: february(given),
            withdraws: february(withdraws),
            minor: 500,
            cancelled: back.map(|day| NoticeCancellation::at_end_of(february(day))),
        };
        let first = document(3, 10);
        let second = document(10, 17);
        let opened = version_on(1, 10, None, &[]);
        let current = version_on(3, 10, Some(&first), &[]);

        // Versions after the notice, and the expected notices.
        for (later, expected) in [
            (vec![], Some(vec![notice(3, 10, None)])),
            (
                vec![version_on(5, 5, Some(&first), &[])],
                Some(vec![notice(3, 10, None)]),
            ),
            (
                vec![version_on(5, 10, None, &[&first])],
                Some(vec![notice(3, 10, Some(5))]),
            ),
            (
                vec![version_on(10, 5, None, &[])],
                Some(vec![notice(3, 10, None)]),
            ),
            (
                vec![version_on(10, 10, None, &[&first])],
                Some(vec![notice(3, 10, Some(10))]),
            ),
            (
                vec![version_on(11, 5, None, &[])],
                Some(vec![notice(3, 10, None)]),
            ),
            (
                vec![version_on(10, 5, Some(&second), &[])],
                Some(vec![notice(3, 10, None), notice(10, 17, None)]),
            ),
            (
                vec![version_on(12, 10, None, &[&first, &document(12, 19)])],
                Some(vec![notice(3, 10, None), notice(12, 19, Some(12))]),
            ),
            // Cancellation and withdrawal on the same day are ambiguous.
            (vec![version_on(5, 5, None, &[])], None),
            (vec![json!({"since": february(5), "contract": null})], None),
        ] {
            let all = [&[opened.clone(), current.clone()][..], &later].concat();
            assert_eq!(read(&all), expected, "{later:?}");
        }
    }

    #[test]
    fn same_day_withdrawal_earns_nothing() {
        let kind = json!({"type": "fixed_term"});
        let contract = json!([{"since": february(1), "contract": null}]);
        let agreed = StoredAgreement {
            carried_minor: 0,
            lent_minor: None,
            agreement: None,
            early: None,
            contract: Some(contract),
            is_imported: false,
            takeover: None,
        };

        let class = Class::of("personal-term.saving").unwrap();
        assert_eq!(agreed.product(class, &kind), Some(Product::Plain));
        assert_eq!(
            agreed.product(Class::of("personal-loan").unwrap(), &kind),
            None
        );
    }
}
