//! Injects every kind of ledger violation into real databases and expects the checker to report exactly
//! those.

use std::time::Duration;

use dujiang_bank_tools::verify::{Options, Rule, UnitSource, verify};

use crate::fixture::{BORDER, Fixture, account, copy, server, unit, uuid};
use crate::postgres::TestPostgres;

/// Inserts a well-formed transfer with the amount MINOR and the key KEY.
const TRANSFER_AGAIN: &str = "
    INSERT INTO postings VALUES ('00000000-0000-7000-8000-000000000099', 'transfer', 'completed', '{a}', '{b}', MINOR,
        'CNY', '', KEY);
    INSERT INTO entries (posting, account, amount_minor, currency, balance_after) VALUES
        ('00000000-0000-7000-8000-000000000099', '{a}', -MINOR, 'CNY', 800 - MINOR),
        ('00000000-0000-7000-8000-000000000099', '{b}', MINOR, 'CNY', MINOR);
    UPDATE accounts SET balance_minor = balance_minor - MINOR WHERE account = '{a}';
    UPDATE accounts SET balance_minor = balance_minor + MINOR WHERE account = '{b}';";

fn transfer_again(minor: i64, key: &str) -> String {
    TRANSFER_AGAIN
        .replace("MINOR", &minor.to_string())
        .replace("KEY", &format!("'{key}'"))
}

