//! End-to-end tests of ISO 20022 payment files, status reports and statements.

use dujiang_bank_domain::messages::common::{Account, Agent, Party, Remittance};
use dujiang_bank_domain::messages::pain001::{self, Execution, Initiation, Instruction, Transfer};
use dujiang_bank_domain::messages::status::{self, Report, Status, TransferStatus};
use dujiang_bank_domain::messages::{IsoDateTime, camt053};
use dujiang_bank_domain::{Currency, Money};
use jiff::civil::Date;
use serde_json::json;

use crate::exchange::open_sibling;
use crate::support::{World, amount, fresh_key, future_day, invariants, wait_for};

/// This bank's CNAPS code.
const BANK: &str = "402651000017";

pub(crate) fn transfer(number: usize, to: &str, minor: i64) -> Transfer {
    Transfer {
        instruction_id: None,
        end_to_end_id: format!("salary-{number}"),
        uetr: None,
        payment_type: None,
        amount: Money::new(minor, Currency::CNY),
        charge_bearer: None,
        ultimate_debtor: None,
        intermediary: None,
        creditor_agent: Some(Agent::cnaps(BANK)),
        creditor: Party::named("Li Bing"),
        creditor_account: Account::proprietary(to),
        ultimate_creditor: None,
        purpose: None,
        remittance: Remittance {
            lines: vec!["三月".into(), "salary".into()],
            references: Vec::new(),
        },
    }
}

pub(crate) fn instruction(
    id: &str,
    from: &str,
    day: Date,
    transfers: Vec<Transfer>,
) -> Instruction {
    Instruction {
        id: id.into(),
        batch_booking: None,
        payment_type: None,
        execution: Execution::Day(day),
        debtor: Party::named("Weir Works"),
        debtor_account: Account::proprietary(from),
        debtor_agent: Agent::cnaps(BANK),
        ultimate_debtor: None,
        charge_bearer: None,
        transfers,
        rejected: Vec::new(),
    }
}

pub(crate) fn file(number: &str, instructions: Vec<Instruction>) -> String {
    let message = Initiation {
        name: pain001::NAME,
        message_id: number.into(),
        created: IsoDateTime::china(instructions[0].execution.day().at(9, 30, 0, 0)),
        initiating_party: Party::named("Weir Works"),
        instructions,
        rejected: Vec::new(),
    };
    String::from_utf8(pain001::write(&message).unwrap()).unwrap()
}

pub(crate) async fn submit(world: &World, account: &str, file: &str) -> Report {
    let path = format!("/v1/accounts/{account}/pain.001");
    let (status, response) = world.gateway.document(&path, Some(file.into())).await;
    assert_eq!(status, 200, "{}", String::from_utf8_lossy(&response));
    status::read_pain002(&response).unwrap()
}

/// Returns each transfer's status and first reason code.
pub(crate) fn status_codes(transfers: &[TransferStatus]) -> Vec<(Status, &str)> {
    let reason = |transfer: &TransferStatus| match transfer.outcome.reasons.first() {
        Some(status::Reason {
            code: Some(dujiang_bank_domain::messages::common::CodeChoice::Code(code)),
            ..
        }) => code.clone().leak(),
        _ => "",
    };
    transfers
        .iter()
        .map(|transfer| (transfer.outcome.status, reason(transfer) as &str))
        .collect()
}

