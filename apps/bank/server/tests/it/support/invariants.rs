//! Checks ledger invariants across all units by recomputing them from the entries.

use std::collections::BTreeMap;

use tokio_postgres::Client;

use super::World;

/// Recomputed totals of all units.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    /// Sum of all entries of `in_transit`, over all units.
    pub(crate) in_transit: i128,
    /// Sum of all entries of `cash`, over all units.
    pub(crate) cash: i128,
    /// Sum of all entries of `suspense`, over all units.
    pub(crate) suspense: i128,
    /// Sum of all entries of `clearing`, over all units: in-flight interbank payments.
    pub(crate) clearing: i128,
    /// Sum of all entries of `nostro`, over all units.
    pub(crate) nostro: i128,
    /// Sum of all entries of `unreconciled`, over all units.
    pub(crate) unreconciled: i128,
    /// Sum of all customers' balances, over all units.
    pub(crate) customers: i128,
    /// Pending recalls.
    pub(crate) recalls: i64,
    /// Postings by kind and state.
    pub(crate) postings: BTreeMap<(String, String), usize>,
}

impl Audit {
    pub(crate) fn count(&self, kind: &str, state: &str) -> usize {
        self.postings
            .get(&(kind.to_owned(), state.to_owned()))
            .copied()
            .unwrap_or(0)
    }
}

/// Asserts the invariants that must hold at all times.
pub(crate) async fn audit(world: &World) -> Audit {
    let mut audit = Audit::default();
    let mut outgoing = BTreeMap::new();
    let mut arrived = BTreeMap::new();

    // Lock all units to get a consistent snapshot.
    let mut sessions = Vec::new();
    for unit in &world.units {
        let admin = unit.postgres.admin().await;
        admin
            .batch_execute("SET jit = off; BEGIN; LOCK TABLE postings IN EXCLUSIVE MODE")
            .await
            .unwrap();
        sessions.push(admin);
    }

    for session in &sessions {
        audit_unit(session, &mut audit, &mut outgoing, &mut arrived).await;
    }

    // Release the locks.
    drop(sessions);

    // Every arrival matches a sent transfer. Duplicates were checked on insertion.
    for (posting, (amount, _)) in &arrived {
        assert_eq!(
            outgoing.get(posting).map(|(amount, _)| amount),
            Some(amount),
            "{posting} came from nowhere"
        );
    }

    let mut in_flight = 0;
    for (posting, (amount, state)) in &outgoing {
        let arrival = arrived.get(posting).map(|(_, state)| state.as_str());
        let is_in_flight = match (state.as_str(), arrival) {
            ("completed", None) => panic!("{posting} is completed and has not arrived"),
            ("reversed", Some("completed")) => panic!("{posting} is reversed and has arrived"),
            // In flight, outbound or returning.
            ("in_transit", None) | ("completed", Some("reversed")) => true,
            _ => false,
        };
        in_flight += if is_in_flight { i128::from(*amount) } else { 0 };
    }

    assert_eq!(
        audit.in_transit, in_flight,
        "in_transit equals the in-flight transfers"
    );

    let houses = audit.cash
        + audit.in_transit
        + audit.suspense
        + audit.clearing
        + audit.nostro
        + audit.unreconciled;
    assert_eq!(houses + audit.customers, 0, "money is conserved");

    audit
}

/// Amount and state of transfers, by the paying side's posting.
type Transfers = BTreeMap<uuid::Uuid, (i64, String)>;

