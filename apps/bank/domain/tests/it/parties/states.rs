//! Tests of account and party states against the documentation tables, and of account blocks.

use std::collections::BTreeMap;

use dujiang_bank_domain::parties::party_state::{PartyAction, PartyState, PartyTransition};
use dujiang_bank_domain::parties::state::{
    AccountAction, AccountPosition, AccountState, Block, BlockReason, BlockScope, Lifecycle,
    LifecycleTransition, StateError,
};
use dujiang_bank_domain::{Currency, Money};
use jiff::civil::{Date, date};
use proptest::prelude::*;

const TODAY: Date = date(2026, 11, 23);
const DOCUMENT: &str = include_str!("../../../../../../docs/bank/customers.md");

fn yuan(minor: i64) -> Money {
    Money::new(minor, Currency::CNY)
}

const EMPTY: AccountPosition = AccountPosition {
    balance: Money {
        minor: 0,
        currency: Currency::CNY,
    },
    has_pending_items: false,
};

/// The cells of a table by row and column.
fn table(mark: &str) -> BTreeMap<(String, String), String> {
    let (_, rest) = DOCUMENT.split_once(&format!("<!-- {mark}")).expect(mark);
    let rows = rest
        .lines()
        .skip_while(|line| !line.starts_with('|'))
        .take_while(|line| line.starts_with('|'));
    let cells = |line: &str| {
        line.trim_matches('|')
            .split('|')
            .map(|cell| cell.trim().to_owned())
            .collect::<Vec<_>>()
    };

    let rows: Vec<_> = rows.map(cells).collect();
    let mut table = BTreeMap::new();
    for row in &rows[2..] {
        for (column, cell) in rows[0].iter().zip(row).skip(1) {
            table.insert((row[0].clone(), column.clone()), cell.clone());
        }
    }

    table
}

fn yes(permitted: bool) -> String {
    if permitted { "yes" } else { "no" }.to_owned()
}

fn block(id: u32, scope: BlockScope) -> Block {
    Block {
        id,
        scope,
        reason: BlockReason::Bank,
        note: "疑似诈骗".into(),
        amount: None,
        from: TODAY,
        until: None,
    }
}

#[test]
fn account_permissions_match_readme() {
    let mut expected = BTreeMap::new();
    for action in AccountAction::ALL {
        for lifecycle in Lifecycle::ALL {
            let state = AccountState::from_parts(lifecycle, Vec::new());
            let permitted = state.permits(action, TODAY).is_ok();
            expected.insert(
                (lifecycle.name().to_owned(), action.name().to_owned()),
                yes(permitted),
            );
        }
        for scope in BlockScope::ALL {
            let state = AccountState::from_parts(Lifecycle::Active, vec![block(1, scope)]);
            let row = format!("active, {}", scope.name());
            expected.insert(
                (row, action.name().to_owned()),
                yes(state.permits(action, TODAY).is_ok()),
            );
        }
    }

    assert_eq!(table("account-table"), expected);
}

#[test]
fn lifecycle_and_blocks_both_apply() {
    for lifecycle in Lifecycle::ALL {
        for scope in BlockScope::ALL {
            for action in AccountAction::ALL {
                let state = AccountState::from_parts(lifecycle, vec![block(1, scope)]);
                let permitted = lifecycle.permits(action) && !scope.forbids(action);
                assert_eq!(
                    state.permits(action, TODAY).is_ok(),
                    permitted,
                    "{lifecycle:?} {scope:?} {action:?}"
                );
            }
        }
    }
}

#[test]
fn transitions_match_readme() {
    let mut expected = BTreeMap::new();
    for lifecycle in Lifecycle::ALL {
        for step in LifecycleTransition::ALL {
            let mut state = AccountState::from_parts(lifecycle, Vec::new());
            let cell = match state.transition(step, EMPTY, TODAY) {
                Ok(()) => state.lifecycle().name(),
                Err(rejection) => {
                    assert_eq!(
                        (rejection, state.lifecycle()),
                        (StateError::InvalidTransition(lifecycle, step), lifecycle)
                    );
                    "-"
                }
            };
            expected.insert(
                (lifecycle.name().to_owned(), step.name().to_owned()),
                cell.to_owned(),
            );
        }
    }

    assert_eq!(table("life-table"), expected);
}

#[test]
fn party_permissions_match_readme() {
    let mut expected = BTreeMap::new();
    for state in PartyState::ALL {
        let mut cell = |name: &str, action| {
            expected.insert(
                (state.name().to_owned(), name.to_owned()),
                yes(state.permits(action)),
            );
        };
        cell("open", PartyAction::Open);
        cell("amend", PartyAction::Amend);

        for action in AccountAction::ALL {
            cell(action.name(), PartyAction::Account(action));
        }
    }

    assert_eq!(table("party-table"), expected);
}

#[test]
fn enforces_party_transitions() {
    use PartyState as S;
    use PartyTransition as T;

    let steps = [T::Verify, T::Suspend, T::Resume, T::End, T::Close];
    let allowed = [
        (S::Pending, T::Verify, S::Active),
        (S::Pending, T::Close, S::Closed),
        (S::Active, T::Suspend, S::Suspended),
        (S::Active, T::End, S::Ended),
        (S::Active, T::Close, S::Closed),
        (S::Suspended, T::Suspend, S::Suspended),
        (S::Suspended, T::Resume, S::Active),
        (S::Suspended, T::End, S::Ended),
        (S::Ended, T::Close, S::Closed),
    ];

    for state in S::ALL {
        for step in steps {
            let expected = allowed
                .iter()
                .find(|(from, transition, _)| (*from, *transition) == (state, step))
                .map(|(_, _, next)| *next);
            assert_eq!(state.transition(step), expected, "{state:?} {step:?}");
        }
    }
}

