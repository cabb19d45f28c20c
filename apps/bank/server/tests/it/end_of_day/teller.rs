//! Fixture that bulk-inserts accounts and cash postings directly into the database.

use std::collections::BTreeMap;

use dujiang_bank_domain::AccountNumber;
use dujiang_types::Slot;
use jiff::ToSpan;
use jiff::civil::Date;
use serde_json::json;
use tokio_postgres::{Client, Error};
use uuid::Uuid;

use crate::support::wait_for;

/// The test products, each as its product code and the general ledger code of its principal. New accounts cycle through
/// the first three.
pub(super) const PRODUCTS: [(&str, &str); 5] = [
    ("personal-current", "201101"),
    ("company-current", "201103"),
    ("personal-current.known", "201101"),
    ("personal-current.elsewhere", "201101"),
    ("personal-current.costly", "201101"),
];

pub(super) struct Teller<'a> {
    admin: &'a Client,
}

impl<'a> Teller<'a> {
    /// Sets the business day and inserts the test products.
    pub(super) async fn new(admin: &'a Client, first: Date) -> Self {
        wait_for("the schema is there", || async {
            admin.query("SELECT FROM turnovers", &[]).await.ok()
        })
        .await;
        admin
            .execute("UPDATE business_day SET day = $1", &[&first])
            .await
            .unwrap();

        let product = |compounds: bool, remainder: &str| {
            json!({"name": "Known", "currency": "CNY", "kind": {"type": "current", "interest": {
                "rate": {"single": {"fixed": "0.72%"}}, "fixing": "each_day", "day_count": "30E/360",
                "settlement": {"quarterly": {"day": 20}}, "compounds": compounds, "balance_basis": "major_units",
                "remainder": remainder, "tax": {"fixed": "20%"}}}})
        };

        for (code, document) in [
            (PRODUCTS[2].0, product(true, "dropped")),
            (PRODUCTS[3].0, product(false, "carried")),
        ] {
            let version =
                "INSERT INTO product_versions (code, version, product) VALUES ($1, 1, $2)";
            admin.execute(version, &[&code, &document]).await.unwrap();
            let launch = "INSERT INTO product_launches (code, launch, version, first_day, audience) VALUES ($1, 1, 1, $2, '{}')";
            admin.execute(launch, &[&code, &first]).await.unwrap();
        }

        Self { admin }
    }

    /// Opens accounts in ascending order across three products, two branches and two members.
    pub(super) async fn open_accounts(&self, count: usize) -> Vec<String> {
        let slot = Slot::new(7).unwrap();
        let number = |index: usize| {
            AccountNumber::new(slot, 500_000 + index as u64)
                .unwrap()
                .to_string()
        };
        let numbers: Vec<String> = (0..count).map(number).collect();
        let products: Vec<&str> = (0..count).map(|index| PRODUCTS[index % 3].0).collect();
        let branches: Vec<&str> = (0..count)
            .map(|index| if index % 5 == 0 { "0002" } else { "0001" })
            .collect();
        let members: Vec<&str> = (0..count)
            .map(|index| if index % 7 == 0 { "0002" } else { "0001" })
            .collect();
        let sql = "INSERT INTO customers (customer, name) VALUES ('many', 'Li Bing') ON CONFLICT DO NOTHING";

        self.admin.batch_execute(sql).await.unwrap();
        let sql = "
            INSERT INTO accounts (account, customer, currency, limit_minor, member, branch, product, product_version)
            SELECT account, 'many', 'CNY', 0, member, branch, product, 1
            FROM unnest($1::text[], $2::text[], $3::text[], $4::text[]) AS new (account, member, branch, product)";
        self.admin
            .execute(sql, &[&numbers, &members, &branches, &products])
            .await
            .unwrap();

        numbers
    }

    /// Posts cash on the open day: (account, amount, value date offset in days).
    pub(super) async fn pay(&self, cash: &[(&str, i64, i32)]) {
        let row = self
            .admin
            .query_one("SELECT day FROM business_day", &[])
            .await
            .unwrap();
        self.pay_on(cash, row.get(0)).await.unwrap();
    }

