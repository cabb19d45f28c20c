//! Fixed-term deposits (Regulations on Savings, State Council decree 107 of 1992; PBC Yinfa (2005) 129).
//!
//! The rate is fixed at opening. Early withdrawals and days after maturity earn the demand rate of the
//! withdrawal date; the remaining principal keeps the contract rate.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::money::Money;
use crate::rules::calendar::{BusinessDayConvention, BusinessDays, add_months, months_and_days};
use crate::rules::terms::BalanceBasis;
use crate::rules::withdrawal::{InterestBreakdown, RateReason, check_available};
use crate::rules::{DayCount, Interest, Rate, RuleError};

/// How the interest days of a fixed-term deposit are counted, on a 360-day year. The central bank's notice Yinfa (2005)
/// 129 permits either method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TermCount {
    /// Each whole month counts as 30 interest days, and the remaining days are counted one by one.
    WholeMonths,
    /// Every calendar day of the deposit counts as one interest day.
    ActualDays,
}

/// A fixed-term deposit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FixedDeposit {
    /// Remaining principal.
    pub principal: Money,
    /// First interest-bearing day.
    pub opened: Date,
    /// Term in months.
    pub months: u16,
    /// Annual contract rate.
    pub rate: Rate,
    /// Whether the term's interest days are counted as 30 per whole month or as calendar days.
    pub count: TermCount,
    /// Whether the fraction of a major unit earns interest.
    #[serde(default, skip_serializing_if = "BalanceBasis::is_exact")]
    pub balance_basis: BalanceBasis,
    /// The maturity date, if it was moved to a business day; `None` if the deposit matures `months` months after
    /// `opened`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends: Option<Date>,
}

impl FixedDeposit {
    /// Returns the maturity date, including any adjustment for a holiday. The maturity date itself no longer earns the
    /// contract rate.
    pub fn maturity(&self) -> Result<Date, RuleError> {
        self.ends.map_or_else(|| self.unadjusted_maturity(), Ok)
    }

    /// Returns the maturity date before business-day adjustment.
    fn unadjusted_maturity(&self) -> Result<Date, RuleError> {
        add_months(self.opened, i32::from(self.months))
    }

    /// Returns the deposit with its maturity, and thus its interest days, adjusted under `convention`.
    pub fn adjust_maturity(
        &self,
        convention: Option<BusinessDayConvention>,
        calendar: &BusinessDays,
    ) -> Result<Self, RuleError> {
        let Some(convention) = convention else {
            return Ok(self.clone());
        };

        let term = self.unadjusted_maturity()?;
        let ends = Some(calendar.adjust(term, convention)?).filter(|ends| *ends != term);
        Ok(Self {
            ends,
            ..self.clone()
        })
    }

    /// Computes the itemized interest on a withdrawal of the principal `minor` on `on`, without changing the deposit.
    /// An early withdrawal, and days after maturity, earn `current`, the demand deposit rate of that day. Fails unless
    /// the amount is positive and available.
    pub fn withdraw(
        &self,
        minor: i64,
        on: Date,
        current: Rate,
    ) -> Result<InterestBreakdown, RuleError> {
        check_available(minor, self.principal.minor)?;
        if on < self.opened {
            return Err(RuleError::InvalidDateRange {
                from: self.opened,
                to: on,
            });
        }

        let minor = self
            .balance_basis
            .of(Money::new(minor, self.principal.currency));
        let matures = self.maturity()?;
        let mut earned = InterestBreakdown::default();

        // A withdrawal on or after the unadjusted maturity is not early.
        if on < matures.min(self.unadjusted_maturity()?) {
            earned.add_days(RateReason::Early, minor, current, (self.opened, on))?;
        } else {
            let to = matures.min(on);
            let days = self.count.days(self.opened, to)?;
            earned.add(
                RateReason::Agreed,
                minor,
                self.rate,
                (self.opened, to),
                days,
            )?;
            earned.add_days(RateReason::Overdue, minor, current, (to, on))?;
        }

        Ok(earned)
    }