/// Name, unit, SQL and the exact set of rules that must be reported.
#[expect(clippy::too_many_lines, reason = "one list")]
fn injections() -> Vec<(&'static str, u8, String, Vec<Rule>)> {
    let set = |table: &str, assignment: &str, condition: &str| {
        format!("UPDATE {table} SET {assignment} WHERE {condition}")
    };
    let posting = |number, assignment: &str| {
        set(
            "postings",
            assignment,
            &format!("posting = '{}'", uuid(number)),
        )
    };

    let drop_posting = |number| {
        let id = uuid(number);
        format!(
            "DELETE FROM entries WHERE posting = '{id}'; DELETE FROM postings WHERE posting = '{id}';"
        )
    };
    vec![
        // A lost commit, as after promoting a lagging replica.
        (
            "lost",
            1,
            format!("{} UPDATE accounts SET balance_minor = balance_minor - 1000 WHERE account = '{{a}}';
                UPDATE entries SET balance_after = balance_after - 1000 WHERE account = '{{a}}'", drop_posting(1)),
            vec![Rule::AcknowledgedMissing, Rule::BelowLimit],
        ),
        ("doubled", 1, transfer_again(5, "k-deposit"), vec![Rule::Altered, Rule::Duplicated]),
        ("rejected", 1, transfer_again(5, "k-rejected"), vec![Rule::Altered, Rule::RejectedPresent]),
        ("invented", 1, transfer_again(5, "from-nowhere"), vec![Rule::NotInJournal]),
        ("customer", 2, "INSERT INTO customers VALUES ('stranger')".into(), vec![Rule::NotInJournal]),
        (
            "account",
            1,
            format!("INSERT INTO accounts VALUES ('{}', 'c1', 'CNY', 0, 0)", account(3, 9)),
            vec![Rule::NotInJournal],
        ),
        ("imported_here", 1, set("accounts", "import_id = 'two', legacy_number = '620002'", "true"), vec![Rule::ImportedTwice]),
        ("imported_elsewhere", 1, set("accounts", "import_id = 'two', legacy_number = '620001'", "account = '{a}'"),
            vec![Rule::ImportedTwice]),
        ("import_discarded", 1, set("accounts", "import_id = 'abandoned', legacy_number = '620001'", "account = '{b}'"), vec![]),
        ("unbooked_discrepancy", 1, "INSERT INTO discrepancies VALUES ('unreconciled', 5, 'CNY')".into(), vec![Rule::DiscrepancyMismatch]),
        ("missing_correction", 1, "INSERT INTO discrepancies VALUES ('cash', 5, 'CNY', 'book', gen_random_uuid())".into(),
            vec![Rule::DiscrepancyMismatch]),
        ("unreconciled_credit", 2, "UPDATE entries SET account = 'unreconciled', balance_after = NULL WHERE amount_minor > 0;
            UPDATE accounts SET balance_minor = 0; INSERT INTO discrepancies VALUES ('unreconciled', 200, 'CNY')".into(), vec![]),
        ("closed", 2, "DELETE FROM customers".into(), vec![Rule::AcknowledgedMissing, Rule::Misplaced]),
        ("limit", 1, set("accounts", "limit_minor = 1", "account = '{b}'"), vec![Rule::Altered, Rule::BelowLimit]),
        (
            "moved",
            1,
            format!("UPDATE accounts SET account = '{0}' WHERE account = '{{b}}';
                UPDATE entries SET account = '{0}' WHERE account = '{{b}}';
                UPDATE postings SET to_account = '{0}' WHERE to_account = '{{b}}'", account(BORDER, 5)),
            vec![Rule::AcknowledgedMissing, Rule::Altered, Rule::Misplaced],
        ),
        ("balance", 1, set("accounts", "balance_minor = 799", "account = '{a}'"),
            vec![Rule::BalanceMismatch, Rule::MoneyNotConserved]),
        ("history", 1, set("entries", "balance_after = 0", "balance_after = 900"), vec![Rule::BalanceMismatch]),
        (
            "cash",
            1,
            set("entries", "amount_minor = -1001", "account = 'cash'"),
            vec![Rule::PostingUnbalanced, Rule::PostingMalformed, Rule::MoneyNotConserved],
        ),
        ("amount", 1, posting(1, "amount_minor = 999"), vec![Rule::Altered, Rule::PostingMalformed]),
        ("payee", 1, posting(3, "to_account = '{b}'"), vec![Rule::Altered, Rule::TransferMismatch]),
        ("kind", 1, posting(2, "kind = 'gift'"), vec![Rule::Altered, Rule::PostingMalformed]),
        ("currency", 1, set("entries", "currency = 'JPY'", "account = '{b}'"),
            vec![Rule::PostingUnbalanced, Rule::PostingMalformed, Rule::OrphanEntry]),
        ("stray", 1, format!("DELETE FROM postings WHERE posting = '{}'", uuid(1)),
            vec![Rule::AcknowledgedMissing, Rule::OrphanEntry]),
        ("unreversed", 1, posting(2, "state = 'completed'"), vec![Rule::ReversalMismatch]),
        ("reversed", 1, posting(4, &format!("reverses = '{}'", uuid(77))),
            vec![Rule::Altered, Rule::PostingMalformed, Rule::ReversalMismatch]),
        ("pending", 1, format!("{}; UPDATE outbox.history SET is_pending = true WHERE id = '{}'",
            posting(3, "state = 'sent'"), uuid(3)), vec![Rule::NotSettled]),
        ("message", 1, format!("{}; DELETE FROM outbox.history", posting(3, "state = 'in_transit'")),
            vec![Rule::TransferMismatch, Rule::NotSettled]),
        ("pruned", 1, "DELETE FROM outbox.history".into(), vec![]),
        // Recalled and debited from the payee, but never refunded.
        (
            "taken_back",
            2,
            format!("INSERT INTO postings VALUES ('{0}', 'reversal', 'completed', '{{far}}', NULL, 200, 'CNY', '',
                  NULL, NULL, '{1}');
                INSERT INTO entries (posting, account, amount_minor, currency, balance_after) VALUES
                  ('{0}', '{{far}}', -200, 'CNY', 0), ('{0}', 'in_transit', 200, 'CNY', NULL);
                UPDATE postings SET state = 'reversed' WHERE posting = '{1}';
                UPDATE accounts SET balance_minor = 0", uuid(103), uuid(101)),
            vec![Rule::NotSettled],
        ),
        // Marked completed without a settlement posting.
        ("cleared", 1, posting(55, "state = 'completed'"), vec![Rule::ClearingMismatch]),
        (
            "settled_twice",
            1,
            format!("INSERT INTO postings VALUES ('{0}', 'payment_settled', 'completed', 'x', NULL, 15, 'CNY', '', NULL, '{1}');
                INSERT INTO entries (posting, account, amount_minor, currency) VALUES
                  ('{0}', 'clearing', -15, 'CNY'), ('{0}', 'nostro', 15, 'CNY')", uuid(56), uuid(51)),
            vec![Rule::ClearingMismatch],
        ),
        // The counterparty rejected it.
        ("contradicted", 1, posting(51, "to_account = '999999999999/6222-5'"), vec![Rule::ClearingMismatch]),
        ("unanswered", 1, posting(55, "to_account = '999999999999/6222-1'"), vec![Rule::NotSettled]),
        (
            "paid_back_twice",
            1,
            format!("INSERT INTO postings VALUES ('{0}', 'payment_in', 'completed', '{2}', NULL, 20, 'CNY', '', NULL, '{1}');
                INSERT INTO entries (posting, account, amount_minor, currency, balance_after) VALUES
                  ('{0}', 'nostro', -20, 'CNY', NULL), ('{0}', '{2}', 20, 'CNY', 70);
                INSERT INTO payments_in SELECT '{0}', bank_ids, transaction_id FROM payments_in WHERE posting = '{3}';
                UPDATE accounts SET balance_minor = 70 WHERE account = '{2}'", uuid(64), uuid(65), account(4, 7), uuid(62)),
            vec![Rule::ClearingMismatch, Rule::DuplicatePayment],
        ),
        ("from_nowhere", 1, "UPDATE payments_in SET transaction_id = 'B1' WHERE bank_ids[1] = '999999999999'".into(),
            vec![Rule::ClearingMismatch]),
        // Debited and never credited.
        (
            "vanished",
            2,
            format!("{} UPDATE accounts SET balance_minor = 0", drop_posting(101)),
            vec![Rule::TransferMismatch],
        ),
        // Credited twice.
        (
            "twice",
            2,
            format!("INSERT INTO postings VALUES ('{0}', 'transfer_in', 'completed', '{{far}}', NULL, 200, 'CNY', '',
                  NULL, '{1}');
                INSERT INTO entries (posting, account, amount_minor, currency, balance_after) VALUES
                  ('{0}', 'in_transit', -200, 'CNY', NULL), ('{0}', '{{far}}', 200, 'CNY', 400);
                UPDATE accounts SET balance_minor = 400", uuid(102), uuid(3)),
            vec![Rule::InTransitMismatch, Rule::TransferMismatch],
        ),
        ("orphan", 2, posting(101, &format!("peer_posting = '{}'", uuid(88))),
            vec![Rule::InTransitMismatch, Rule::TransferMismatch, Rule::UnmatchedCredit]),
        ("shrunk", 2, "UPDATE postings SET amount_minor = 150; UPDATE accounts SET balance_minor = 150;
            UPDATE entries SET amount_minor = sign(amount_minor) * 150;
            UPDATE entries SET balance_after = 150 WHERE balance_after = 200".into(),
            vec![Rule::InTransitMismatch, Rule::TransferMismatch]),
    ]
}

/// Further credits beside the fixture's incoming payment, which is in the first unit.
fn payment_injections() -> Vec<(&'static str, u8, String, Vec<Rule>)> {
    let credit =
        |values: &str| format!("INSERT INTO payments_in VALUES ('{}', {values})", uuid(98));
    vec![
        (
            "same_bank",
            1,
            credit("ARRAY['TESTCNBJXXX'], 'x', NULL"),
            vec![Rule::DuplicatePayment],
        ),
        (
            "same_transaction",
            2,
            credit("ARRAY['102651000015'], 'x', 'v'"),
            vec![Rule::DuplicatePayment],
        ),
        (
            "same_uetr",
            2,
            credit("ARRAY['PCBCCNBJ'], 'y', 'U'"),
            vec![Rule::DuplicatePayment],
        ),
        (
            "other_bank",
            2,
            credit("ARRAY['PCBCCNBJ'], 'x', NULL"),
            vec![],
        ),
    ]
}

/// Injections that concern holds.
fn hold_injections() -> Vec<(&'static str, u8, String, Vec<Rule>)> {
    let set = |table: &str, assignment: &str, condition: &str| {
        format!("UPDATE {table} SET {assignment} WHERE {condition}")
    };
    vec![
        (
            "held",
            1,
            set("accounts", "held_minor = 0", "account = '{a}'"),
            vec![Rule::HoldMismatch],
        ),
        (
            "let_go",
            1,
            format!(
                "UPDATE holds SET state = 'open' WHERE hold = '{}'",
                uuid(21)
            ),
            vec![Rule::Altered, Rule::HoldMismatch],
        ),
        (
            "unheld",
            1,
            format!(
                "DELETE FROM holds WHERE hold = '{}'; {}",
                uuid(20),
                set("accounts", "held_minor = 0", "account = '{a}'")
            ),
            vec![Rule::AcknowledgedMissing],
        ),
        (
            "captured_twice",
            1,
            format!(
                "INSERT INTO holds SELECT '{}', account, amount_minor, currency, state, 'k', capture
            FROM holds WHERE hold = '{}'",
                uuid(23),
                uuid(22)
            ),
            vec![Rule::HoldMismatch, Rule::NotInJournal],
        ),
        (
            "captured_more",
            1,
            set("holds", "amount_minor = 199", "state = 'captured'"),
            vec![Rule::Altered, Rule::HoldMismatch],
        ),
        (
            "captured_by_nothing",
            1,
            set("holds", "capture = NULL", "state = 'captured'"),
            vec![Rule::Altered, Rule::HoldMismatch],
        ),
    ]
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn detects_every_injected_violation() {
    let fixture = Fixture::new().await;
    let journal = fixture.journal();
    let clean = fixture.check("ok", None, &journal).await;
    assert!(clean.is_clean(), "{:#?}", clean.violations);
    let counted = clean.journal.unwrap();
    assert_eq!(
        (counted.operations, counted.acknowledged, counted.rejected),
        (7, 4, 1)
    );
    assert_eq!(
        (
            counted.unknown_done,
            counted.unknown_not_done,
            counted.returned
        ),
        (1, 1, 1)
    );

    for (name, unit, sql, mut expected) in injections()
        .into_iter()
        .chain(hold_injections())
        .chain(payment_injections())
    {
        let report = fixture.check(name, Some((unit, &sql)), &journal).await;
        let mut matches: Vec<_> = report
            .violations
            .iter()
            .map(|violation| violation.rule)
            .collect();
        matches.sort_unstable();
        matches.dedup();
        expected.sort_unstable();
        assert_eq!(matches, expected, "{name}: {:#?}", report.violations);
    }
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn unknown_operation_may_execute_once() {
    let fixture = Fixture::new().await;
    let journal = fixture.journal();
    let once = transfer_again(7, "k-unknown");
    let report = fixture.check("once", Some((1, &once)), &journal).await;
    assert!(report.is_clean(), "{:#?}", report.violations);
    assert_eq!(report.journal.unwrap().unknown_done, 2);

    let twice = format!("{once} {}", once.replace("0000000099", "0000000098"));
    let report = fixture.check("twice", Some((1, &twice)), &journal).await;
    assert!(
        report
            .violations
            .iter()
            .any(|violation| violation.rule == Rule::Duplicated)
    );
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn fails_without_primary() {
    let postgres = TestPostgres::start().await;
    let server = server(&postgres, "dc", "nothing_here");
    let sources = [UnitSource {
        unit: unit(1),
        slots: vec![],
        servers: vec![server],
    }];
    let options = Options {
        complete_history: false,
        settle: Duration::ZERO,
        ..Options::default()
    };

    let error = verify(&sources, None, options, |_| {}).await.unwrap_err();
    assert!(
        error.to_string().starts_with("unit-1 has no primary"),
        "{error}"
    );
}

#[tokio::test]
async fn detects_split_brain() {
    let fixture = Fixture::new().await;
    let operator = fixture.postgres.connect("postgres").await;
    let mut servers = Vec::new();
    for (dc, epoch) in [("old", 1), ("new", 2)] {
        copy(&operator, 2, dc).await;
        let client = fixture.postgres.connect(dc).await;
        client
            .execute("UPDATE dujiang.fence SET epoch = $1", &[&i64::from(epoch)])
            .await
            .unwrap();
        servers.push(server(&fixture.postgres, dc, dc));
    }

    let sources = [UnitSource {
        unit: unit(2),
        slots: vec!["8192-16383".parse().unwrap()],
        servers,
    }];
    let options = Options {
        complete_history: false,
        settle: Duration::ZERO,
        ..Options::default()
    };

    let report = verify(&sources, None, options, |_| {}).await.unwrap();
    assert_eq!(report.units[&unit(2)].epoch, 2);

    let split_brains: Vec<_> = report
        .violations
        .iter()
        .filter(|violation| violation.rule == Rule::SplitBrain)
        .collect();
    assert!(
        split_brains.len() == 1 && split_brains[0].message.contains("old"),
        "{split_brains:?}"
    );
}

#[tokio::test]
#[ignore = "extended: starts PostgreSQL"]
async fn accepts_uninitialized_unit() {
    let fixture = Fixture::new().await;
    let operator = fixture.postgres.connect("postgres").await;
    copy(&operator, 2, "unused").await;

    let client = fixture.postgres.connect("unused").await;
    let check = async || {
        let slots = vec!["8192-16383".parse().unwrap()];
        let servers = vec![server(&fixture.postgres, "dc", "unused")];
        let sources = [UnitSource {
            unit: unit(2),
            slots,
            servers,
        }];
        let options = Options {
            complete_history: false,
            settle: Duration::ZERO,
            ..Options::default()
        };

        verify(&sources, None, options, |_| {}).await
    };

    client
        .batch_execute("DROP SCHEMA outbox CASCADE")
        .await
        .unwrap();
    assert!(check().await.is_err(), "a partial schema is an error");

    client
        .batch_execute("DROP TABLE customers, accounts, postings, entries, holds, recalls")
        .await
        .unwrap();

    let report = check().await.unwrap();
    assert!(
        report.is_clean() && !report.units[&unit(2)].initialized,
        "{report:?}"
    );
}
