//! Tests of authorization limits and maker-checker rules.

use dujiang_bank_domain::controls::limits::{
    Channel, CheckerDenial, Decision, LimitRequest, Limits, MakerDenial, Officer, Role, Rule, Tier,
    TransactionType, check,
};
use dujiang_bank_domain::parties::{BranchId, MemberId};
use dujiang_bank_domain::{Currency, Money};
use proptest::prelude::*;

fn officer(id: &str, role: Role, member: &str, branch: &str) -> Officer {
    let member = MemberId::new(member).unwrap();
    let branch = BranchId::new(branch).unwrap();
    Officer {
        id: id.into(),
        role,
        member,
        branch,
    }
}

fn maker(role: Role) -> Officer {
    officer("maker", role, "qingshen", "1")
}

fn order(minor: i64) -> LimitRequest {
    LimitRequest {
        business: TransactionType::CashWithdrawal,
        channel: Channel::Counter,
        amount: Money::new(minor, Currency::CNY),
        member: MemberId::new("qingshen").unwrap(),
    }
}

fn tier(up_to_minor: i64, maker: Role, alone: Option<Role>, checker: Role) -> Tier {
    Tier {
        up_to_minor,
        maker,
        exempt_role: alone,
        checker,
    }
}

/// Up to 50,000 yuan needs no checker, up to 500,000 a senior teller, up to 5,000,000 a branch manager.
fn rule() -> Rule {
    Rule {
        business: TransactionType::CashWithdrawal,
        channel: Channel::Counter,
        currency: Currency::CNY,
        tiers: vec![
            tier(
                5_000_000,
                Role::Teller,
                Some(Role::Teller),
                Role::SeniorTeller,
            ),
            tier(
                50_000_000,
                Role::Teller,
                Some(Role::BranchManager),
                Role::SeniorTeller,
            ),
            tier(500_000_000, Role::SeniorTeller, None, Role::BranchManager),
        ],
        exempt_daily_minor: 20_000_000,
    }
}

#[test]
fn decides_by_amount_role_and_daily_total() {
    let limits = Limits::new(vec![rule()]).unwrap();
    let cases = [
        (Role::Teller, 5_000_000, 0, Decision::Allowed),
        (Role::Teller, 5_000_000, 15_000_000, Decision::Allowed),
        (
            Role::Teller,
            5_000_000,
            15_000_001,
            Decision::NeedsChecker(Role::SeniorTeller),
        ),
        (
            Role::Teller,
            1,
            i64::MAX,
            Decision::NeedsChecker(Role::SeniorTeller),
        ),
        (
            Role::Teller,
            5_000_001,
            0,
            Decision::NeedsChecker(Role::SeniorTeller),
        ),
        (Role::BranchManager, 10_000_000, 0, Decision::Allowed),
        (
            Role::BranchManager,
            20_000_001,
            0,
            Decision::NeedsChecker(Role::BranchManager),
        ),
        (
            Role::Teller,
            50_000_001,
            0,
            Decision::Denied(MakerDenial::RoleTooLow),
        ),
        (
            Role::SeniorTeller,
            50_000_001,
            0,
            Decision::NeedsChecker(Role::BranchManager),
        ),
        (
            Role::HeadOffice,
            500_000_000,
            0,
            Decision::NeedsChecker(Role::HeadOffice),
        ),
        (
            Role::HeadOffice,
            500_000_001,
            0,
            Decision::Denied(MakerDenial::AboveLimit),
        ),
        (
            Role::HeadOffice,
            0,
            0,
            Decision::Denied(MakerDenial::Amount),
        ),
        (
            Role::HeadOffice,
            -1,
            0,
            Decision::Denied(MakerDenial::Amount),
        ),
    ];

    for (role, minor, today, expected) in cases {
        assert_eq!(
            limits.decide(&maker(role), &order(minor), today),
            expected,
            "{role:?} {minor} {today}"
        );
    }

    let dollars = LimitRequest {
        amount: Money::new(1, "USD".parse().unwrap()),
        ..order(1)
    };
    let by_telephone = LimitRequest {
        channel: Channel::Telephone,
        ..order(1)
    };
    let reversal = LimitRequest {
        business: TransactionType::Reversal,
        ..order(1)
    };

    for other in [dollars, by_telephone, reversal] {
        assert_eq!(
            limits.decide(&maker(Role::HeadOffice), &other, 0),
            Decision::Denied(MakerDenial::NoRule)
        );
    }

    let foreign = LimitRequest {
        member: MemberId::new("danling").unwrap(),
        ..order(1)
    };
    assert_eq!(
        limits.decide(&maker(Role::Teller), &foreign, 0),
        Decision::Denied(MakerDenial::OtherMember)
    );
}

