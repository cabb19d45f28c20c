//! Trial balances by member, branch, currency and GL code, with 128-bit sums.

use std::collections::BTreeMap;

use crate::general_ledger::chart::{Chart, Code, Purpose, Side};
use crate::general_ledger::mapping::{BookingEntity, Entry};
use crate::money::Currency;
use crate::parties::{BranchId, MemberId};

/// The sum of the debits and the sum of the credits on a general ledger line, in minor units.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Turnover {
    /// Sum of debits.
    pub debits: i128,
    /// Sum of credits.
    pub credits: i128,
}

impl Turnover {
    /// Returns the balance, positive for debit.
    pub fn balance(self) -> i128 {
        self.debits - self.credits
    }

    fn add(&mut self, other: Self) {
        self.debits += other.debits;
        self.credits += other.credits;
    }
}

/// The internal clearing centre, through which the member credit unions settle what they owe each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Centre {
    /// The member that holds the other members' settlement accounts.
    pub member: MemberId,
    /// The branch ID of the clearing desk, the branch through which a member credit union's other branches clear. The
    /// ID is the same in every member.
    pub desk: BranchId,
}

impl Centre {
    /// Returns a member credit union's clearing desk: the branch through which its other branches settle with each
    /// other and with the clearing centre.
    pub fn desk(&self, member: &MemberId) -> BookingEntity {
        BookingEntity {
            member: member.clone(),
            branch: self.desk.clone(),
        }
    }

    /// Returns the booking entity in which the clearing centre books its side of settlements: the clearing desk of the
    /// member that acts as the centre.
    pub fn entity(&self) -> BookingEntity {
        self.desk(&self.member)
    }
}

/// An entry that cannot be added to a trial balance.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum TrialError {
    /// The entry's general ledger code is a header account, or is not in the chart of accounts.
    #[error("entry of member {}, branch {} uses non-postable GL code {code}", entity.member, entity.branch)]
    Code {
        /// The member credit union and the branch of the rejected entry.
        entity: BookingEntity,
        code: Code,
    },
    /// The amount is not positive.
    #[error("entry of member {}, branch {} on {code} has a non-positive amount", entity.member, entity.branch)]
    Amount {
        /// The member credit union and the branch of the entry whose amount is not positive.
        entity: BookingEntity,
        code: Code,
    },
}

/// A booking entity and currency whose total debits and total credits differ in the trial balance.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("ledger {}/{} in {currency} is unbalanced by {difference_minor} minor units", entity.member, entity.branch)]
pub struct Imbalance {
    /// The member credit union and branch whose debits and credits differ.
    pub entity: BookingEntity,
    /// Currency.
    pub currency: Currency,
    /// The total debits minus the total credits of the booking entity in this currency, in minor units.
    pub difference_minor: i128,
}

/// Debit and credit totals per booking entity, currency and GL code.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrialBalance {
    lines: BTreeMap<(BookingEntity, Currency, Code), Turnover>,
}

impl TrialBalance {
    /// Sums entries. Fails on non-postable codes and non-positive amounts.
    pub fn of<'a>(
        chart: &Chart,
        entries: impl IntoIterator<Item = &'a Entry>,
    ) -> Result<Self, TrialError> {
        let mut trial = Self::default();
        for entry in entries {
            let entity = || entry.entity.clone();
            if !chart.is_postable(entry.code) {
                return Err(TrialError::Code {
                    entity: entity(),
                    code: entry.code,
                });
            }

            if entry.amount.minor <= 0 {
                return Err(TrialError::Amount {
                    entity: entity(),
                    code: entry.code,
                });
            }

            let line = trial
                .lines
                .entry((entity(), entry.amount.currency, entry.code))
                .or_default();
            match entry.side {
                Side::Debit => line.debits += i128::from(entry.amount.minor),
                Side::Credit => line.credits += i128::from(entry.amount.minor),
            }
        }

        Ok(trial)
    }

    /// Adds the trial balance of another unit or day.
    pub fn merge(&mut self, other: &Self) {
        for (key, turnover) in &other.lines {
            self.lines.entry(key.clone()).or_default().add(*turnover);
        }
    }

    /// Adds clearing lines to the trial balance for what branches and member credit unions owe each other, derived from
    /// each booking entity's imbalance.
    ///
    /// Postings sum to zero, so an entity's imbalance is its position against the others: a branch holds it with its
    /// member's clearing desk, and each desk with the centre. A real imbalance remains at the centre.
    pub fn clear(&mut self, chart: &Chart, centre: &Centre) {
        let branches = chart.for_purpose(Purpose::Interbranch);
        let members = chart.for_purpose(Purpose::Intermember);
        let mut owed: BTreeMap<(BookingEntity, Currency, Code), i128> = BTreeMap::new();
        for Imbalance {
            entity,
            currency,
            difference_minor,
        } in self.imbalances()
        {
            let desk = centre.desk(&entity.member);
            for (from, to, code) in [
                (&entity, &desk, branches),
                (&desk, &centre.entity(), members),
            ] {
                if from != to {
                    *owed.entry((from.clone(), currency, code)).or_default() -= difference_minor;
                    *owed.entry((to.clone(), currency, code)).or_default() += difference_minor;
                }
            }
        }

        for (key, minor) in owed.into_iter().filter(|(_, minor)| *minor != 0) {
            let turnover = Turnover {
                debits: minor.max(0),
                credits: (-minor).max(0),
            };
            self.lines.entry(key).or_default().add(turnover);
        }
    }

    /// Returns each member credit union's net position against the clearing centre, in minor units per currency.
    /// Positive means that the member is owed money. Zero positions and the centre's own position are left out.
    pub fn positions(
        &self,
        chart: &Chart,
        centre: &Centre,
    ) -> BTreeMap<(MemberId, Currency), i128> {
        let code = chart.for_purpose(Purpose::Intermember);
        let mut positions = BTreeMap::new();
        for (entity, currency, _, turnover) in self.lines().filter(|line| line.2 == code) {
            if entity.member != centre.member {
                *positions
                    .entry((entity.member.clone(), currency))
                    .or_default() += turnover.balance();
            }
        }

        positions.retain(|_, minor| *minor != 0);
        positions
    }

    /// Iterates over the trial balance's lines: the debit and credit totals of each booking entity, currency and
    /// general ledger code.
    pub fn lines(&self) -> impl Iterator<Item = (&BookingEntity, Currency, Code, Turnover)> {
        self.lines
            .iter()
            .map(|((entity, currency, code), turnover)| (entity, *currency, *code, *turnover))
    }

    /// Returns every entity and currency whose debits and credits differ.
    pub fn imbalances(&self) -> Vec<Imbalance> {
        let mut sums: BTreeMap<(&BookingEntity, Currency), i128> = BTreeMap::new();
        for (entity, currency, _, turnover) in self.lines() {
            *sums.entry((entity, currency)).or_default() += turnover.balance();
        }

        let unbalanced = sums
            .into_iter()
            .filter(|(_, difference_minor)| *difference_minor != 0);
        unbalanced
            .map(|((entity, currency), difference_minor)| Imbalance {
                entity: entity.clone(),
                currency,
                difference_minor,
            })
            .collect()
    }
}
