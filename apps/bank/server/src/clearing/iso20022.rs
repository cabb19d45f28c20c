//! Builds and converts the fields that all of the bank's ISO 20022 messages share.

use dujiang_bank_domain::messages::IsoDateTime;
use dujiang_bank_domain::messages::common::Party;
use dujiang_bank_domain::messages::status::GroupHeader;
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::common::clock::now_in_china;

/// ISO 20022's maximum name length.
const NAME_CHARS_MAX: usize = 140;

/// A new message ID and creation time.
pub(crate) fn message_header() -> GroupHeader {
    // Without hyphens, to fit ISO 20022's 35 characters.
    GroupHeader { message_id: Uuid::now_v7().simple().to_string(), created: now() }
}

/// Derives a stable UUID (version 8) from strings.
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

/// A party whose name is truncated to the permitted length.
pub(crate) fn party(name: &str) -> Party {
    Party::named(name.trim_start().chars().take(NAME_CHARS_MAX).collect::<String>())
}

/// Joins remittance information into a one-line narrative.
pub(crate) fn narrative(remittance: &[String]) -> String {
    remittance.join(" ").replace(char::is_control, " ")
}

fn now() -> IsoDateTime {
    let now = now_in_china();
    IsoDateTime::china(now.with().subsec_nanosecond(0).build().unwrap_or(now))
}
