//! Tests that archiving changes no answer of the bank, and that a lost file is an error.

use dujiang_bank_domain::AccountNumber;
use dujiang_types::Slot;
use jiff::civil::{Date, date};
use jiff::{Timestamp, ToSpan as _};
use serde_json::{Value, json};

use crate::clearing::pay;
use crate::support::files::{self, StoredFiles};
use crate::support::restore::Replaced;
use crate::support::{World, amount, fresh_key, wait_for};

/// Deposits of one day that fill more than one file.
const MANY_DEPOSITS: &str = "
    SELECT post_pair(jsonb_populate_record(NULL::postings, jsonb_build_object('posting', gen_random_uuid(), 'kind', 'deposit',
        'state', 'completed', 'account', $1::text, 'amount_minor', minor, 'currency', 'CNY', 'text', '')), 'cash', $1, '0001/0001/100101')
    FROM generate_series(1, 300) AS minor";
/// Deletes the postings of a new unit as the archive does, but without writing files.
const DELETE_POSTINGS: &str = "
    INSERT INTO archive_months (last_day, state, closed_at, sorted_through, last_entry, delete_after)
    VALUES ('2026-01-31', 'written', now(), 0, 0, now());
    SELECT delete_archived_postings('2026-01-31', ARRAY(SELECT posting FROM postings))";
/// What a restore compares between databases.
const RESTORE_FACTS: &str = "
    SELECT jsonb_build_array(
        (SELECT count FROM history_before(now(), '{[0,16384)}') WHERE relation = 'postings'),
        (SELECT jsonb_object_agg(key, total::text) FROM (
            SELECT key, sum((body -> 'total')::numeric) AS total
            FROM transit_sums(jsonb_build_object('to', now() + interval '2 days', 'own_slots', '{[0,16384)}'), false) GROUP BY key
        ) AS sums))";

/// Two units with postings in March and April, in which both months are old enough for the archive.
struct OldBank {
    world: World,
    files: StoredFiles,
    /// Two accounts of the first unit, and one of the second unit.
    accounts: [String; 3],
    /// An account of the first unit whose entries of one day are in two files.
    busy: String,
    transfer: String,
    moments: Vec<Timestamp>,
}

async fn value(world: &World, sql: &str) -> Value {
    let admin = world.units[0].postgres.admin().await;
    admin
        .query_one(&format!("SELECT to_jsonb(({sql}))"), &[])
        .await
        .unwrap()
        .get(0)
}

async fn in_all_units(world: &World, sql: &str) {
    for unit in &world.units {
        unit.postgres
            .admin()
            .await
            .batch_execute(sql)
            .await
            .unwrap();
    }
}

async fn await_months(world: &World, state: &str) {
    for unit in &world.units {
        let admin = unit.postgres.admin().await;
        wait_for(state, || async {
            let rows = admin
                .query("SELECT FROM archive_months WHERE state = $1", &[&state])
                .await;
            (rows.unwrap().len() == 2).then_some(())
        })
        .await;
    }
}

async fn close_days(world: &World, first: Date, last: Date) {
    let close = async |slot| {
        let account = AccountNumber::new(Slot::new(slot).unwrap(), 0).unwrap();
        let path = format!("/v1/accounts/{account}/business-day");
        for day in first.series(1.day()).take_while(|day| *day <= last) {
            let taken = world
                .post(
                    &format!("{path}/cut-off"),
                    &fresh_key(),
                    json!({"day": day}),
                )
                .await;
            assert_eq!(taken.status, 201, "{taken:?}");
            wait_for("the day is closed", || async {
                world.get(&path).await.body["closing"]
                    .is_null()
                    .then_some(())
            })
            .await;
        }
    };
    tokio::join!(close(0), close(8_192));
}

