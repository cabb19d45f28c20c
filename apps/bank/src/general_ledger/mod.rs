//! The general ledger of a unit: what its entries come to per member, branch, currency and code.
//!
//! Payments name no code, and have no entries between branches or members: that would be half as many again, for something that
//! follows from where the accounts are. Here it is worked out: an entry of an account is booked where the account is kept, under what
//! its product is; cash at the branch whose customer brought or took it; what is in transit between units at the centre, which
//! carries it. What the books of two places are off by then is what they owe each other ([`TrialBalance::clear`]).

pub(crate) mod api;
pub(crate) mod settlement;
pub(crate) mod tallies;
mod turnover;
pub(crate) mod vouchers;
pub(crate) mod year;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, PoisonError, RwLock};

use dujiang_bank_general_ledger::{Centre, Code, Entry, Place, Purpose, Side};
use dujiang_bank_parties::{BranchId, MemberId};
use dujiang_sdk::Failure;
use dujiang_types::Money;

use crate::catalog;
use crate::end_of_day::{BANK, books, key, key_of, place, principal};
use crate::ledger::Leg;
use crate::policy::CENTRE;
pub(crate) use turnover::{numbers, of_entries, parts};

/// Where branches and members clear.
pub(crate) fn centre() -> Result<&'static Centre, Failure> {
    static KNOWN: LazyLock<Option<Centre>> = LazyLock::new(|| {
        Some(Centre { member: MemberId::new(CENTRE).ok()?, desk: BranchId::new(CENTRE).ok()? })
    });
    KNOWN.as_ref().ok_or_else(|| Failure::internal("the centre has a malformed name"))
}

/// A line of the general ledger as an entry of a posting.
pub(crate) fn leg(entry: &Entry) -> Leg {
    let minor = if entry.side == Side::Credit { entry.amount.minor } else { -entry.amount.minor };
    Leg { gl: Some(key(entry)), ..Leg::house(BANK, Money::new(minor, entry.amount.currency)) }
}

/// Where an account is in the general ledger, as member/branch/code; given as member/branch/product. That never changes: what is on it
/// would have to be posted from one place to the other.
pub(crate) fn books_of(kept: &str) -> Result<Arc<str>, Failure> {
    // As many as there are products in branches.
    static KNOWN: RwLock<BTreeMap<String, Arc<str>>> = RwLock::new(BTreeMap::new());
    if let Some(books) = KNOWN.read().unwrap_or_else(PoisonError::into_inner).get(kept) {
        return Ok(Arc::clone(books));
    }
    let malformed = || Failure::internal(format!("an account is kept in malformed books: {kept:?}"));
    let mut parts = kept.splitn(3, '/');
    let mut next = || parts.next().ok_or_else(malformed);
    let (place, class) = (place(next()?, next()?)?, catalog::class(next()?));
    let books: Arc<str> = key_of(&place, principal(&place, &class)?).into();
    KNOWN.write().unwrap_or_else(PoisonError::into_inner).insert(kept.to_owned(), Arc::clone(&books));
    Ok(books)
}

/// Where an entry of one of the unit's own accounts is: under what the account is named after. Cash is at the branch whose customer it
/// was, given as what [`books_of`] gives; all else that is between units, members and banks, the centre has. None if that cannot be told.
pub(crate) fn books_of_house(word: &str, customer: Option<&str>) -> Option<String> {
    let purpose = Purpose::named(word)?;
    let place = if purpose == Purpose::Cash {
        let mut parts = customer?.split('/');
        place(parts.next()?, parts.next()?).ok()?
    } else {
        centre().ok()?.place()
    };
    Some(key_of(&place, books().ok()?.chart.for_purpose(purpose)))
}

/// A key's parts: member, branch, code.
fn parse(key: &str) -> Result<(Place, Code), Failure> {
    let malformed =
        || Failure::internal(format!("entries have a malformed key of the general ledger: {key:?}"));
    let parts: Vec<&str> = key.split('/').collect();
    let [member, branch, code] = parts[..] else { return Err(malformed()) };
    Ok((place(member, branch)?, Code::parse(code).map_err(|_| malformed())?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_three_parts() {
        let (place, code) = parse("a/x/201101").unwrap();
        assert_eq!(
            (place.member.as_str(), place.branch.as_str(), code.to_string()),
            ("a", "x", "201101".into())
        );
        for malformed in ["", "a/x", "a/x/20110", "a/x/201101/1", "A/x/201101"] {
            assert!(parse(malformed).is_err(), "{malformed}");
        }
    }
}
