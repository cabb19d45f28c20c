//! Remembers accounts as this instance's batches have written them, so that the next batch need not read them.
//!
//! A batch takes its accounts out of the cache, and puts them back only after its commit. An account that another
//! writer has changed meanwhile has another version, which the batch's write detects.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::conflict_key;
use dujiang_types::{Epoch, UnitId};

use crate::ledger::account::LockedAccount;

/// The limit for all units of an instance: about 30 MB. A full cache starts again empty.
const ACCOUNTS_MAX: usize = 100_000;

/// What a remembered account depends on, besides the version of its row.
#[derive(Debug, Clone, Hash)]
pub(super) struct Origin {
    pub(super) unit: UnitId,
    /// Another epoch can have another database, in which the same version means another row.
    pub(super) epoch: Epoch,
    /// The number of products with limits or fees, which only grows.
    pub(super) products_with_conditions: i64,
}

#[derive(Debug, Default)]
pub(super) struct AccountCache(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Each account with the hash of its [`Origin`].
    accounts: HashMap<AccountNumber, (u64, LockedAccount)>,
    products_with_conditions: HashMap<UnitId, i64>,
}

impl AccountCache {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the accounts from the cache. Returns those that may still be current, and the origin that they assume.
    pub(super) fn take(
        &self,
        unit: &UnitId,
        epoch: Epoch,
        numbers: &[AccountNumber],
    ) -> (Origin, Vec<LockedAccount>) {
        let mut state = self.state();
        let origin = Origin {
            unit: unit.clone(),
            epoch,
            products_with_conditions: state
                .products_with_conditions
                .get(unit)
                .map_or(0, |count| *count),
        };

        let current = conflict_key(&origin);
        let accounts = numbers
            .iter()
            .filter_map(|number| state.accounts.remove(number))
            .filter_map(|(hash, account)| (hash == current).then_some(account))
            .collect();
        (origin, accounts)
    }

    /// Remembers committed accounts, except those whose rules need more than their row.
    pub(super) fn put(&self, origin: Origin, accounts: Vec<LockedAccount>) {
        let hash = conflict_key(&origin);
        let mut state = self.state();
        state
            .products_with_conditions
            .insert(origin.unit, origin.products_with_conditions);
        if state.accounts.len() + accounts.len() > ACCOUNTS_MAX {
            state.accounts.clear();
        }

        for account in accounts {
            if !account.is_restricted() && account.conditions.is_none() {
                state.accounts.insert(account.number, (hash, account));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::account::test_account;

    fn origin(epoch: u64, products_with_conditions: i64) -> Origin {
        Origin {
            unit: UnitId::new("unit-1").unwrap(),
            epoch: Epoch(epoch),
            products_with_conditions,
        }
    }

    fn balances(cache: &AccountCache, epoch: u64) -> Vec<i64> {
        let numbers = [1, 2].map(|serial| test_account(serial, 0, 0).number);
        let Origin { unit, epoch, .. } = origin(epoch, 0);
        let (_, accounts) = cache.take(&unit, epoch, &numbers);
        accounts
            .iter()
            .map(|account| account.balance_minor)
            .collect()
    }

    #[test]
    fn account_is_taken_once() {
        let cache = AccountCache::default();
        cache.put(origin(1, 0), vec![test_account(1, 10, 0)]);
        assert_eq!(
            [balances(&cache, 1), balances(&cache, 1)],
            [vec![10], vec![]]
        );
    }

    #[test]
    fn new_epoch_or_new_conditions_outdate_an_account() {
        let cache = AccountCache::default();
        cache.put(origin(1, 0), vec![test_account(1, 10, 0)]);
        assert!(balances(&cache, 2).is_empty());

        cache.put(origin(2, 0), vec![test_account(1, 10, 0)]);
        cache.put(origin(2, 1), vec![test_account(2, 20, 0)]);
        assert_eq!(balances(&cache, 2), [20]);
    }
}