#[test]
fn enforces_checker_eligibility() {
    let maker = maker(Role::SeniorTeller);
    let cases = [
        (officer("b", Role::BranchManager, "qingshen", "1"), Ok(())),
        (officer("b", Role::HeadOffice, "qingshen", "1"), Ok(())),
        (officer("b", Role::HeadOffice, "qingshen", "2"), Ok(())),
        (
            officer("b", Role::BranchManager, "qingshen", "2"),
            Err(CheckerDenial::OtherBranch),
        ),
        (
            officer("b", Role::SeniorTeller, "qingshen", "1"),
            Err(CheckerDenial::RoleTooLow),
        ),
        (
            officer("b", Role::HeadOffice, "danling", "1"),
            Err(CheckerDenial::OtherMember),
        ),
        (
            officer("maker", Role::HeadOffice, "qingshen", "1"),
            Err(CheckerDenial::SelfApproval),
        ),
    ];

    for (checker, expected) in cases {
        assert_eq!(
            check(Role::BranchManager, &maker, &checker),
            expected,
            "{checker:?}"
        );
    }

    let manager = officer("m", Role::BranchManager, "qingshen", "1");
    let senior = officer("s", Role::SeniorTeller, "qingshen", "1");
    assert_eq!(
        check(Role::SeniorTeller, &manager, &senior),
        Err(CheckerDenial::RoleTooLow),
        "checker ranks below maker"
    );
    assert_eq!(
        check(
            Role::Teller,
            &senior,
            &officer("t", Role::SeniorTeller, "qingshen", "1")
        ),
        Ok(())
    );
}

#[test]
fn rejects_inconsistent_rules() {
    let good = rule().tiers;
    let with = |tiers: Vec<Tier>| Rule { tiers, ..rule() };
    let bad = [
        with(vec![]),
        with(vec![good[0]; 13]),
        with(vec![good[1], good[0]]),
        with(vec![good[0], good[0]]),
        with(vec![tier(0, Role::Teller, None, Role::SeniorTeller)]),
        with(vec![tier(1, Role::SeniorTeller, None, Role::Teller)]),
        with(vec![tier(
            1,
            Role::SeniorTeller,
            Some(Role::Teller),
            Role::SeniorTeller,
        )]),
        // The larger amount has weaker requirements.
        with(vec![
            tier(1, Role::Teller, None, Role::HeadOffice),
            tier(2, Role::Teller, None, Role::Teller),
        ]),
        with(vec![
            tier(1, Role::Teller, None, Role::Teller),
            tier(2, Role::Teller, Some(Role::Teller), Role::Teller),
        ]),
        Rule {
            exempt_daily_minor: -1,
            ..rule()
        },
    ];

    for rule in bad {
        assert!(Limits::new(vec![rule.clone()]).is_err(), "{rule:?}");
    }

    assert_eq!(Limits::new(vec![rule(), rule()]).unwrap_err().rule, 1);
}

fn role() -> impl Strategy<Value = Role> {
    prop::sample::select(Role::ALL.to_vec())
}

/// Ranks decisions; higher is stricter.
fn strictness(decision: Decision) -> usize {
    match decision {
        Decision::Allowed => 0,
        Decision::NeedsChecker(role) => 1 + role as usize,
        Decision::Denied(_) => 10,
    }
}

proptest! {
    /// A larger amount or daily total never relaxes the decision.
    #[test]
    fn strictness_is_monotonic(
        tiers in prop::collection::vec((1..1000_i64, role(), prop::option::of(role()), role()), 1..6),
        day in 0..2000_i64,
        maker_role in role(),
        small in 1..1100_i64,
        more in 0..1100_i64,
        today in 0..2000_i64,
        later in 0..2000_i64,
    ) {
        let tiers = tiers.into_iter().map(|(up_to, maker, alone, checker)| tier(up_to, maker, alone, checker)).collect();
        let Ok(limits) = Limits::new(vec![Rule { tiers, exempt_daily_minor: day, ..rule() }]) else {
            return Ok(());
        };
        let strict = |minor, today| strictness(limits.decide(&maker(maker_role), &order(minor), today));
        prop_assert!(strict(small, today) <= strict(small + more, today));
        prop_assert!(strict(small, today) <= strict(small, today + later));
    }
}