impl OldBank {
    async fn start() -> Self {
        let files = StoredFiles::default();
        let port = files::serve(files.clone()).await;
        let mut world = World::stopped(2).await;
        for unit in &mut world.units {
            unit.bank.set("files_port", port.into());
            unit.bank.first_day = Some("2025-03-19");
            unit.bank.clearing = true;
            unit.bank.archives = true;
            unit.bank.start().await;
        }

        let payer = world.account(0, 900_000_000, 0).await;
        let neighbour = world.account(0, 0, 0).await;
        let remote = world.account(1, 0, 0).await;
        let busy = world.account(0, 0, 0).await;
        let admin = world.units[0].postgres.admin().await;
        for _ in 0..14 {
            admin.execute(MANY_DEPOSITS, &[&busy]).await.unwrap();
        }

        let mut moments = Vec::new();
        let mut transfer = String::new();
        for (first, last) in [
            (date(2025, 3, 19), date(2025, 4, 29)),
            (date(2025, 4, 30), date(2025, 9, 2)),
        ] {
            let wrong = world
                .transfer(&fresh_key(), &payer, &neighbour, 7)
                .await
                .text("posting");
            let reversal = format!("/v1/accounts/{payer}/postings/{wrong}/reversal");
            assert_eq!(
                world
                    .post(&reversal, &fresh_key(), json!({"text": "wrong"}))
                    .await
                    .status,
                201
            );

            for (creditor, state) in [("6222-0", "completed"), ("6222-5", "reversed")] {
                let posting = pay(&world, &fresh_key(), &payer, creditor, 900)
                    .await
                    .text("posting");
                world.await_state(&payer, &posting, state).await;
            }
            for payee in [&neighbour, &remote] {
                transfer = world
                    .transfer(&fresh_key(), &payer, payee, 50_000_000)
                    .await
                    .text("posting");
                world.await_state(&payer, &transfer, "completed").await;
                moments.push(Timestamp::now());
            }
            close_days(&world, first, last).await;
        }

        await_months(&world, "written").await;
        Self {
            world,
            files,
            accounts: [payer, neighbour, remote],
            busy,
            transfer,
            moments,
        }
    }

    /// Everything that clients and restores can learn about the past.
    async fn answers(&self) -> Vec<Value> {
        let get = async |account: &str, resource: String| {
            let path = format!("/v1/accounts/{account}/{resource}");
            let response = self.world.get(&path).await;
            assert_eq!(response.status, 200, "{path}: {response:?}");
            response.body
        };

        let mut answers = vec![value(&self.world, RESTORE_FACTS).await];
        for account in &self.accounts {
            for day in [
                "03-19", "03-20", "03-21", "04-10", "04-30", "05-01", "07-01",
            ] {
                answers
                    .push(get(account, format!("statement?from=2025-{day}&to=2025-08-01")).await);
                answers.push(get(account, format!("balance?value_day=2025-{day}")).await);

                let path = format!("/v1/accounts/{account}/camt.053/2025-{day}");
                let xml =
                    String::from_utf8(self.world.gateway.document(&path, None).await.1).unwrap();
                answers.push(xml.split_once("</GrpHdr>").expect(&xml).1.into());
            }
            for moment in &self.moments {
                answers.push(get(account, format!("balance?at={moment}")).await);
            }
        }

        for (account, limit) in [(&self.accounts[0], 2), (&self.busy, 500)] {
            let mut next = json!({"from": "2025-01-01", "after": 0});
            while let Some(from) = next["from"].as_str() {
                let page = get(
                    account,
                    format!(
                        "statement?from={from}&after={}&to=2025-09-01&limit={limit}",
                        next["after"]
                    ),
                )
                .await;
                next = page["next"].clone();
                answers.push(page);
            }

            let mut next = Some(i64::MAX);
            while let Some(before) = next {
                let page = get(account, format!("entries?before={before}&limit={limit}")).await;
                next = page["next_before"].as_i64();
                answers.extend(page["entries"].as_array().unwrap().clone());
            }
        }

        answers.push(self.audit().await);
        answers
    }

    async fn audit(&self) -> Value {
        let (code, report) = self.world.units[0].bank.audit().await;
        assert_eq!(code, Some(0), "{report}");
        report
    }

    /// Runs a command in both units, and returns whether it succeeded in each.
    async fn run(&self, args: &[&str]) -> Vec<bool> {
        let mut results = Vec::new();
        for unit in &self.world.units {
            let mut command = unit.bank.command(args);
            let output = tokio::task::spawn_blocking(move || command.output().unwrap());
            results.push(output.await.unwrap().status.success());
        }
        results
    }