async fn audit_unit(
    client: &Client,
    audit: &mut Audit,
    outgoing: &mut Transfers,
    arrived: &mut Transfers,
) {
    let mut by_posting: BTreeMap<uuid::Uuid, (i128, usize)> = BTreeMap::new();
    let mut by_account: BTreeMap<String, i128> = BTreeMap::new();
    let sql = "SELECT posting, account, amount_minor, balance_after FROM entries ORDER BY entry";
    for row in client.query(sql, &[]).await.unwrap() {
        let posting: uuid::Uuid = row.get(0);
        let account: String = row.get(1);
        let amount: i64 = row.get(2);
        let sum = by_posting.entry(posting).or_default();
        *sum = (sum.0 + i128::from(amount), sum.1 + 1);

        let balance = by_account.entry(account.clone()).or_default();
        *balance += i128::from(amount);
        if let Some(after) = row.get::<_, Option<i64>>(3) {
            assert_eq!(*balance, i128::from(after), "running balance of {account}");
        }
    }

    for (posting, (sum, count)) in &by_posting {
        assert!(
            *sum == 0 && *count >= 2,
            "{posting} has {count} entries that sum to {sum}"
        );
    }

    let sql = "
        WITH scanned AS (SELECT * FROM entries WHERE balance_after IS NOT NULL)
        SELECT entry FROM ((TABLE scanned EXCEPT ALL TABLE account_entries)
            UNION ALL (TABLE account_entries EXCEPT ALL TABLE scanned)) AS differences";
    assert!(
        client.query(sql, &[]).await.unwrap().is_empty(),
        "the chains and indexes find every entry of an account once"
    );

    audit.cash += by_account.remove("cash").unwrap_or(0);
    audit.in_transit += by_account.remove("in_transit").unwrap_or(0);
    audit.suspense += by_account.remove("suspense").unwrap_or(0);
    audit.unreconciled += by_account.remove("unreconciled").unwrap_or(0);

    let clearing = by_account.remove("clearing").unwrap_or(0);
    audit.clearing += clearing;
    audit.nostro += by_account.remove("nostro").unwrap_or(0);
    for row in client
        .query(
            "SELECT account, balance_minor, limit_minor FROM accounts",
            &[],
        )
        .await
        .unwrap()
    {
        let account: String = row.get(0);
        let balance: i64 = row.get(1);
        let limit: i64 = row.get(2);
        assert_eq!(
            by_account.remove(&account).unwrap_or(0),
            i128::from(balance),
            "balance of {account}"
        );
        assert!(balance >= limit, "{account} is below its limit");

        audit.customers += i128::from(balance);
    }

    assert!(
        by_account.is_empty(),
        "entries of unknown accounts: {by_account:?}"
    );

    let sql = "
        SELECT accounts.account FROM accounts LEFT JOIN holds USING (account) GROUP BY accounts.account
        HAVING held_minor <> coalesce(sum(holds.amount_minor) FILTER (WHERE holds.state = 'open'), 0)";
    assert!(
        client.query(sql, &[]).await.unwrap().is_empty(),
        "held_minor equals the open holds"
    );

    let sql = "SELECT count(*) FROM recalls WHERE state = 'pending'";
    audit.recalls += client.query_one(sql, &[]).await.unwrap().get::<_, i64>(0);

    let mut in_flight = 0;
    let sql = "SELECT posting, kind, posting_state(state, posting), amount_minor, peer_posting FROM postings";
    for row in client.query(sql, &[]).await.unwrap() {
        let posting: uuid::Uuid = row.get(0);
        let kind: String = row.get(1);
        let state: String = row.get(2);
        assert!(
            by_posting.contains_key(&posting),
            "{posting} has no entries"
        );

        if kind == "transfer_out" {
            outgoing.insert(posting, (row.get(3), state.clone()));
        }

        if kind == "transfer_in"
            && let Some(peer) = row.get::<_, Option<uuid::Uuid>>(4)
        {
            assert!(
                arrived.insert(peer, (row.get(3), state.clone())).is_none(),
                "{peer} has arrived twice"
            );
        }

        if kind == "payment_out" && state == "in_transit" {
            in_flight += i128::from(row.get::<_, i64>(3));
        }

        *audit.postings.entry((kind, state)).or_default() += 1;
    }

    assert_eq!(
        clearing, in_flight,
        "clearing equals the in-flight payments"
    );
}