pub(crate) async fn open_day(world: &World) -> Date {
    let admin = world.units[0].postgres.admin().await;
    admin
        .query_one("SELECT day FROM business_day", &[])
        .await
        .unwrap()
        .get(0)
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one linear scenario")]
async fn executes_payment_file_once() {
    let world = World::new(2).await;
    let payer = world.account(0, 1_000, 0).await;
    let other = world.account(0, 50, 0).await;
    let local = world.account(0, 0, 0).await;
    let remote = world.account(1, 0, 0).await;
    let missing = world.gateway.missing_account_of("unit-1");
    let day = open_day(&world).await;
    let later = future_day();
    let foreign = Transfer {
        creditor_agent: Some(Agent::cnaps("102651000015")),
        ..transfer(5, &local, 1)
    };
    let salaries = vec![
        transfer(0, &local, 100),
        transfer(1, &missing, 1),
        transfer(2, &local, 10_000),
        transfer(3, &remote, 200),
        transfer(4, &local, 77),
        foreign,
        transfer(6, &local, 7),
    ];
    let instructions = vec![
        instruction("salaries", &payer, day, salaries),
        instruction("more", &other, day, vec![transfer(7, &local, 50)]),
        instruction("not mine", &remote, day, vec![transfer(8, &local, 1)]),
        instruction(
            "late",
            &payer,
            day.yesterday().unwrap(),
            vec![transfer(9, &local, 1)],
        ),
        instruction("early", &payer, later, vec![transfer(10, &local, 1)]),
    ];
    // A zero amount rejects only its own transfer.
    let file_1 = file("2026-03", instructions)
        .replace(">0.77<", ">0.00<")
        .replace("<CtrlSum>", "<!--")
        .replace("</CtrlSum>", "-->");
    let first = submit(&world, &payer, &file_1).await;
    assert_eq!(first.status, Some(Status::PartiallyAccepted));
    let [salaries, more, foreign, early, late] = &first.instructions[..] else {
        panic!("{first:?}")
    };
    let expected = [
        (Status::Settled, ""),
        (Status::Rejected, "AC01"),
        (Status::Rejected, "AM04"),
        (Status::InProcess, ""),
        (Status::Rejected, "NARR"),
        (Status::Settled, ""),
        (Status::Rejected, "AM01"),
    ];
    assert_eq!(status_codes(&salaries.transfers), expected);
    assert_eq!(status_codes(&more.transfers), [(Status::Settled, "")]);
    assert_eq!(
        status_codes(&foreign.transfers),
        [(Status::Rejected, "NARR")]
    );
    assert_eq!(
        (late.status, early.status),
        (Some(Status::Rejected), Some(Status::Accepted))
    );
    assert_eq!(
        (world.balance(&payer).await, world.balance(&local).await),
        (693, 157)
    );

    // Resubmitting returns the original outcomes, even with more funds.
    assert_eq!(
        world
            .transfer(&fresh_key(), &local, &payer, 150)
            .await
            .status,
        201
    );
    world.units[0]
        .postgres
        .admin()
        .await
        .execute("UPDATE business_day SET day = $1", &[&later])
        .await
        .unwrap();
    let retry = wait_for("the transfer to the other unit to settle", || async {
        let retry = submit(&world, &payer, &file_1).await;
        (retry.instructions[0].transfers[3].outcome.status == Status::Settled).then_some(retry)
    })
    .await;
    let mut settled = first.instructions[..3].to_vec();
    settled[0].transfers[3].outcome.status = Status::Settled;
    assert_eq!(retry.instructions[..3], settled, "on a later day, too");
    assert_eq!(
        status_codes(&retry.instructions[3].transfers),
        [(Status::Settled, "")],
        "now due"
    );
    assert_eq!(world.balance(&payer).await, 842);
    // A different file with the same `MsgId`.
    let forged = submit(&world, &payer, &file_1.replace("Weir Works", "Weir Work")).await;
    assert_eq!(
        (forged.status, forged.instructions.len()),
        (Some(Status::Rejected), 0)
    );
    assert_eq!(forged.original.message_id, "2026-03");
    // The debtor's `MsgId` is taken, whichever account sends the file.
    let detour = submit(&world, &local, &file_1.replace("salaries", "wages")).await;
    assert_eq!(
        (detour.status, detour.instructions.len()),
        (Some(Status::Rejected), 0)
    );
    assert_eq!(
        submit(&world, &local, &file_1).await.instructions,
        retry.instructions
    );
    // Malformed XML.
    let broken = submit(&world, &payer, &file_1[..file_1.len() - 5]).await;
    assert_eq!(broken.status, Some(Status::Rejected));
    let path = format!("/v1/accounts/{payer}/pain.001");
    let (status, _) = world
        .gateway
        .document(&path, Some(vec![b' '; (4 << 20) + 1]))
        .await;
    assert_eq!(status, 413);
    let json = world.post(&path, &fresh_key(), json!({})).await;
    assert_eq!(json.brief(), (400, "request.invalid"));
    invariants::audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn statements_of_closed_days_add_up() {
    let world = World::new(1).await;
    let a = world.account(0, 1_000, 0).await;
    let b = world.account(0, 0, 0).await;
    assert_eq!(world.transfer(&fresh_key(), &a, &b, 300).await.status, 201);

    let rate = json!({"buying": "7.1", "selling": "7.2"});
    assert_eq!(
        world
            .post("/v1/rates/usd/exchange", &fresh_key(), rate)
            .await
            .status,
        201
    );

    let dollars = open_sibling(&world, &a, json!({"currency": "USD"})).await;
    let body = json!({"to": dollars, "amount": amount(72)});
    assert_eq!(
        world
            .post(&format!("/v1/accounts/{a}/exchanges"), &fresh_key(), body)
            .await
            .status,
        201
    );

    let day = open_day(&world).await;
    let path = |account: &str, day: Date| format!("/v1/accounts/{account}/camt.053/{day}");
    assert_eq!(
        world.get(&path(&a, day)).await.brief(),
        (409, "day.rejected"),
        "not closed yet"
    );

    let cut_off = format!("/v1/accounts/{a}/business-day/cut-off");
    let taken = world
        .post(&cut_off, &fresh_key(), json!({"day": day}))
        .await;
    assert_eq!(taken.status, 201, "{taken:?}");
    assert_eq!(
        world.transfer(&fresh_key(), &b, &a, 20).await.status,
        201,
        "it counts for the next day"
    );

    wait_for("the day is closed", || async {
        let seen = world.get(&format!("/v1/accounts/{a}/business-day")).await;
        (seen.body["closed"] == json!(day)).then_some(())
    })
    .await;
    for (account, amounts) in [
        (&a, vec![1_000, -300, -72]),
        (&b, vec![300]),
        (&dollars, vec![10]),
    ] {
        let (status, response) = world.gateway.document(&path(account, day), None).await;
        assert_eq!(status, 200, "{}", String::from_utf8_lossy(&response));

        let statement = camt053::read(&response).unwrap().statements.remove(0);
        let entries: Vec<i64> = statement
            .entries
            .iter()
            .map(|entry| entry.amount.minor)
            .collect();
        assert_eq!(entries, amounts);
        assert_eq!(statement.opening.amount.minor, 0);
        assert_eq!(statement.closing.amount.minor, amounts.iter().sum::<i64>());
        assert_eq!(statement.account.id.number(), account);

        let exchanges = statement
            .entries
            .iter()
            .filter(|entry| entry.code.domain == "FORX");
        let rates: Vec<_> = exchanges
            .filter_map(|entry| entry.info.as_deref())
            .collect();
        assert_eq!(
            rates,
            if account == &b {
                vec![]
            } else {
                vec!["1 USD = 7.2 CNY"]
            }
        );
    }

    let missing = world.gateway.missing_account_of("unit-1");
    assert_eq!(
        world.get(&path(&missing, day)).await.brief(),
        (404, "account.not_found")
    );
    assert_eq!(
        world.get(&path(&a, day.yesterday().unwrap())).await.brief(),
        (409, "day.rejected")
    );

    let malformed = format!("/v1/accounts/{a}/camt.053/yesterday");
    assert_eq!(
        world.get(&malformed).await.brief(),
        (400, "request.invalid")
    );
}