    /// Ends the waiting period while the files are missing, and then brings the files back.
    async fn deletes_only_after_a_check(&self) {
        let intact = std::mem::take(&mut *self.files.lock().unwrap());
        in_all_units(
            &self.world,
            "UPDATE archive_months SET delete_after = now()",
        )
        .await;
        assert_eq!(self.run(&["archive", "verify"]).await, [false; 2]);
        wait_for("the alert's gauge", || async {
            self.world
                .metrics()
                .await
                .contains(r#"task="archive"} 1"#)
                .then_some(())
        })
        .await;

        assert_eq!(
            self.world.get("/v1/reports/archive").await.text("status"),
            "failed"
        );
        assert_eq!(
            value(&self.world, "SELECT count(*) FROM archived_balances").await,
            0
        );

        *self.files.lock().unwrap() = intact;
        assert_eq!(self.run(&["archive", "verify"]).await, [true; 2]);
        await_months(&self.world, "archived").await;
    }

    async fn reports_lost_files(&self) {
        let intact = self.files.lock().unwrap().clone();
        let mut damaged = intact.clone();
        for content in damaged.values_mut() {
            content[100] ^= 1;
        }

        let account = format!("/v1/accounts/{}", self.accounts[0]);
        for files in [damaged, [].into()] {
            *self.files.lock().unwrap() = files;
            for (resource, status) in [
                ("statement?from=2025-01-01&to=2025-09-01", 502),
                ("camt.053/2025-03-19", 502),
                ("balance?booking_day=2025-04-01", 502),
                ("statement?from=2025-05-01&to=2025-09-01", 200),
                ("entries", 200),
            ] {
                let response = self
                    .world
                    .gateway
                    .call("GET", &format!("{account}/{resource}"), None, None)
                    .await;
                assert_eq!(response.status, status, "{resource}: {response:?}");
            }
            assert_eq!(self.run(&["audit"]).await, [false; 2]);
        }
        *self.files.lock().unwrap() = intact;
    }

    /// Back-values a deposit, so that end of day computes the account's interest again from its opening.
    async fn recomputes_interest(&self) {
        let path = format!("/v1/accounts/{}/deposits", self.accounts[0]);
        let body = json!({"amount": amount(80_000_000), "value_day": "2025-06-10"});
        assert_eq!(self.world.post(&path, &fresh_key(), body).await.status, 201);

        close_days(&self.world, date(2025, 9, 3), date(2025, 9, 3)).await;
        self.audit().await;
    }
}

#[tokio::test]
#[ignore = "full: closes half a year in two units"]
async fn archived_months_read_as_before() {
    let mut bank = OldBank::start().await;
    let before = bank.answers().await;
    bank.deletes_only_after_a_check().await;

    // Only the payments to other banks, the reversed transfers, and the postings that undo either stay.
    let old = "SELECT count(*) FROM postings WHERE booking_day < '2025-05-01'";
    assert_eq!(value(&bank.world, old).await, 10);
    assert_eq!(
        value(&bank.world, "SELECT count(*) FROM wrong_balances").await,
        0
    );
    let after = bank.answers().await;
    for (after, before) in after.iter().zip(&before) {
        assert_eq!(after, before);
    }
    assert_eq!(after.len(), before.len());

    let [payer, _, remote] = bank.accounts.clone();
    let posting = format!("/v1/accounts/{payer}/postings/{}", bank.transfer);
    assert_eq!(
        bank.world.get(&posting).await.brief(),
        (410, "posting.archived")
    );

    bank.reports_lost_files().await;
    bank.recomputes_interest().await;

    // A restore is reconciled unless it needs deleted postings.
    in_all_units(
        &bank.world,
        "UPDATE archive_months SET closed_at = closed_at - interval '35 days'",
    )
    .await;
    let time = bank.world.back_up(0).await;
    let sent = bank
        .world
        .transfer(&fresh_key(), &payer, &remote, 5)
        .await
        .text("posting");
    bank.world.await_state(&payer, &sent, "completed").await;
    let report = bank
        .world
        .restore(&[0], time, Replaced::Kept)
        .await
        .remove(0);
    assert_eq!(
        (report.replayed["transfer_out"], report.unresolved),
        (1, 0),
        "{report}"
    );
    bank.audit().await;

    let refused = bank
        .world
        .try_restore(&[0], time - (40 * 24).hours(), Replaced::Kept)
        .await;
    assert!(
        format!("{refused:?}").contains("has archived its postings"),
        "{refused:?}"
    );
}

#[tokio::test]
#[ignore = "extended: waits for the archive job"]
async fn lost_repository_is_noticed_and_filled_again() {
    let files = StoredFiles::default();
    let port = files::serve(files.clone()).await;
    let mut world = World::stopped(1).await;
    let bank = &mut world.units[0].bank;
    bank.set("files_port", port.into());
    bank.archives = true;
    bank.start().await;

    let account = world.account(0, 0, 0).await;
    let admin = world.units[0].postgres.admin().await;
    for _ in 0..14 {
        admin.execute(MANY_DEPOSITS, &[&account]).await.unwrap();
    }
    let close = "INSERT INTO closed_days (day, last_entry) SELECT day + later, newest_entry() FROM business_day, unnest(ARRAY[0, 400]) AS later";
    admin.batch_execute(close).await.unwrap();
    let has = async |sql: &str| (!admin.query(sql, &[]).await.unwrap().is_empty()).then_some(());
    wait_for("the files", || {
        has("SELECT FROM archive_months WHERE state = 'written'")
    })
    .await;

    let names: Vec<_> = files.lock().unwrap().keys().cloned().collect();
    assert_eq!(names.len(), 2);
    files.lock().unwrap().extend(
        names
            .iter()
            .map(|name| (format!("lost/{name}"), Vec::new())),
    );

    // A minute has passed, so one file is checked, which makes the other file due.
    let age = "UPDATE archive_files SET checked_at = checked_at - interval '1 minute'";
    admin.batch_execute(age).await.unwrap();
    let repaired =
        "SELECT FROM archive_files JOIN archive_months ON month = archive_months.last_day
        HAVING bool_and(checked_at BETWEEN copy_lost_at AND copy_lost_at + interval '59 seconds')";
    wait_for("the repair", || has(repaired)).await;
    assert_eq!(files.lock().unwrap().len(), 2);
    assert_eq!(world.get("/v1/reports/archive").await.text("status"), "ok");

    // The report counts the files that such a check has not reached.
    let suspect = "UPDATE archive_months SET copy_lost_at = 'infinity'";
    admin.batch_execute(suspect).await.unwrap();
    let months = world.get(&format!("/v1/accounts/{account}/archive")).await;
    assert_eq!(months.body[0]["suspect_files"], 2, "{months:?}");
    assert_eq!(
        world.get("/v1/reports/archive").await.text("status"),
        "failed"
    );
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn refuses_to_restore_half_of_a_split_to_before_a_deletion() {
    let mut world = World::new(2).await;
    world.account(0, 100, 0).await;
    world.account(1, 100, 0).await;
    in_all_units(
        &world,
        "SET session_replication_role = replica; UPDATE journal_id SET family = 'one'",
    )
    .await;
    let time = world.back_up(0).await;

    let split = "
        SET session_replication_role = replica;
        INSERT INTO archive_months (last_day, state, closed_at, sorted_through, last_entry, last_deletion_at)
        VALUES ('2025-01-31', 'archived', '2025-02-01', 0, 0, now());
        SELECT prepare_split('{[8192,16384)}', '{[0,8192)}', false)";
    let admin = world.units[1].postgres.admin().await;
    admin.batch_execute(split).await.unwrap();

    // The units know both refusals while they serve.
    let refusal = world.precheck(1, 0, time).await.unwrap();
    assert!(
        refusal.ends_with("restore all units of that split"),
        "{refusal}"
    );
    assert_eq!(world.precheck(1, 0, time + 1.hour()).await, None);
    assert_eq!(world.precheck(1, 1, time).await, None);

    let deleted = "UPDATE archive_months SET deleted_postings = 1";
    admin.batch_execute(deleted).await.unwrap();
    let refusal = world
        .precheck(1, 1, "2025-02-01T00:00:00Z".parse().unwrap())
        .await
        .unwrap();
    assert!(refusal.contains("has archived its postings"), "{refusal}");

    let refused = world.try_restore(&[0], time, Replaced::Kept).await;
    assert!(
        format!("{refused:?}").contains("restore all units of that split"),
        "{refused:?}"
    );
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn promotion_does_not_credit_an_archived_transfer_again() {
    let mut world = World::new(2).await;
    let recipient = world.account(0, 0, 0).await;
    let payer = world.account(1, 100, 0).await;
    let sent = world.transfer("sent", &payer, &recipient, 100).await;
    world
        .await_state(&payer, &sent.text("posting"), "completed")
        .await;

    // The payer's unit still reports the transfer, as it does for an old message that was settled late.
    let admin = world.units[0].postgres.admin().await;
    admin.batch_execute(DELETE_POSTINGS).await.unwrap();
    assert_eq!(value(&world, "SELECT count(*) FROM postings").await, 0);

    let time = world.back_up(0).await;
    world.force_promote(time).await;
    assert_eq!(world.balance(&recipient).await, 100);
}

#[tokio::test]
async fn tools_do_not_skip_an_unreachable_unit_in_its_home() {
    let world = World::stopped(1).await;
    let bank = &world.units[0].bank;
    let closed_port = 1;
    bank.write_units("0-16383", "", closed_port);

    let mut command = bank.command(&["archive", "verify"]);
    let output = tokio::task::spawn_blocking(move || command.output().unwrap())
        .await
        .unwrap();

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    assert!(errors.contains("in its home data center"), "{errors}");
}

#[tokio::test]
async fn retry_of_an_archived_transfer_is_not_booked_again() {
    let world = World::new(1).await;
    let sender = world.account(0, 100, 0).await;
    let recipient = world.account(0, 0, 0).await;
    let first = world.transfer("old", &sender, &recipient, 30).await;
    assert_eq!(first.status, 201);

    let admin = world.units[0].postgres.admin().await;
    admin.batch_execute(DELETE_POSTINGS).await.unwrap();

    let retry = world.transfer("old", &sender, &recipient, 30).await;
    assert_eq!(retry.brief(), (410, "posting.archived"));
    let other = world.transfer("new", &sender, &recipient, 5).await;
    assert_eq!(other.status, 201);
    assert_eq!(world.balance(&recipient).await, 35);
}

#[tokio::test]
async fn recent_posting_keeps_its_key_whatever_the_business_day() {
    let world = World::new(1).await;
    world.account(0, 100, 0).await;
    let admin = world.units[0].postgres.admin().await;

    // A host whose clock is years behind closes 400 business days. A month without control totals needs no files.
    let archive = "
        INSERT INTO closed_days (day, last_entry, closed_at)
        SELECT day + later, newest_entry(), '2001-01-01' FROM business_day, unnest(ARRAY[0, 400]) AS later;
        SELECT begin_archive_month(0);
        SELECT sort_archive_month(last_day) FROM archive_months;
        DELETE FROM archive_totals;
        SELECT finish_archive_month(last_day) FROM archive_months;
        UPDATE archive_months SET delete_after = delete_after - interval '30 days';
        SELECT delete_archived_postings(last_day, ARRAY(SELECT posting FROM postings)) FROM archive_months";
    let after_30_days = format!("{:?}", admin.batch_execute(archive).await);
    assert!(
        after_30_days.contains("the postings stay until"),
        "{after_30_days}"
    );
}

#[tokio::test]
async fn deletion_waits_for_a_check_of_every_file() {
    let world = World::new(1).await;
    let account = world.account(0, 100, 0).await;
    let admin = world.units[0].postgres.admin().await;

    // The catalog names a file that does not exist. Each attempt is one transaction, which a refusal rolls back.
    let delete = async |checked_at: &str, error: &str| {
        let sql = format!(
            "INSERT INTO archive_months (last_day, state, closed_at, sorted_through, last_entry, delete_after)
            VALUES ('2026-01-31', 'written', now(), 0, 0, now());
            INSERT INTO archive_files VALUES ('2026-01-31', 1, 'missing', '', 0, jsonb_build_object(), '', '2026-01-01',
                'z', '2026-01-31', 9, NULL, 1, 9, now(), {checked_at}, {error});
            SELECT delete_archived_postings('2026-01-31', ARRAY(SELECT posting FROM postings))"
        );
        format!("{:?}", admin.batch_execute(&sql).await)
    };
    assert!(
        delete("'2026-02-01'", "NULL")
            .await
            .contains("being checked")
    );
    assert!(
        delete("now()", "'damaged'")
            .await
            .contains("failed its check")
    );
    assert_eq!(delete("now()", "NULL").await, "Ok(())");

    let path = format!("/v1/accounts/{account}/statement?from=2026-01-01&to=2026-01-31");
    let response = wait_for("an answer of the unit", || async {
        let response = world.gateway.call("GET", &path, None, None).await;
        (response.status < 503).then_some(response)
    })
    .await;
    assert_eq!(response.brief(), (502, "archive.unavailable"));
}