    /// Posts cash on the given booking day.
    pub(super) async fn pay_on(&self, cash: &[(&str, i64, i32)], day: Date) -> Result<(), Error> {
        self.admin.batch_execute("BEGIN").await?;
        let result = self.insert_postings(cash, day).await;
        self.admin
            .batch_execute(if result.is_ok() { "COMMIT" } else { "ROLLBACK" })
            .await?;
        result
    }

    async fn insert_postings(&self, cash: &[(&str, i64, i32)], day: Date) -> Result<(), Error> {
        let accounts: Vec<&str> = cash.iter().map(|(account, ..)| *account).collect();
        let sql = "
            SELECT account, balance_minor, member || '/' || branch || '/', product FROM accounts
            WHERE account = ANY($1) ORDER BY account FOR NO KEY UPDATE";
        let rows = self.admin.query(sql, &[&accounts]).await?;
        let known: BTreeMap<String, (i64, String, String)> = rows
            .iter()
            .map(|row| (row.get(0), (row.get(1), row.get(2), row.get(3))))
            .collect();

        let numbers = "SELECT nextval('entry_number') FROM generate_series(1, $1::bigint)";
        let numbers = self
            .admin
            .query(numbers, &[&i64::try_from(cash.len() * 2).unwrap()])
            .await?;
        let numbers: Vec<i64> = numbers.iter().map(|row| row.get(0)).collect();
        let ids: Vec<Uuid> = cash.iter().map(|_| Uuid::now_v7()).collect();
        let amounts: Vec<i64> = cash.iter().map(|(_, minor, _)| minor.abs()).collect();
        let values: Vec<Date> = cash.iter().map(|(.., days)| day + days.days()).collect();
        let firsts: Vec<i64> = numbers.iter().step_by(2).copied().collect();

        let sql = "
            INSERT INTO postings (posting, kind, state, account, amount_minor, currency, text, booking_day, value_day,
                first_entry, last_entry)
            SELECT posting, 'deposit', 'completed', account, amount, 'CNY', '', $1, value, first, last
            FROM unnest($2::uuid[], $3::text[], $4::bigint[], $5::date[], $6::bigint[], $7::bigint[])
                AS new (posting, account, amount, value, first, last)";
        let lasts: Vec<i64> = numbers.iter().skip(1).step_by(2).copied().collect();
        self.admin
            .execute(
                sql,
                &[&day, &ids, &accounts, &amounts, &values, &firsts, &lasts],
            )
            .await?;

        let mut names = vec![];
        let mut minors = vec![];
        let mut balances = vec![];
        let mut codes = vec![];
        for (account, minor, _) in cash {
            let (balance, entity, product) = &known[*account];
            let code = PRODUCTS
                .iter()
                .find(|(known, _)| known == product)
                .unwrap()
                .1;
            names.extend(["cash", account]);
            minors.extend([-minor, *minor]);
            balances.extend([None, Some(balance + minor)]);
            codes.extend([format!("{entity}100101"), format!("{entity}{code}")]);
        }

        let twice = |ids: &[Uuid]| ids.iter().flat_map(|id| [*id, *id]).collect::<Vec<_>>();
        let values: Vec<Date> = values.iter().flat_map(|day| [*day, *day]).collect();
        let sql = "
            INSERT INTO entry_rows (entry, posting, booking_day, account, amount_minor, currency, balance_after, value_day, gl)
            SELECT entry, posting, $1, account, amount, 'CNY', balance, value, gl
            FROM unnest($2::bigint[], $3::uuid[], $4::text[], $5::bigint[], $6::bigint[], $7::date[], $8::text[])
                AS new (entry, posting, account, amount, balance, value, gl)";

        self.admin
            .execute(
                sql,
                &[
                    &day,
                    &numbers,
                    &twice(&ids),
                    &names,
                    &minors,
                    &balances,
                    &values,
                    &codes,
                ],
            )
            .await
            .map(drop)
    }
}