    /// Returns the part of a withdrawal's interest that was earned before `day`.
    pub(crate) fn earned_before(
        &self,
        earned: &InterestBreakdown,
        day: Date,
    ) -> Result<Interest, RuleError> {
        let mut sum = Interest::ZERO;
        for part in &earned.parts {
            let count = match part.reason {
                RateReason::Agreed => self.count,
                _ => TermCount::ActualDays,
            };
            let days = count.days(part.from, day.clamp(part.from, part.to))?;
            let minor_days = i128::from(part.minor) * i128::from(days);
            sum = sum.plus(Interest::earned(
                minor_days,
                part.rate,
                DayCount::Act360.year(),
            )?)?;
        }

        Ok(sum)
    }

    /// Returns the interest accrued before `on`, assuming the deposit is held to maturity.
    pub fn accrued(&self, on: Date) -> Result<Interest, RuleError> {
        let to = on.clamp(self.opened, self.maturity()?);
        let minor = self.balance_basis.of(self.principal);
        let minor_days = i128::from(minor) * i128::from(self.count.days(self.opened, to)?);
        Interest::earned(minor_days, self.rate, DayCount::Act360.year())
    }

    /// Rolls principal and net interest over into a new term of the same length at `rate`.
    pub fn renew(&self, net_interest: Money, rate: Rate) -> Result<Self, RuleError> {
        let principal = self.principal.checked_add(net_interest)?;
        Ok(Self {
            principal,
            opened: self.maturity()?,
            rate,
            ends: None,
            ..self.clone()
        })
    }
}

