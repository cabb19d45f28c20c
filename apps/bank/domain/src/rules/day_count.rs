//! Day count conventions.

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

/// Day count convention (2006 ISDA Definitions, section 4.16). Includes the start date, excludes the end
/// date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DayCount {
    /// Actual/360 (paragraph e), used by the PBC's accumulated-balance method.
    #[serde(rename = "ACT/360")]
    Act360,
    /// Actual/365 Fixed (paragraph d): interest counts the actual calendar days, and every year has 365 days, even a
    /// leap year.
    #[serde(rename = "ACT/365F")]
    Act365F,
    /// 30/360 bond basis (paragraph f): D1 = 31 becomes 30; D2 = 31 becomes 30 only if D1 is then 30.
    #[serde(rename = "30/360")]
    Thirty360,
    /// 30E/360 Eurobond basis (paragraph g): day 31 always becomes 30.
    #[serde(rename = "30E/360")]
    ThirtyE360,
}

impl DayCount {
    /// Returns the interest days in `[from, to)`; negative if `to` precedes `from`.
    pub fn days(self, from: Date, to: Date) -> i32 {
        match self {
            Self::Act360 | Self::Act365F => calendar_days(from, to),
            Self::Thirty360 => {
                let first = from.day().min(30);
                let last = if first == 30 {
                    to.day().min(30)
                } else {
                    to.day()
                };
                days_30_360(from, first, to, last)
            }
            Self::ThirtyE360 => days_30_360(from, from.day().min(30), to, to.day().min(30)),
        }
    }

    /// Returns the interest days that `[from, to)` adds to a period beginning on `start`.
    ///
    /// 30/360 is not additive: 15 to 31 January is 16 days and 31 January to 1 February is 1, but 15 January
    /// to 1 February is 16. Counting from `start` lets a period be accrued in arbitrary segments.
    pub fn days_within(self, start: Date, from: Date, to: Date) -> i32 {
        self.days(start, to) - self.days(start, from)
    }

    /// Returns the number of days by which this convention divides an annual rate: 360 or 365.
    pub fn year(self) -> i32 {
        match self {
            Self::Act365F => 365,
            Self::Act360 | Self::Thirty360 | Self::ThirtyE360 => 360,
        }
    }
}

/// Returns the calendar days from `from` to `to`.
pub(crate) fn calendar_days(from: Date, to: Date) -> i32 {
    let days = from.duration_until(to).as_hours() / 24;
    i32::try_from(days).expect("there are fewer than 8 million days between any two dates")
}

fn days_30_360(from: Date, first: i8, to: Date, last: i8) -> i32 {
    360 * (i32::from(to.year()) - i32::from(from.year()))
        + 30 * (i32::from(to.month()) - i32::from(from.month()))
        + (i32::from(last) - i32::from(first))
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::civil::date;

    type Day = (i16, i8, i8);

    /// Examples 1 to 3 of ISDA's "30/360 day count conventions" (22 December 2008): start date, end date,
    /// bond basis days, Eurobond basis days.
    const ISDA: &[(Day, Day, i32, i32)] = &[
        ((2006, 8, 20), (2007, 2, 20), 180, 180),
        ((2007, 2, 20), (2007, 8, 20), 180, 180),
        ((2007, 8, 20), (2008, 2, 20), 180, 180),
        ((2008, 2, 20), (2008, 8, 20), 180, 180),
        ((2008, 8, 20), (2009, 2, 20), 180, 180),
        ((2009, 2, 20), (2009, 8, 20), 180, 180),
        ((2006, 8, 31), (2007, 2, 28), 178, 178),
        ((2007, 2, 28), (2007, 8, 31), 183, 182),
        ((2007, 8, 31), (2008, 2, 29), 179, 179),
        ((2008, 2, 29), (2008, 8, 31), 182, 181),
        ((2008, 8, 31), (2009, 2, 28), 178, 178),
        ((2009, 2, 28), (2009, 8, 31), 183, 182),
        ((2006, 1, 31), (2006, 2, 28), 28, 28),
        ((2006, 1, 30), (2006, 2, 28), 28, 28),
        ((2006, 2, 28), (2006, 3, 3), 5, 5),
        ((2006, 2, 14), (2006, 2, 28), 14, 14),
        ((2006, 9, 30), (2006, 10, 31), 30, 30),
        ((2006, 10, 31), (2006, 11, 28), 28, 28),
        ((2007, 8, 31), (2008, 2, 28), 178, 178),
        ((2008, 2, 28), (2008, 8, 28), 180, 180),
        ((2008, 2, 28), (2008, 8, 30), 182, 182),
        ((2008, 2, 28), (2008, 8, 31), 183, 182),
        ((2007, 2, 26), (2008, 2, 28), 362, 362),
        ((2007, 2, 26), (2008, 2, 29), 363, 363),
        ((2008, 2, 29), (2009, 2, 28), 359, 359),
        ((2008, 2, 28), (2008, 3, 30), 32, 32),
        ((2008, 2, 28), (2008, 3, 31), 33, 32),
    ];

    #[test]
    fn matches_isda_30_360_table() {
        for &(from, to, bond, euro) in ISDA {
            let a = date(from.0, from.1, from.2);
            let b = date(to.0, to.1, to.2);
            assert_eq!(DayCount::Thirty360.days(a, b), bond, "30/360 {a} {b}");
            assert_eq!(DayCount::ThirtyE360.days(a, b), euro, "30E/360 {a} {b}");
        }
    }

    #[test]
    fn actual_days_handle_leap_years() {
        let cases = [
            (date(2023, 2, 28), date(2023, 3, 1), 1),
            (date(2024, 2, 28), date(2024, 3, 1), 2),
            (date(2000, 1, 1), date(2001, 1, 1), 366),
            (date(1900, 1, 1), date(1901, 1, 1), 365),
            (date(2024, 3, 1), date(2024, 2, 29), -1),
            (date(2024, 2, 29), date(2024, 2, 29), 0),
        ];
        for (from, to, days) in cases {
            assert_eq!(DayCount::Act360.days(from, to), days, "{from} {to}");
            assert_eq!(DayCount::Act365F.days(from, to), days, "{from} {to}");
        }

        let all = [
            DayCount::Act360,
            DayCount::Act365F,
            DayCount::Thirty360,
            DayCount::ThirtyE360,
        ];
        assert_eq!(all.map(DayCount::year), [360, 365, 360, 360]);
    }

    #[test]
    fn days_within_is_additive() {
        let start = date(2025, 1, 15);
        let cut = date(2025, 1, 31);
        let end = date(2025, 2, 1);
        let count = DayCount::Thirty360;
        assert_eq!(count.days(start, cut) + count.days(cut, end), 17);
        assert_eq!(count.days(start, end), 16);
        assert_eq!(
            count.days_within(start, start, cut) + count.days_within(start, cut, end),
            16
        );
    }
}
