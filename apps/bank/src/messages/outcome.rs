//! What a transfer came to, in the words of ISO 20022.

use dujiang_bank_messages::status::{Outcome, Reason, Status};
use dujiang_sdk::{Code, Problem};

use crate::engine::Answer;
use crate::ledger::PostingState;

/// The outcome a customer is told.
pub(crate) fn of(answer: Result<Answer, Problem>) -> Outcome {
    match answer {
        Ok(Answer { outcome: Ok(receipt), .. }) => {
            let done = receipt.state == PostingState::Completed;
            let status = if done { Status::Settled } else { Status::InProcess };
            // Without hyphens: messages have 35 characters for it.
            let reference = Some(receipt.posting.simple().to_string());
            Outcome { reference, ..Outcome::plain(status) }
        }
        Err(problem) if is_open(&problem) => {
            let words = format!("{problem}; send the same file again to learn what it comes to");
            Outcome { reasons: vec![Reason::new("NARR", &words)], ..Outcome::plain(Status::Pending) }
        }
        Ok(Answer { outcome: Err(problem), .. }) | Err(problem) => refused(&problem),
    }
}

/// The status of a transfer that waits for a second officer; `path` locates the pending order.
pub(super) fn awaiting_approval(path: &str) -> Outcome {
    let reasons = vec![Reason::new("NARR", &format!("awaiting approval: {path}"))];
    Outcome { reasons, ..Outcome::plain(Status::Pending) }
}

/// True if an order may still be carried out: its outcome is not known, or it was not done this time.
fn is_open(problem: &Problem) -> bool {
    let unknown = [Code::OutcomeUnknown, Code::IdempotencyInProgress, Code::Internal];
    problem.nothing_done() || unknown.contains(&problem.code)
}

fn refused(problem: &Problem) -> Outcome {
    let words = if problem.detail.is_empty() { &problem.title } else { &problem.detail };
    Outcome { reasons: vec![Reason::new(reason(problem.code), words)], ..Outcome::plain(Status::Rejected) }
}

/// The reason of ISO 20022's external code set (`ExternalStatusReason1Code`) for a refusal; `NARR` leaves it to the words.
fn reason(code: Code) -> &'static str {
    match code {
        Code::AccountNumberInvalid | Code::AccountNotFound => "AC01",
        Code::AccountBlocked => "AC06",
        Code::Forbidden => "AG01",
        Code::AmountInvalid => "AM12",
        Code::CurrencyMismatch | Code::CurrencyUnknown => "AM11",
        Code::IdempotencyKeyReused => "AM05",
        Code::InsufficientFunds => "AM04",
        _ => "NARR",
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::engine::Receipt;
    use crate::ledger::PostingKind;

    #[test]
    fn only_what_is_certain_is_told_as_final() {
        let posted = |state| {
            let receipt = Receipt { posting: Uuid::nil(), kind: PostingKind::Transfer, state };
            of(Ok(Answer { outcome: Ok(receipt), replayed: false }))
        };
        assert_eq!(posted(PostingState::Completed).status, Status::Settled);
        assert_eq!(posted(PostingState::InTransit).status, Status::InProcess);
        let recorded = Answer { outcome: Err(Problem::new(Code::InsufficientFunds, "x")), replayed: true };
        assert_eq!(of(Ok(recorded)).status, Status::Rejected);
        let cases = [
            (Code::UnitMoved, Status::Pending),
            (Code::Overloaded, Status::Pending),
            (Code::OutcomeUnknown, Status::Pending),
            (Code::Internal, Status::Pending),
            (Code::AccountElsewhere, Status::Rejected),
            (Code::IdempotencyKeyReused, Status::Rejected),
        ];
        for (code, status) in cases {
            assert_eq!(of(Err(Problem::new(code, ""))).status, status, "{code}");
        }
    }
}