#[test]
fn closure_requires_empty_account() {
    let close = |state: &AccountState, rest| {
        state
            .clone()
            .transition(LifecycleTransition::Close, rest, TODAY)
    };
    let state = AccountState::from_parts(Lifecycle::Closing, Vec::new());
    assert_eq!(close(&state, EMPTY), Ok(()));

    for minor in [1, -1] {
        let rest = AccountPosition {
            balance: yuan(minor),
            ..EMPTY
        };
        assert_eq!(
            close(&state, rest),
            Err(StateError::NonZeroBalance(yuan(minor)))
        );
    }

    assert_eq!(
        close(
            &state,
            AccountPosition {
                has_pending_items: true,
                ..EMPTY
            }
        ),
        Err(StateError::PendingItems)
    );

    let mut blocked = state.clone();
    blocked
        .block(Block {
            until: Some(TODAY),
            ..block(7, BlockScope::Credits)
        })
        .unwrap();
    assert_eq!(close(&blocked, EMPTY), Err(StateError::StillBlocked(7)));

    let tomorrow = TODAY.tomorrow().unwrap();
    assert_eq!(
        blocked.transition(LifecycleTransition::Close, EMPTY, tomorrow),
        Ok(()),
        "the block has expired"
    );
    assert!(
        blocked.block(block(8, BlockScope::All)).is_err(),
        "a closed account is not blocked"
    );
}

#[test]
fn frozen_amounts_accumulate() {
    let mut state = AccountState::from_parts(Lifecycle::Active, Vec::new());
    for (id, minor) in [(1, 300), (2, 200)] {
        let court = Block {
            reason: BlockReason::Authority,
            amount: Some(yuan(minor)),
            until: Some(date(2027, 11, 22)),
            note: "(2026)川1425执123号".into(),
            ..block(id, BlockScope::Debits)
        };
        state.block(court).unwrap();
    }

    let frozen = |day| state.permits(AccountAction::Debit, day);
    assert_eq!(frozen(TODAY), Ok(Some(yuan(500))));
    assert_eq!(frozen(date(2027, 11, 23)), Ok(None), "after the last day");
    assert_eq!(frozen(date(2026, 11, 22)), Ok(None), "before the first");
    assert!(matches!(
        state.permits(AccountAction::Closing, TODAY),
        Err(StateError::Blocked { id: 1, .. })
    ));

    assert!(
        state.lift(1, BlockReason::Bank).is_err(),
        "the bank cannot lift a legal freeze"
    );
    assert_eq!(state.lift(1, BlockReason::Authority).unwrap().id, 1);
    assert_eq!(
        state.lift(1, BlockReason::Authority),
        Err(StateError::BlockNotFound(1))
    );
    assert_eq!(
        state.permits(AccountAction::Debit, TODAY),
        Ok(Some(yuan(200)))
    );
}

#[test]
fn rejects_invalid_blocks() {
    let authority = Block {
        reason: BlockReason::Authority,
        ..block(1, BlockScope::Debits)
    };
    let bad = [
        authority.clone(),
        Block {
            until: Some(date(2027, 11, 24)),
            ..authority
        },
        Block {
            until: Some(date(2026, 11, 22)),
            ..block(1, BlockScope::All)
        },
        Block {
            amount: Some(yuan(0)),
            ..block(1, BlockScope::Debits)
        },
        Block {
            amount: Some(yuan(1)),
            ..block(1, BlockScope::All)
        },
        Block {
            note: " ".into(),
            ..block(1, BlockScope::All)
        },
        Block {
            note: "x".repeat(141),
            ..block(1, BlockScope::All)
        },
    ];

    for block in bad {
        let mut state = AccountState::opened();
        assert!(
            matches!(state.block(block.clone()), Err(StateError::InvalidBlock(_))),
            "{block:?}"
        );
        assert!(state.blocks().is_empty());
    }

    let mut state = AccountState::opened();
    assert!((0..20).all(|id| state.block(block(id, BlockScope::All)).is_ok()));
    assert!(state.block(block(3, BlockScope::All)).is_err());
    assert!(state.block(block(20, BlockScope::All)).is_err());
}

#[test]
fn detects_inactivity() {
    let state = AccountState::from_parts(Lifecycle::Active, Vec::new());
    assert!(!state.is_idle(date(2025, 11, 24), TODAY));
    assert!(state.is_idle(date(2025, 11, 23), TODAY));
    assert!(
        !AccountState::from_parts(Lifecycle::Closing, Vec::new()).is_idle(date(2020, 1, 1), TODAY)
    );
}

proptest! {
    /// After any transitions and blocks, debits require an active account and unfrozen funds.
    #[test]
    fn frozen_funds_cannot_be_debited(
        steps in prop::collection::vec(prop::sample::select(LifecycleTransition::ALL.to_vec()), 0..8),
        held in prop::collection::vec(1..1000_i64, 0..5),
    ) {
        let mut state = AccountState::opened();
        for step in steps {
            let _ = state.transition(step, EMPTY, TODAY);
        }
        for (id, minor) in (0..).zip(&held) {
            let _ = state.block(Block { amount: Some(yuan(*minor)), ..block(id, BlockScope::Debits) });
        }
        let frozen: i64 = state.blocks().iter().filter_map(|block| block.amount).map(|amount| amount.minor).sum();
        let is_active = state.lifecycle() == Lifecycle::Active;
        let expected = is_active.then(|| (frozen > 0).then(|| yuan(frozen)));
        prop_assert_eq!(state.permits(AccountAction::Debit, TODAY).ok(), expected);
    }
}
