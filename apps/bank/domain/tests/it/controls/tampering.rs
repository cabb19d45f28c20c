//! Tests that journal verification detects and locates every kind of tampering.

use dujiang_bank_domain::controls::journal::{
    Actor, AppendError, Approval, Chain, Checkpoint, Digest, JournalAction, JournalId, Record,
    Tampering, verify,
};
use jiff::Timestamp;
use proptest::prelude::*;
use proptest::sample::Index;

fn journal() -> JournalId {
    JournalId::new("unit-1").unwrap()
}

fn act(index: usize) -> JournalAction {
    JournalAction {
        actor: Actor {
            id: format!("teller-{}", index % 3),
            role: "Teller".into(),
        },
        at: Timestamp::from_microsecond(1_795_000_000_000_000 + i64::try_from(index).unwrap())
            .unwrap(),
        name: "account.block".into(),
        kind: "account".into(),
        object: format!("62000100000000{index}"),
        before: index
            .is_multiple_of(2)
            .then(|| r#"{"state":"active"}"#.into()),
        after: Some(format!(r#"{{"state":"冻结","n":{index}}}"#)),
        approval: index.is_multiple_of(5).then(|| Approval {
            by: Actor {
                id: "manager".into(),
                role: "BranchManager".into(),
            },
            at: Timestamp::from_microsecond(1_795_000_000_000_009).unwrap(),
        }),
    }
}

fn build_chain(actions: impl IntoIterator<Item = JournalAction>) -> Vec<Record> {
    let mut chain = Chain::begin(journal());
    actions
        .into_iter()
        .map(|action| chain.append(action).unwrap())
        .collect()
}

fn records(count: usize) -> Vec<Record> {
    build_chain((0..count).map(act))
}

fn checkpoint(record: &Record) -> Checkpoint {
    Checkpoint {
        number: record.number,
        digest: record.digest,
    }
}

fn number(at: usize) -> u64 {
    at as u64 + 1
}

/// One mutation per record field.
fn changes() -> Vec<fn(&mut Record)> {
    vec![
        |record| record.action.actor.id.push('x'),
        |record| record.action.actor.role = "HeadOffice".into(),
        |record| record.action.at += jiff::SignedDuration::from_micros(1),
        |record| record.action.name = "account.unblock".into(),
        |record| record.action.kind.push('x'),
        |record| record.action.object.push('0'),
        |record| record.action.before = Some("{}".into()),
        |record| record.action.after = None,
        |record| {
            record.action.approval = Some(Approval {
                by: Actor {
                    id: "m".into(),
                    role: "r".into(),
                },
                at: record.action.at,
            });
        },
        |record| record.previous = Digest::from_bytes([7; 32]),
        |record| record.digest = Digest::from_bytes([7; 32]),
    ]
}

#[test]
fn accepts_intact_journal() {
    let records = records(10);
    let intact = verify(
        &journal(),
        None,
        &records,
        &[checkpoint(&records[6]), checkpoint(&records[2])],
    )
    .unwrap();
    assert_eq!((intact.head, intact.unproven), (checkpoint(&records[9]), 3));
    assert_eq!(verify(&journal(), None, &[], &[]).unwrap().head.number, 0);

    let middle = Some(checkpoint(&records[3]));
    assert_eq!(
        verify(&journal(), middle, &records[4..], &[]).unwrap().head,
        intact.head,
        "chunked"
    );

    let forged = Checkpoint {
        number: 4,
        digest: Digest::from_bytes([7; 32]),
    };
    let elsewhere = verify(&journal(), middle, &records[4..], &[forged]);
    assert_eq!(
        elsewhere,
        Err(Tampering::Rewritten {
            after: 0,
            position: 4
        }),
        "the starting point is verified"
    );

    let origin = Checkpoint {
        number: 0,
        digest: Digest::from_bytes([7; 32]),
    };
    assert!(verify(&journal(), None, &records, &[origin]).is_err());

    let end = Some(Checkpoint {
        number: u64::MAX,
        ..forged
    });
    assert_eq!(
        verify(&journal(), end, &records, &[]),
        Err(Tampering::Inserted { position: u64::MAX })
    );

    let other = JournalId::new("unit-2").unwrap();
    assert_eq!(
        verify(&other, None, &records, &[]),
        Err(Tampering::Changed { position: 1 })
    );
}

#[test]
fn resumes_after_restart() {
    let records = records(3);
    let mut chain = Chain::resume(journal(), checkpoint(&records[1]));
    assert_eq!(chain.append(act(2)).unwrap(), records[2]);

    let mut finer = Chain::resume(journal(), checkpoint(&records[1]));
    let at = act(2).at + jiff::SignedDuration::from_nanos(999);
    assert_eq!(
        finer.append(JournalAction { at, ..act(2) }).unwrap(),
        records[2],
        "truncated to microseconds"
    );
}

#[test]
fn rejects_invalid_actions() {
    let mut chain = Chain::begin(journal());
    let own = JournalAction {
        approval: Some(Approval {
            by: act(1).actor,
            at: act(1).at,
        }),
        ..act(1)
    };
    assert_eq!(chain.append(own), Err(AppendError::SelfApproval));
    assert_eq!(
        chain.append(JournalAction {
            name: " ".into(),
            ..act(1)
        }),
        Err(AppendError::InvalidField("action name"))
    );
    assert_eq!(
        chain.append(JournalAction {
            object: "x".repeat(141),
            ..act(1)
        }),
        Err(AppendError::InvalidField("object ID"))
    );
    assert_eq!(
        chain.append(JournalAction {
            after: Some("x".repeat(65_537)),
            ..act(1)
        }),
        Err(AppendError::StateTooLarge)
    );
    assert_eq!(chain.head().number, 0, "nothing was added");
    assert!(
        ["", "a b", "账", &"x".repeat(64)]
            .iter()
            .all(|name| JournalId::new(*name).is_none())
    );
}

#[test]
fn debug_redacts_state() {
    let printed = format!("{:?}", records(2));
    assert!(
        printed.contains("account.block")
            && !printed.contains("冻结")
            && !printed.contains("active"),
        "{printed}"
    );
}

proptest! {
    #[test]
    fn detects_modified_field(count in 1..20_usize, at: Index, change: Index) {
        let mut records = records(count);
        let at = at.index(count);
        let changes = changes();
        changes[change.index(changes.len())](&mut records[at]);
        prop_assert_eq!(verify(&journal(), None, &records, &[]), Err(Tampering::Changed { position: number(at) }));
    }

    #[test]
    fn detects_rehashed_record(count in 2..20_usize, at: Index) {
        let mut records = records(count);
        let at = at.index(count - 1);
        // The attacker also recomputes the modified record's digest.
        let forged = build_chain(records[..=at].iter().enumerate().map(|(index, record)| {
            if index == at { JournalAction { after: Some("forged".into()), ..record.action.clone() } } else { record.action.clone() }
        }));
        records[at] = forged[at].clone();
        prop_assert_eq!(verify(&journal(), None, &records, &[]), Err(Tampering::Changed { position: number(at) }));
    }

    #[test]
    fn detects_removal(count in 2..20_usize, at: Index, many in 1..5_usize) {
        let mut records = records(count);
        let at = at.index(count - 1);
        let end = (at + many).min(count - 1);
        records.drain(at..end);
        prop_assert_eq!(verify(&journal(), None, &records, &[]), Err(Tampering::Removed { position: number(at) }));
    }

    #[test]
    fn detects_insertion(count in 1..20_usize, at: Index, source: Index, forged: bool) {
        let mut records = records(count);
        let at = at.index(count);
        let record = if forged {
            let mut record = records[at].clone();
            record.action.object = "forged".into();
            record
        } else {
            // Duplicate this or an earlier record.
            records[source.index(at + 1)].clone()
        };
        // Of two adjacent identical records, the second is reported.
        let copy_of_itself = record == records[at];
        records.insert(at, record);
        let position = if copy_of_itself { number(at + 1) } else { number(at) };
        prop_assert_eq!(verify(&journal(), None, &records, &[]), Err(Tampering::Inserted { position }));
    }

    #[test]
    fn detects_reordering(count in 2..20_usize, one: Index, other: Index) {
        let mut records = records(count);
        let one = one.index(count);
        let other = other.index(count);
        prop_assume!(one != other);
        let low = one.min(other);
        let high = one.max(other);
        records.swap(low, high);
        let expected = Tampering::Reordered { position: number(low), found: number(high) };
        prop_assert_eq!(verify(&journal(), None, &records, &[]), Err(expected));
    }

    #[test]
    fn checkpoint_detects_rewrite(count in 3..20_usize, at: Index, before: Index, after: Index) {
        let records = records(count);
        let at = 1 + at.index(count - 1);
        let good = before.index(at);
        let bad = at + after.index(count - at);
        let forged = build_chain(records.iter().enumerate().map(|(index, record)| {
            if index == at { JournalAction { after: Some("forged".into()), ..record.action.clone() } } else { record.action.clone() }
        }));
        let checkpoints = [checkpoint(&records[bad]), checkpoint(&records[good])];
        let expected = Tampering::Rewritten { after: number(good), position: number(bad) };
        prop_assert_eq!(verify(&journal(), None, &forged, &checkpoints), Err(expected));
        prop_assert!(verify(&journal(), None, &forged, &checkpoints[1..]).is_ok(), "undetectable without a later checkpoint");
    }

    #[test]
    fn checkpoint_detects_truncation(count in 2..20_usize, keep: Index, at: Index) {
        let records = records(count);
        let keep = keep.index(count - 1);
        let at = keep + at.index(count - keep);
        let result = verify(&journal(), None, &records[..keep], &[checkpoint(&records[at])]);
        let expected = Tampering::Truncated { last: keep as u64, checkpoint: number(at) };
        prop_assert_eq!(result, Err(expected));
    }
}
