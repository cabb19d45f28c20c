//! Builds and converts the fields that all of the bank's ISO 20022 messages share.

use dujiang_bank_domain::messages::IsoDateTime;
use dujiang_bank_domain::messages::common::{Account, AccountId, Agent, Party, Remittance};
use dujiang_bank_domain::messages::status::GroupHeader;
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::common::clock::now_in_china;

/// The maximum number of characters in a party's name in an ISO 20022 message.
const NAME_CHARS_MAX: usize = 140;
const NARRATIVE_CHARS_MAX: usize = 140;
/// The part of a BIC before the branch code.
pub(super) const BIC_INSTITUTION_CHARS: usize = 8;

/// Returns a new unique message ID and the current time in China, for the header of an ISO 20022 message that the bank
/// writes.
pub(crate) fn message_header() -> GroupHeader {
    // Without hyphens, to fit ISO 20022's 35 characters.
    GroupHeader {
        message_id: Uuid::now_v7().simple().to_string(),
        created: now(),
    }
}

/// Derives a UUID (version 8) from the SHA-256 hash of `parts`. The same parts always give the same ID, so a repeated
/// request can be recognized.
pub(crate) fn deterministic_id(parts: &[&str]) -> Uuid {
    let mut hash = Sha256::new();
    for part in parts {
        // The length prefix distinguishes ("ab", "c") from ("a", "bc").
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }

    let mut bytes = [0; 16];
    bytes.copy_from_slice(&hash.finalize()[..16]);
    uuid::Builder::from_custom_bytes(bytes).into_uuid()
}

/// Creates a debtor or creditor for an ISO 20022 message from a name, which is cut to the 140 characters that the
/// standard permits.
pub(crate) fn party(name: &str) -> Party {
    Party::named(
        name.trim_start()
            .chars()
            .take(NAME_CHARS_MAX)
            .collect::<String>(),
    )
}

/// Replaces each control character, such as a line break, by a space. XML permits some of these characters, but the
/// bank stores only single lines of text.
pub(crate) fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Builds a posting's narrative from the first 140 characters of a payment's remittance information.
pub(crate) fn narrative(remittance: &Remittance) -> String {
    let parts: Vec<&str> = remittance
        .references
        .iter()
        .chain(&remittance.lines)
        .map(String::as_str)
        .collect();
    one_line(&parts.join(" "))
        .chars()
        .take(NARRATIVE_CHARS_MAX)
        .collect()
}

/// Returns the domestic number of an account in an ISO 20022 message. Software that knows only IBANs can send the
/// domestic number after `CN` and two check digits, which this function removes.
pub(crate) fn domestic_number(account: &Account) -> &str {
    match &account.id {
        AccountId::Iban(iban) if iban.starts_with("CN") => iban.get(4..).unwrap_or_default(),
        id => id.number(),
    }
}

/// The clearing code and the BIC by which ISO 20022 payment messages identify this bank.
#[derive(Debug, Clone, Default)]
pub struct BankIdentity {
    /// This bank's 12-digit code in CNAPS, China's interbank payment system; `None` if it is not configured.
    pub code: Option<String>,
    /// The bank's BIC (ISO 9362). The branch code is ignored when BICs are compared.
    pub bic: Option<String>,
}

impl BankIdentity {
    /// Returns whether `agent`, a bank named in a message, is this bank. The clearing code is compared if the agent has
    /// one, and otherwise the BIC. Returns `None` if the agent has neither.
    pub(crate) fn is(&self, agent: &Agent) -> Option<bool> {
        let by_code = agent
            .clearing
            .as_ref()
            .map(|clearing| Some(&clearing.member) == self.code.as_ref());
        let institution = |bic: &String| bic.get(..BIC_INSTITUTION_CHARS).map(str::to_owned);
        by_code.or_else(|| {
            Some(institution(agent.bic.as_ref()?) == self.bic.as_ref().and_then(institution))
        })
    }

    /// The agent element that identifies this bank in the messages that it writes; `None` if neither a clearing code
    /// nor a BIC is configured.
    pub(crate) fn agent(&self) -> Option<Agent> {
        let agent = Agent {
            bic: self.bic.clone(),
            ..self.code.as_ref().map_or_default(Agent::cnaps)
        };
        (!agent.is_anonymous()).then_some(agent)
    }
}

fn now() -> IsoDateTime {
    let now = now_in_china();
    IsoDateTime::china(now.with().subsec_nanosecond(0).build().unwrap_or(now))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_itself_by_code_before_bic() {
        let bank = BankIdentity {
            code: Some("402651000017".into()),
            bic: Some("DUJGCNBD".into()),
        };
        let bic = |bic: &str| Agent {
            bic: Some(bic.into()),
            ..Agent::default()
        };
        let contradictory = Agent {
            bic: bank.bic.clone(),
            ..Agent::cnaps("102651000015")
        };

        let agents = [
            bank.agent().unwrap(),
            bic("DUJGCNBD001"),
            bic("PCBCCNBJ"),
            contradictory,
            Agent::default(),
        ];
        assert_eq!(
            agents.each_ref().map(|agent| bank.is(agent)),
            [Some(true), Some(true), Some(false), Some(false), None]
        );
        assert!(
            agents
                .iter()
                .all(|agent| BankIdentity::default().is(agent) != Some(true))
        );
    }
}
