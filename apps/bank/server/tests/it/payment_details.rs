//! Tests of agents, payee names and execution dates in ISO 20022 messages, and of the details that reach statements.

use dujiang_bank_domain::messages::IsoDateTime;
use dujiang_bank_domain::messages::camt053::{self, Entry};
use dujiang_bank_domain::messages::common::{Agent, CodeChoice, OtherId, Party};
use dujiang_bank_domain::messages::pain001::{Execution, Instruction, Transfer};
use dujiang_bank_domain::messages::status::{self, Status};
use jiff::civil::Date;
use serde_json::json;

use crate::messages::{file, instruction, open_day, status_codes, submit, transfer};
use crate::support::{World, amount, fresh_key, future_day, invariants, wait_for};

const OTHER_BANK: &str = "102651000015";

/// A `pacs.008` of 0.01 CNY from another bank, with structured remittance information.
pub(crate) fn incoming_payment(id: &str, day: Date, account: &str, name: &str) -> String {
    let agent = |code| {
        format!(
            "<FinInstnId><ClrSysMmbId><ClrSysId><Cd>CNAPS</Cd></ClrSysId><MmbId>{code}</MmbId></ClrSysMmbId></FinInstnId>"
        )
    };
    format!(
        r#"<Document xmlns="urn:iso:std:iso:20022:tech:xsd:pacs.008.001.08"><FIToFICstmrCdtTrf>
        <GrpHdr><MsgId>{id}</MsgId><CreDtTm>{day}T09:00:00</CreDtTm><NbOfTxs>1</NbOfTxs><SttlmInf><SttlmMtd>CLRG</SttlmMtd></SttlmInf></GrpHdr>
        <CdtTrfTxInf><PmtId><EndToEndId>INV-7</EndToEndId><TxId>{id}</TxId></PmtId><IntrBkSttlmAmt Ccy="CNY">0.01</IntrBkSttlmAmt>
        <IntrBkSttlmDt>{day}</IntrBkSttlmDt><ChrgBr>SLEV</ChrgBr><Dbtr><Nm>Er Lang</Nm></Dbtr><DbtrAcct><Id><Othr><Id>6222</Id></Othr></Id></DbtrAcct>
        <DbtrAgt>{}</DbtrAgt><CdtrAgt>{}</CdtrAgt><Cdtr><Nm>{name}</Nm></Cdtr><CdtrAcct><Id><Othr><Id>{account}</Id></Othr></Id></CdtrAcct>
        <RmtInf><Strd><CdtrRefInf><Ref>RF18539007547034</Ref></CdtrRefInf></Strd></RmtInf></CdtTrfTxInf></FIToFICstmrCdtTrf></Document>"#,
        agent(OTHER_BANK),
        agent("402651000017"),
    )
}

/// Closes the day in the account's unit and returns the entries of its statement.
async fn closed_entries(world: &World, account: &str, day: Date) -> Vec<Entry> {
    // Rejected if the unit has already taken its cut-off.
    world
        .post(
            &format!("/v1/accounts/{account}/business-day/cut-off"),
            &fresh_key(),
            json!({"day": day}),
        )
        .await;

    let path = format!("/v1/accounts/{account}/camt.053/{day}");
    let response = wait_for("the statement", || async {
        let (status, response) = world.gateway.document(&path, None).await;
        (status == 200).then_some(response)
    })
    .await;
    let statement = camt053::read(&response).unwrap().statements.remove(0);
    assert!(statement.servicer.is_some());

    statement.entries
}

