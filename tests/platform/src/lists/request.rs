//! The requests of the lists application and their HTTP encoding.

use dujiang_bank_tools::load::HttpRequest;
use dujiang_types::Slot;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// An operation within a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Step {
    Append { list: u64, element: u64 },
    Read { list: u64 },
}

/// A request to the lists application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Appends and reads in one transaction.
    Transact {
        /// The routing key.
        owner: String,
        /// The operations, in order.
        steps: Vec<Step>,
    },
    /// Reads in one snapshot.
    ReadLists {
        /// The routing key.
        owner: String,
        /// The lists to read.
        lists: Vec<u64>,
    },
}

/// The results of a request's reads, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub(super) lists: Vec<Vec<u64>>,
}

impl HttpRequest for Request {
    type Receipt = Receipt;

    fn method(&self) -> Method {
        if self.is_measured_write() {
            Method::POST
        } else {
            Method::GET
        }
    }

    fn path(&self) -> String {
        match self {
            Self::Transact { owner, .. } => format!("/v1/lists/{owner}/transactions"),
            Self::ReadLists { owner, lists } => {
                format!(
                    "/v1/lists/{owner}?of={}",
                    lists
                        .iter()
                        .map(u64::to_string)
                        .collect::<Vec<_>>()
                        .join(",")
                )
            }
        }
    }

    fn body(&self) -> Option<Value> {
        let Self::Transact { steps, .. } = self else {
            return None;
        };
        Some(json!({ "steps": steps }))
    }

    fn slot(&self) -> Option<Slot> {
        let (Self::Transact { owner, .. } | Self::ReadLists { owner, .. }) = self;
        Some(dujiang_types::slot_of(owner.as_bytes()))
    }

    fn is_measured_write(&self) -> bool {
        matches!(self, Self::Transact { .. })
    }

    fn receipt(&self, _: u16, response: &Value) -> Option<Receipt> {
        let reads = match self {
            Self::Transact { steps, .. } => steps
                .iter()
                .filter(|step| matches!(step, Step::Read { .. }))
                .count(),
            Self::ReadLists { lists, .. } => lists.len(),
        };
        Receipt::deserialize(response)
            .ok()
            .filter(|receipt| receipt.lists.len() == reads)
    }
}

#[cfg(test)]
mod tests {
    use dujiang_hooks::journal::Outcome;

    use super::*;

    #[test]
    fn requires_every_requested_list() {
        let request = Request::ReadLists {
            owner: "o".into(),
            lists: vec![1, 2],
        };
        assert_eq!(
            request.outcome(200, br#"{"lists":[[5],[]]}"#),
            Outcome::Acknowledged(Receipt {
                lists: vec![vec![5], vec![]]
            })
        );

        for body in ["{}", r#"{"lists":[[5]]}"#, r#"{"lists":[["5"],[]]}"#] {
            assert!(
                matches!(
                    request.outcome(200, body.as_bytes()),
                    Outcome::Unknown { .. }
                ),
                "{body}"
            );
        }
    }
}
