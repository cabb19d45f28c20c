//! Tests of year-end closing.

use dujiang_bank_auditor::audit;
use dujiang_bank_auditor::input::Kind;
use jiff::civil::date;
use serde_json::json;

use super::teller::Teller;
use super::{audit_input, await_closed, count, cut_off, until_open};
use crate::general_ledger::{balance, trial};
use crate::support::{World, amount, fresh_key};

#[tokio::test]
async fn closes_year_exactly_once() {
    let mut world = World::new(1).await;
    let admin = world.units[0].postgres.admin().await;
    let last = date(2025, 12, 31);
    let teller = Teller::new(&admin, date(2025, 12, 30)).await;
    let accounts = teller.open_accounts(8).await;
    let cash: Vec<_> = accounts
        .iter()
        .map(|account| (account.as_str(), 900_000_000, 0))
        .collect();
    teller.pay(&cash).await;
    let rent = json!({"branch": "0001", "text": "rent", "entries": [
        {"code": "660101", "side": "debit", "amount": amount(3_000)},
        {"code": "100101", "side": "credit", "amount": amount(3_000)}]});
    let booked = world
        .post("/v1/members/0001/vouchers", &fresh_key(), rent)
        .await;
    assert_eq!(booked.status, 201, "{booked:?}");
    until_open(&world, &admin, last).await;
    assert_eq!(
        count(
            &admin,
            "SELECT count(*) FROM postings WHERE kind = 'year_end'"
        )
        .await,
        0
    );

    // Recovery after a crash also closes the year.
    cut_off(&world, last).await;
    world.units[0].bank.kill();
    world.units[0].bank.start().await;
    await_closed(&world, last).await;
    let ends = "
        SELECT count(*) FROM postings WHERE kind = 'year_end' AND booking_day = '2026-01-01' AND value_day = '2025-12-31'";
    let entities = "SELECT count(DISTINCT (member, branch)) FROM accounts";
    assert_eq!(
        count(&admin, ends).await,
        count(&admin, entities).await,
        "one for each branch"
    );

    let before = trial(&world, "unit-1", "?day=2025-12-31").await;
    let after = trial(&world, "unit-1", "?day=2025-12-31&year_closed=true").await;
    assert!(
        before["balanced"] == true && after["balanced"] == true,
        "{after:#}"
    );
    for entity in ["0001/0001", "0001/0002", "0002/0002"] {
        let spent = balance(&before, entity, "641101") + balance(&before, entity, "660101");
        assert!(
            spent > 0 && balance(&before, entity, "410401") == 0,
            "{entity} {before:#}"
        );
        assert_eq!(
            balance(&after, entity, "410401"),
            spent,
            "a loss of {entity}"
        );
        assert_eq!(
            balance(&after, entity, "641101") + balance(&after, entity, "660101"),
            0,
            "{entity}"
        );
    }
    let any = world.gateway.missing_account_of("unit-1");
    for query in ["year_closed=true", "day=2025-12-30&year_closed=true"] {
        let rejected = world
            .get(&format!("/v1/accounts/{any}/trial-balance?{query}"))
            .await;
        assert_eq!(rejected.brief(), (409, "day.rejected"), "{query}");
    }

    until_open(&world, &admin, date(2026, 1, 3)).await;
    let mut input = audit_input::load(&admin).await;
    let report = audit(&input);
    assert!(
        report.is_clean(),
        "{:#?}",
        &report.findings[..report.findings.len().min(20)]
    );
    assert!(report.coverage.closed_results > 6, "{:?}", report.coverage);
    input.entries.retain(|entry| entry.kind != Kind::YearEnd);
    assert!(
        audit(&input).counts.contains_key("year.closed"),
        "a year that was not closed is found"
    );
}