async fn await_balance(world: &World, account: &str, minor: i64) {
    wait_for("the balance", || async {
        (world.balance(account).await == minor).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn checks_agents_and_payee_names() {
    let world = World::new(2).await;
    let payer = world.account(0, 1_000, 0).await;
    let local = world.account(0, 0, 0).await;
    let remote = world.account(1, 0, 0).await;
    let day = open_day(&world).await;
    let other = Agent::cnaps(OTHER_BANK);
    let misnamed = |number, to| Transfer {
        creditor: Party::named("Er Lang"),
        ..transfer(number, to, 1)
    };

    let elsewhere = Transfer {
        creditor_agent: Some(other.clone()),
        ..transfer(0, &local, 1)
    };
    let unnamed_agent = Agent {
        other: Some(OtherId {
            id: "NOTPROVIDED".into(),
            scheme: None,
            issuer: None,
        }),
        ..Agent::default()
    };

    let instructions = vec![
        Instruction {
            debtor_agent: other,
            ..instruction("another bank", &payer, day, vec![elsewhere])
        },
        Instruction {
            debtor_agent: unnamed_agent,
            ..instruction("no bank", &payer, day, vec![transfer(1, &local, 10)])
        },
        instruction(
            "names",
            &payer,
            day,
            vec![misnamed(2, &local), misnamed(3, &remote)],
        ),
    ];

    let xml = file("agents", instructions);
    let report = submit(&world, &payer, &xml).await;
    let codes: Vec<_> = report
        .instructions
        .iter()
        .flat_map(|instruction| status_codes(&instruction.transfers))
        .collect();
    assert_eq!(
        codes,
        [
            (Status::Rejected, "RC03"),
            (Status::Settled, ""),
            (Status::Rejected, "BE01"),
            (Status::InProcess, "")
        ]
    );

    // The payee's unit rejects the name, and the amount returns.
    await_balance(&world, &payer, 990).await;
    assert_eq!(
        (world.balance(&local).await, world.balance(&remote).await),
        (10, 0)
    );

    let resent = submit(&world, &payer, &xml).await;
    assert_eq!(
        status_codes(&resent.instructions[2].transfers),
        [(Status::Rejected, "BE01"); 2]
    );

    invariants::audit(&world).await;
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn executes_stored_file_once_when_due() {
    // Ahead of the calendar, so only the business day makes a transfer due.
    let mut world = World::beginning_on(1, "2099-01-05").await;
    let payer = world.account(0, 1_000, 0).await;
    let payee = world.account(0, 0, 0).await;
    let tomorrow = open_day(&world).await.tomorrow().unwrap();
    let due = |number, day, minor| {
        instruction(
            &format!("day-{number}"),
            &payer,
            day,
            vec![transfer(number, &payee, minor)],
        )
    };

    let xml = file(
        "later",
        vec![
            due(0, tomorrow, 100),
            due(1, tomorrow.tomorrow().unwrap(), 10),
        ],
    );
    assert_eq!(
        submit(&world, &payer, &xml).await.status,
        Some(Status::Accepted)
    );
    assert_eq!(world.balance(&payee).await, 0);

    let admin = world.units[0].postgres.admin().await;
    for paid in [100, 110] {
        world.units[0].bank.kill();
        admin
            .batch_execute("UPDATE business_day SET day = day + 1")
            .await
            .unwrap();
        world.units[0].bank.start().await;
        await_balance(&world, &payee, paid).await;
    }

    assert_eq!(
        submit(&world, &payer, &xml).await.status,
        Some(Status::Settled)
    );
    assert_eq!(world.balance(&payee).await, 110);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn never_pays_before_the_requested_time() {
    // The open business day is far ahead, so only the time of day can hold a transfer back.
    let world = World::beginning_on(1, "2099-01-05").await;
    let payer = world.account(0, 1_000, 0).await;
    let payee = world.account(0, 0, 0).await;
    let day = open_day(&world).await;
    let admin = world.units[0].postgres.admin().await;
    let clock =
        "SELECT now() + interval '3 seconds', (now() + interval '3 seconds') AT TIME ZONE 'UTC'";
    let clock = admin.query_one(clock, &[]).await.unwrap();
    let soon: jiff::Timestamp = clock.get(0);
    let timed = |number, civil, minor| Instruction {
        execution: Execution::At(IsoDateTime {
            civil,
            offset_minutes: Some(0),
        }),
        ..instruction(
            &format!("timed-{number}"),
            &payer,
            day,
            vec![transfer(number, &payee, minor)],
        )
    };

    let instructions = vec![
        instruction("now", &payer, day, vec![transfer(0, &payee, 1)]),
        timed(1, clock.get(1), 10),
        timed(2, day.at(15, 59, 0, 0), 100),
    ];
    let xml = file("timed", instructions);
    let report = submit(&world, &payer, &xml).await;
    assert_eq!(report.instructions[2].status, Some(Status::Accepted));

    await_balance(&world, &payee, 11).await;
    let paid_at = "SELECT created_at FROM postings WHERE amount_minor = 10";
    assert!(
        admin
            .query_one(paid_at, &[])
            .await
            .unwrap()
            .get::<_, jiff::Timestamp>(0)
            >= soon
    );
    wait_for("the file waits for its last transfer", || async {
        let waiting = "SELECT FROM scheduled_files WHERE due_at = '2099-01-05 23:59+08'";
        admin.query_opt(waiting, &[]).await.unwrap()
    })
    .await;

    let resent = submit(&world, &payer, &xml).await;
    assert_eq!(resent.instructions[2].status, Some(Status::Accepted));
    assert_eq!(world.balance(&payee).await, 11);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn reads_requests_as_people_type_and_save_them() {
    let world = World::new(1).await;
    let payer = world.account(0, 1_000, 0).await;
    let payee = world.account(0, 0, 0).await;
    let day = open_day(&world).await;
    let grouped = format!(
        "{} {}\u{3000}{} ",
        &payee[..4],
        &payee[4..8],
        payee[8..].replace('0', "０")
    );

    assert_eq!(
        world.transfer("typed", &payer, &grouped, 1).await.status,
        201
    );
    let bulk = json!({"transfers": [{"key": "k", "from": format!(" {payer}"), "to": grouped, "amount": amount(2)}]});
    let path = format!("/v1/accounts/{payer}/bulk-transfers");
    let saved = world
        .gateway
        .call(
            "POST",
            &path,
            Some("bulk"),
            Some(format!("\u{feff}{bulk}\r\n")),
        )
        .await;
    assert_eq!(saved.body["outcomes"][0]["status"], 201, "{saved:?}");

    let typed = |id| {
        file(
            id,
            vec![instruction("i", &payer, day, vec![transfer(0, &payee, 4)])],
        )
        .replace(&payee, &grouped)
        .replace(&payer, &format!("\n{:20}{payer}\n", ""))
    };
    assert_eq!(
        submit(&world, &payer, &typed("new")).await.status,
        Some(Status::Settled)
    );

    // Version 0.2 has received this file, and has reported its transfer as rejected.
    let old = typed("old");
    let received = "INSERT INTO payment_files (account, message_id, digest, first_day, last_day) VALUES ($1, 'old', sha256($2), $3, $3)";
    let admin = world.units[0].postgres.admin().await;
    admin
        .execute(received, &[&payer, &old.as_bytes(), &day])
        .await
        .unwrap();
    assert_eq!(
        submit(&world, &payer, &old).await.status,
        Some(Status::Rejected)
    );
    assert_eq!(world.balance(&payee).await, 7);

    let table = json!({"from": "2099-01-01", "table": {"closed": ["2099-01-01", "2099-10-1"]}});
    let refused = world
        .post("/v1/rates/holidays/table", &fresh_key(), table)
        .await;
    assert!(
        refused
            .text("detail")
            .starts_with("table.closed[1]: \"2099-10-1\" is not a date"),
        "{refused:?}"
    );
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn statement_keeps_the_names_of_parties_that_a_split_has_moved() {
    let world = World::new(1).await;
    let own = world.account(0, 100, 0).await;
    let moved = world.account(0, 100, 0).await;
    for (from, to) in [(&own, &moved), (&moved, &own)] {
        assert_eq!(world.transfer(&fresh_key(), from, to, 5).await.status, 201);
    }
    let day = open_day(&world).await;
    let before = closed_entries(&world, &own, day).await;
    assert!(before[2].details.as_ref().unwrap().debtor.is_some());
    crate::end_of_day::await_closed(&world, day).await;

    let slot = &moved[..5];
    let split = format!(
        "SET session_replication_role = replica;
        SELECT prepare_split('{{[0,16384)}}' - lost, lost, false) FROM CAST('{{[{slot},{slot}]}}' AS int4multirange) AS lost;
        DO 'BEGIN WHILE clean_up_split() LOOP END LOOP; END'"
    );
    let admin = world.units[0].postgres.admin().await;
    admin.batch_execute(&split).await.unwrap();
    assert_eq!(
        admin.execute("SELECT FROM customers", &[]).await.unwrap(),
        1
    );
    assert_eq!(closed_entries(&world, &own, day).await, before);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn available_balance_leaves_out_blocked_money() {
    let world = World::new(1).await;
    let account = world.account(0, 1_000, -500).await;
    let path = format!("/v1/accounts/{account}");
    for (scope, blocked, available) in [
        ("credits", None, 1_500),
        ("debits", Some(amount(300)), 700),
        ("debits", None, 0),
    ] {
        let block = json!({"scope": scope, "reason": "bank", "note": "n", "amount": blocked});
        assert_eq!(
            world
                .post(&format!("{path}/blocks"), &fresh_key(), block)
                .await
                .status,
            201
        );
        assert_eq!(
            world.get(&format!("{path}/holds")).await.body["available"],
            amount(available)
        );
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn statements_show_parties_references_and_returns() {
    let world = World::two_units_with_clearing().await;
    let payer = world.account(0, 1_000, 0).await;
    let local = world.account(0, 0, 0).await;
    let remote = world.account(1, 0, 0).await;
    let day = open_day(&world).await;
    let interbank = |number, to| Transfer {
        creditor_agent: Some(Agent::cnaps(OTHER_BANK)),
        ..transfer(number, to, 100)
    };
    // The simulated counterparty rejects account numbers that end in 5.
    let transfers = vec![
        transfer(0, &local, 1),
        transfer(1, &remote, 10),
        interbank(2, "6222-0"),
        interbank(3, "6222-5"),
    ];
    let xml = file("ways", vec![instruction("ways", &payer, day, transfers)]);
    let outcomes = [
        (Status::Settled, ""),
        (Status::Settled, ""),
        (Status::Settled, ""),
        (Status::Rejected, "AC04"),
    ];
    wait_for("the final statuses", || async {
        (status_codes(&submit(&world, &payer, &xml).await.instructions[0].transfers) == outcomes)
            .then_some(())
    })
    .await;
    assert_eq!(
        (world.balance(&payer).await, world.balance(&remote).await),
        (889, 10)
    );

    let mut entries = closed_entries(&world, &payer, day).await.split_off(1);
    entries.extend(closed_entries(&world, &local, day).await);
    entries.extend(closed_entries(&world, &remote, day).await);
    let expected = [
        (0, &*local),
        (1, &remote),
        (2, "6222-0"),
        (3, "6222-5"),
        (3, "6222-5"),
        (0, &local),
        (1, &remote),
    ];
    assert_eq!(entries.len(), expected.len());
    for (entry, (number, payee)) in entries.iter().zip(expected) {
        let details = entry.details.clone().unwrap();
        assert_eq!(
            details.end_to_end_id,
            Some(format!("salary-{number}")),
            "{entry:?}"
        );

        let from = details.debtor_account.unwrap();
        let to = details.creditor_account.unwrap();
        assert_eq!((from.id.number(), to.id.number()), (&*payer, payee));
        assert!(details.debtor.unwrap().name.is_some() && details.creditor.unwrap().name.is_some());
        assert_eq!(details.remittance.lines, ["三月", "salary"]);

        let reason = (entry.code.subfamily == "RRTN").then(|| CodeChoice::Code("AC04".into()));
        assert_eq!(details.return_reason, reason);
    }
    assert_eq!(entries[4].code.subfamily, "RRTN");
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn credits_incoming_payment_once() {
    let world = World::new(2).await;
    let payee = world.account(0, 0, 0).await;
    let remote = world.account(1, 0, 0).await;
    let day = open_day(&world).await;
    for (id, account, name, expected) in [
        ("first", &payee, "Li Bing", (Status::Settled, "")),
        ("first", &payee, "Li Bing", (Status::Settled, "")),
        ("second", &payee, "Er Lang", (Status::Rejected, "BE01")),
        ("third", &remote, "Li Bing", (Status::Pending, "NARR")),
    ] {
        let message = incoming_payment(id, day, account, name);
        let (_, response) = world
            .gateway
            .document(
                &format!("/v1/accounts/{payee}/pacs.008"),
                Some(message.into()),
            )
            .await;
        assert_eq!(
            status_codes(&status::read_pacs002(&response).unwrap().transfers),
            [expected],
            "{id}"
        );
    }

    assert_eq!(
        (world.balance(&payee).await, world.balance(&remote).await),
        (1, 0)
    );

    let details = closed_entries(&world, &payee, day)
        .await
        .remove(0)
        .details
        .unwrap();
    assert_eq!(
        (
            details.end_to_end_id.unwrap(),
            details.debtor.unwrap().name.unwrap()
        ),
        ("INV-7".into(), "Er Lang".into())
    );
    assert_eq!(details.remittance.references, ["RF18539007547034"]);
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn recognizes_resent_payment_by_uetr_and_rejects_future_settlement() {
    const UETR: &str = "<UETR>8a562c67-ca16-48ba-b074-65581be6f011</UETR>";
    let world = World::new(1).await;
    let payee = world.account(0, 0, 0).await;
    let day = open_day(&world).await;
    let original = incoming_payment("T1", day, &payee, "Li Bing")
        .replace("</TxId>", &format!("</TxId>{UETR}"));

    for (message, expected) in [
        (original.clone(), (Status::Settled, "")),
        (
            original.replace("<TxId>T1</TxId>", ""),
            (Status::Settled, ""),
        ),
        (
            original.replace(OTHER_BANK, "999999999999"),
            (Status::Settled, ""),
        ),
        (
            original.replace("T1<", "T2<").replace(">0.01<", ">0.02<"),
            (Status::Rejected, "AM05"),
        ),
        (
            incoming_payment("T3", future_day(), &payee, "Li Bing"),
            (Status::Rejected, "DT01"),
        ),
    ] {
        let (_, response) = world
            .gateway
            .document(
                &format!("/v1/accounts/{payee}/pacs.008"),
                Some(message.into()),
            )
            .await;
        assert_eq!(
            status_codes(&status::read_pacs002(&response).unwrap().transfers),
            [expected]
        );
        assert_eq!(world.balance(&payee).await, 1);
    }
}

#[tokio::test]
#[ignore = "extended: starts the bank and PostgreSQL"]
async fn entries_name_the_other_party() {
    let world = World::new(2).await;
    let payer = world.account(0, 1_000, 0).await;
    let local = world.account(0, 0, 0).await;
    let remote = world.account(1, 0, 0).await;
    for payee in [&local, &remote] {
        assert!(world.transfer(&fresh_key(), &payer, payee, 10).await.status < 300);
    }
    await_balance(&world, &remote, 10).await;

    let message = incoming_payment("IN-1", open_day(&world).await, &local, "Li Bing");
    let path = format!("/v1/accounts/{local}/pacs.008");
    world.gateway.document(&path, Some(message.into())).await;
    await_balance(&world, &local, 11).await;

    let parties = async |account: &str| {
        let page = world.get(&format!("/v1/accounts/{account}/entries")).await;
        let entries = page.body["entries"].as_array().unwrap().iter();
        json!(
            entries
                .map(|entry| &entry["counterparty"])
                .collect::<Vec<_>>()
        )
    };
    assert_eq!(
        parties(&payer).await,
        json!([{"account": remote}, {"account": local, "name": "L******"}, null])
    );
    assert_eq!(
        parties(&local).await,
        json!([{"account": "6222", "name": "Er Lang"}, {"account": payer, "name": "Li Bing"}])
    );
    assert_eq!(
        parties(&remote).await,
        json!([{"account": payer, "name": "Li Bing"}])
    );
}