impl TermCount {
    fn days(self, from: Date, to: Date) -> Result<i32, RuleError> {
        Ok(match self {
            Self::ActualDays => DayCount::Act360.days(from, to),
            Self::WholeMonths => {
                let (months, odd_days) = months_and_days(from, to)?;
                months * 30 + odd_days
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;
    use crate::money::Currency;

    fn deposit(count: TermCount) -> FixedDeposit {
        FixedDeposit {
            principal: Money::new(10_000_000, Currency::CNY),
            opened: date(2024, 2, 29),
            months: 12,
            rate: "1.5%".parse().unwrap(),
            count,
            balance_basis: BalanceBasis::MinorUnits,
            ends: None,
        }
    }

    #[test]
    fn applies_demand_rate_outside_term() {
        let current = "0.2%".parse().unwrap();
        let whole = deposit(TermCount::WholeMonths);
        assert_eq!(whole.maturity(), Ok(date(2025, 2, 28)));

        // (day, fen of interest): a year is 1500 yuan; a day at the current rate 10,000,000 · 0.002 / 360 = 55.5 fen.
        let cases = [
            (date(2024, 2, 29), 0),
            (date(2024, 3, 1), 56),
            (date(2025, 2, 27), 20_222),
            (date(2025, 2, 28), 150_000),
            (date(2025, 3, 30), 151_667),
        ];
        for (on, fen) in cases {
            let earned = whole.withdraw(10_000_000, on, current).unwrap();
            assert_eq!(earned.interest_minor(), Ok(fen), "{on}");
        }

        // 365 actual days of 360.
        let actual = deposit(TermCount::ActualDays)
            .withdraw(10_000_000, date(2025, 2, 28), current)
            .unwrap();
        assert_eq!(actual.interest_minor(), Ok(152_083));
    }

    #[test]
    fn partial_withdrawal_keeps_contract_rate() {
        let whole = deposit(TermCount::WholeMonths);
        let current = "0.2%".parse().unwrap();
        let early = whole
            .withdraw(4_000_000, date(2024, 8, 29), current)
            .unwrap();
        assert_eq!(
            (early.parts[0].reason, early.parts[0].days),
            (RateReason::Early, 182)
        );
        assert_eq!(early.interest_minor(), Ok(4044));

        let rest = FixedDeposit {
            principal: Money::new(6_000_000, Currency::CNY),
            ..whole.clone()
        };
        let at_term = rest
            .withdraw(6_000_000, date(2025, 2, 28), current)
            .unwrap();
        assert_eq!(at_term.interest_minor(), Ok(90_000));
        assert!(
            rest.withdraw(6_000_001, date(2025, 2, 28), current)
                .is_err()
        );
        assert!(rest.withdraw(0, date(2025, 2, 28), current).is_err());
        assert!(rest.withdraw(1, date(2024, 2, 28), current).is_err());
    }

    #[test]
    fn accrual_reaches_maturity_interest() {
        for count in [TermCount::WholeMonths, TermCount::ActualDays] {
            let deposit = deposit(count);
            let mut before = Interest::ZERO;
            let mut day = deposit.opened;
            while day <= date(2025, 3, 2) {
                let accrued = deposit.accrued(day).unwrap();
                assert!(accrued >= before, "{count:?} {day}");
                before = accrued;
                day = day.tomorrow().unwrap();
            }

            let paid = deposit
                .withdraw(10_000_000, date(2025, 2, 28), Rate::ZERO)
                .unwrap();
            assert_eq!(Ok(before), paid.exact());
            assert_eq!(deposit.accrued(deposit.opened), Ok(Interest::ZERO));
        }
    }

    #[test]
    fn adjusts_maturity_for_holidays() {
        use BusinessDayConvention::{Following, ModifiedFollowing, Preceding};
        // Friday, 28 February 2025, is a holiday; Monday, 3 March, is a business day.
        let calendar = BusinessDays {
            closed: [date(2025, 2, 28)].into(),
            ..BusinessDays::default()
        };
        let current = "0.2%".parse().unwrap();

        // A day at 1.5 % is 10,000,000 · 0.015 / 360 = 416.7 fen.
        for (convention, ends, fen) in [
            (None, date(2025, 2, 28), 150_000),
            (Some(Following), date(2025, 3, 3), 151_250),
            (Some(ModifiedFollowing), date(2025, 2, 27), 149_583),
            (Some(Preceding), date(2025, 2, 27), 149_583),
        ] {
            let deposit = deposit(TermCount::WholeMonths)
                .adjust_maturity(convention, &calendar)
                .unwrap();
            assert_eq!(deposit.maturity(), Ok(ends), "{convention:?}");

            let earned = deposit.withdraw(10_000_000, ends, current).unwrap();
            assert_eq!(earned.interest_minor(), Ok(fen), "{convention:?}");
            assert_eq!(deposit.accrued(ends), earned.exact(), "{convention:?}");

            let renewed = deposit
                .renew(Money::new(0, Currency::CNY), current)
                .unwrap();
            assert_eq!(
                (renewed.opened, renewed.ends),
                (ends, None),
                "{convention:?}"
            );
        }

        // A withdrawal between the unadjusted and the adjusted maturity is not early.
        let longer = deposit(TermCount::WholeMonths)
            .adjust_maturity(Some(Following), &calendar)
            .unwrap();
        for (on, reason) in [
            (date(2025, 2, 27), RateReason::Early),
            (date(2025, 3, 1), RateReason::Agreed),
        ] {
            assert_eq!(
                longer.withdraw(1_000, on, current).unwrap().parts[0].reason,
                reason,
                "{on}"
            );
        }
    }

    #[test]
    fn major_units_ignore_fen() {
        // A year of 10,000.99 yuan at 2.43 %.
        for (balance_basis, fen) in [
            (BalanceBasis::MinorUnits, 24_302),
            (BalanceBasis::MajorUnits, 24_300),
        ] {
            let deposit = FixedDeposit {
                principal: Money::new(1_000_099, Currency::CNY),
                rate: "2.43%".parse().unwrap(),
                balance_basis,
                ..deposit(TermCount::WholeMonths)
            };
            let matures = deposit.maturity().unwrap();
            let earned = deposit.withdraw(1_000_099, matures, Rate::ZERO).unwrap();
            assert_eq!(earned.interest_minor(), Ok(fen));
            assert_eq!(deposit.accrued(matures), earned.exact());

            let renewed = deposit.renew(Money::new(fen, Currency::CNY), deposit.rate);
            assert_eq!(renewed.unwrap().balance_basis, balance_basis);
        }
    }

    #[test]
    fn renewal_starts_at_maturity() {
        let renewed = deposit(TermCount::WholeMonths)
            .renew(Money::new(150_000, Currency::CNY), "1.1%".parse().unwrap())
            .unwrap();
        assert_eq!(
            (renewed.opened, renewed.principal.minor),
            (date(2025, 2, 28), 10_150_000)
        );
        assert_eq!(renewed.maturity(), Ok(date(2026, 2, 28)));
    }
}
