//! The chart of accounts and general ledger (GL) keys, which have the form `member/branch/code`.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, PoisonError, RwLock};

use dujiang_bank_domain::end_of_day::PostingRules;
use dujiang_bank_domain::end_of_day::posting::AccountRef;
use dujiang_bank_domain::general_ledger::{
    BookingEntity, Centre, Chart, ChartError, Code, Entry, Event, Mapping, MappingError,
    ProductClass, Purpose,
};
use dujiang_bank_domain::parties::{BranchId, MemberId};
use dujiang_bank_domain::{Currency, Money};
use dujiang_sdk::Failure;

use super::errors::internal_error;

static TABLES: LazyLock<Result<(Chart, Mapping), TablesError>> = LazyLock::new(|| {
    let chart = Chart::standard()?;
    let mapping = Mapping::standard(&chart)?;
    Ok((chart, mapping))
});

/// The member ID of the group's settlement centre, through which the members clear with each other. The centre has no
/// customers.
pub(crate) const CENTRE: &str = "0000";

/// An error in the built-in chart of accounts, or in the built-in mapping from business events to general ledger codes.
#[derive(Debug, thiserror::Error)]
enum TablesError {
    #[error(transparent)]
    Chart(#[from] ChartError),
    #[error(transparent)]
    Mapping(#[from] MappingError),
}

/// The chart of accounts and posting rules, validated on first use.
pub(crate) fn accounting_rules() -> Result<PostingRules<'static>, Failure> {
    let (chart, mapping) = TABLES.as_ref().map_err(|error| {
        Failure::internal(format!(
            "invalid chart of accounts or posting rules: {error}"
        ))
    })?;
    Ok(PostingRules { chart, mapping })
}

/// Parses a stored member and branch.
pub(crate) fn booking_entity(member: &str, branch: &str) -> Result<BookingEntity, Failure> {
    let malformed = |_| Failure::internal("an account has a malformed member or branch");
    let member = MemberId::new(member).map_err(malformed)?;
    Ok(BookingEntity {
        member,
        branch: BranchId::new(branch).map_err(malformed)?,
    })
}

/// Returns the general ledger code that holds the balances of a product class's accounts, such as personal current
/// accounts, in this branch. Fails for an unknown class.
pub(crate) fn principal_code(place: &BookingEntity, class: &ProductClass) -> Result<Code, Failure> {
    // A cash deposit of any amount credits that code.
    let [_, credit] = accounting_rules()?
        .mapping
        .entries(
            Event::CashDeposit,
            place,
            class,
            None,
            Money::new(1, Currency::CNY),
        )
        .map_err(|error| internal_error(&error))?;

    Ok(credit.code)
}

/// The general ledger code that carries an account's balance.
pub(crate) fn principal_code_of(end: &AccountRef) -> Result<Code, Failure> {
    principal_code(&end.entity, &end.product)
}

/// The general ledger class of a product: the part of its code before the dot.
pub(crate) fn product_class(code: &str) -> ProductClass {
    ProductClass::new(code.split('.').next().unwrap_or(code))
}

/// Returns the key under which an entry is summed in the general ledger: `member/branch/code`.
pub(crate) fn entry_gl_key(entry: &Entry) -> String {
    gl_key(&entry.entity, entry.code)
}

/// Formats a general ledger key: `member/branch/code`.
pub(crate) fn gl_key(place: &BookingEntity, code: Code) -> String {
    format!("{}/{}/{code}", place.member, place.branch)
}

/// Returns the group's settlement centre, through which branches and member credit unions clear with each other. Both
/// its member ID and the branch ID of the clearing desks are `0000`.
pub(crate) fn centre() -> Result<&'static Centre, Failure> {
    static CACHE: LazyLock<Option<Centre>> = LazyLock::new(|| {
        Some(Centre {
            member: MemberId::new(CENTRE).ok()?,
            desk: BranchId::new(CENTRE).ok()?,
        })
    });
    CACHE
        .as_ref()
        .ok_or_else(|| Failure::internal("the centre has a malformed name"))
}

/// Maps an account's `member/branch/product` to its general ledger key, `member/branch/code`. The result never changes,
/// so it is cached.
pub(crate) fn account_gl_key(location: &str) -> Result<Arc<str>, Failure> {
    // Bounded by the number of products times branches.
    static CACHE: RwLock<BTreeMap<String, Arc<str>>> = RwLock::new(BTreeMap::new());
    if let Some(key) = CACHE
        .read()
        .unwrap_or_else(PoisonError::into_inner)
        .get(location)
    {
        return Ok(Arc::clone(key));
    }

    let malformed = || Failure::internal(format!("malformed member/branch/product {location:?}"));
    let mut parts = location.splitn(3, '/');
    let mut next = || parts.next().ok_or_else(malformed);
    let place = booking_entity(next()?, next()?)?;
    let class = product_class(next()?);
    let key: Arc<str> = gl_key(&place, principal_code(&place, &class)?).into();
    CACHE
        .write()
        .unwrap_or_else(PoisonError::into_inner)
        .insert(location.to_owned(), Arc::clone(&key));

    Ok(key)
}

/// Derives the general ledger key (`member/branch/code`) of the internal account `name`, such as `cash`. Cash belongs
/// to the branch in the general ledger key `customer`, and all other internal accounts to the centre. Returns `None`
/// for an unknown name, and for cash without a valid `customer`.
pub(crate) fn internal_gl_key(name: &str, customer: Option<&str>) -> Option<String> {
    let purpose = Purpose::from_name(name)?;
    let place = if purpose == Purpose::Cash {
        let mut parts = customer?.split('/');
        booking_entity(parts.next()?, parts.next()?).ok()?
    } else {
        centre().ok()?.entity()
    };

    Some(gl_key(
        &place,
        accounting_rules().ok()?.chart.for_purpose(purpose),
    ))
}

/// Splits a general ledger key, `member/branch/code`, into the booking entity (member and branch) and the code.
pub(crate) fn parse_gl_key(key: &str) -> Result<(BookingEntity, Code), Failure> {
    let malformed = || Failure::internal(format!("malformed general ledger key {key:?}"));
    let parts: Vec<&str> = key.split('/').collect();
    let [member, branch, code] = parts[..] else {
        return Err(malformed());
    };

    Ok((
        booking_entity(member, branch)?,
        Code::parse(code).map_err(|_| malformed())?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_gl_keys() {
        let (place, code) = parse_gl_key("a/x/201101").unwrap();
        assert_eq!(
            (
                place.member.as_str(),
                place.branch.as_str(),
                code.to_string()
            ),
            ("a", "x", "201101".into())
        );

        for malformed in ["", "a/x", "a/x/20110", "a/x/201101/1", "A/x/201101"] {
            assert!(parse_gl_key(malformed).is_err(), "{malformed}");
        }
    }
}
