//! Reads owners and mandates and applies [`Principal::reach`], in the transaction of the operation being authorized.

use std::collections::{HashMap, HashSet};

use dujiang_bank_domain::{AccountNumber, BankCode};
use dujiang_sdk::{Failure, Problem, Transaction};
use serde::{Deserialize, Serialize};

use super::principal::{Mode, Owner, Principal, PrincipalType, Resource};

const ACCOUNT: &str = "SELECT customer, member FROM accounts WHERE account = $1";
const CUSTOMER: &str =
    "SELECT customer, home_member(customers) AS member FROM customers WHERE customer = $1";
/// Selects the customers who hold a mandate for the accounts `$1` on the open day, as a legal representative,
/// authorised signatory or guardian. A mandate covers only the accounts at the member that recorded the mandate.
/// A guardianship ends when the ward comes of age (Civil Code, article 39). For a holder in another unit, see
/// [`super::representatives`].
///
/// `only_row` permits an index scan of `business_day`. The cost of a disabled sequential scan would distort the plan.
const MANDATES: &str = "
    SELECT account, holder_customer
    FROM accounts JOIN customers USING (customer) JOIN relations USING (customer), business_day
    WHERE account = ANY($1) AND accounts.member = home_member(customers) AND holder_customer IS NOT NULL
        AND relations.kind IN ('legal_representative', 'authorised_signatory', 'guardian')
        AND only_row AND from_day <= day AND (until_day IS NULL OR until_day >= day)
        AND (relations.kind <> 'guardian' OR incapable OR birth_date + interval '18 years' > day)
        AND may_represent(holder_customer)";

/// An access to be authorized: a caller, the account that the caller wants to use, and the account's owner, which has
/// already been read.
pub(crate) struct AccountUse<'a> {
    pub(crate) principal: &'a Principal,
    pub(crate) account: AccountNumber,
    /// The account's owner; `None` if the account does not exist.
    pub(crate) owner: Option<&'a Owner>,
}

/// Authorizes each of `uses`, and returns the denials by their index in `uses`; an empty map means that all are
/// allowed. The database is queried at most once, and only if a customer uses another customer's account, to look for a
/// mandate such as a guardian's.
pub(crate) async fn denials(
    tx: &Transaction,
    mode: Mode,
    uses: &[AccountUse<'_>],
) -> Result<HashMap<usize, Problem>, Failure> {
    let foreign = uses.iter().filter(|used| {
        used.principal.kind() == PrincipalType::Customer
            && used.principal.reach(mode, used.owner, false).is_err()
    });
    let foreign: Vec<String> = foreign.map(|used| used.account.to_string()).collect();
    let mut mandates = HashSet::<(String, String)>::new();

    if !foreign.is_empty() {
        for row in tx.query(MANDATES, &[&foreign]).await? {
            mandates.insert((row.try_get("account")?, row.try_get("holder_customer")?));
        }
    }

    let denials = uses.iter().enumerate().filter_map(
        |(
            index,
            AccountUse {
                principal,
                account,
                owner,
            },
        )| {
            let has_mandate = !mandates.is_empty()
                && mandates.contains(&(account.to_string(), principal.claims().sub.clone()));
            Some((index, principal.reach(mode, *owner, has_mandate).err()?))
        },
    );

    Ok(denials.collect())
}

/// Fails with `identity.forbidden` unless the principal may access the resource in the given mode.
pub(crate) async fn authorize(
    tx: &Transaction,
    principal: &Principal,
    mode: Mode,
    resource: Resource<'_>,
) -> Result<(), Failure> {
    if principal.is_group_wide(mode) {
        return Ok(());
    }

    let owner = owner(tx, resource).await?;
    let Resource::Account(account) = resource else {
        return principal
            .reach(mode, owner.as_ref(), false)
            .map_err(Failure::Rejected);
    };

    let uses = [AccountUse {
        principal,
        account,
        owner: owner.as_ref(),
    }];
    match denials(tx, mode, &uses).await?.remove(&0) {
        Some(denial) => Err(Failure::Rejected(denial)),
        // Another member could open the account before the write runs.
        None if owner.is_none() && mode == Mode::Write => Err(Failure::rejected(
            BankCode::AccountNotFound,
            format!("account {account} was not found"),
        )),
        None => Ok(()),
    }
}

/// Describes which members' accounts an officer or a channel may change. Sent with a message that debits an account in
/// another unit, so that the receiving unit can authorize the debit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Delegation {
    group_wide: bool,
    member: Option<String>,
}

impl Delegation {
    pub(crate) fn of(principal: &Principal) -> Self {
        Self {
            group_wide: principal.is_group_wide(Mode::Write),
            member: principal.member().map(str::to_owned),
        }
    }

    /// True if the sender may debit an account of this owner. The receiving unit makes this check, because only that
    /// unit knows the account's member.
    pub(crate) fn reaches(&self, owner: &Owner) -> bool {
        self.group_wide || owner.member == self.member
    }
}

/// Reads the owner of an account, customer or member. Returns `None` if the account or customer does not exist.
async fn owner(tx: &Transaction, resource: Resource<'_>) -> Result<Option<Owner>, Failure> {
    let row = match resource {
        Resource::Account(account) => tx.query_opt(ACCOUNT, &[&account.to_string()]).await?,
        Resource::Customer(customer) => tx.query_opt(CUSTOMER, &[&customer]).await?,
        Resource::Member(member) => {
            return Ok(Some(Owner {
                customer: None,
                member: Some(member.to_owned()),
            }));
        }
    };
    row.map(|row| {
        Ok(Owner {
            customer: row.try_get("customer")?,
            member: row.try_get("member")?,
        })
    })
    .transpose()
}
