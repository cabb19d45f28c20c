//! Signs and verifies reports as DSSE envelopes (Dead Simple Signing Envelope, version 1).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Digest, FORMAT, PublicKey, Report, SignatureAlgorithm, Signer};

/// The type of the payload, which is signed along with it.
const PAYLOAD_TYPE: &str = "application/vnd.dujiang.evidence+json";
/// The maximum number of signatures that are checked in one envelope, counting the platform's signature and any
/// countersignatures.
const SIGNATURES_MAX: usize = 8;

/// A signed evidence report in a DSSE (Dead Simple Signing Envelope): the report's serialized JSON with its signatures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Envelope {
    /// The media type of the payload, which is always `application/vnd.dujiang.evidence+json`.
    pub payload_type: String,
    /// The report's JSON, exactly as signed, in base64.
    pub payload: String,
    /// The signatures that each cover both the payload type and the payload. One valid signature by a trusted key is
    /// enough.
    pub signatures: Vec<Signature>,
}

/// One signature of a DSSE envelope, with the fingerprint of the key that made it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Signature {
    /// The fingerprint of the key that made this signature. It appears in messages only; verification tries every
    /// trusted key.
    pub keyid: String,
    /// The signature in base64: 64 bytes, of Ed25519 or of SM2 (r and s).
    pub sig: String,
}

type SignerError = Box<dyn std::error::Error + Send + Sync>;
/// The type of a function that signs the bytes of a message, and returns the signature.
type SignFn<'a> = dyn Fn(&[u8]) -> Result<Vec<u8>, SignerError> + 'a;

/// A failure to sign, parse or verify an envelope.
#[derive(Debug, thiserror::Error)]
pub enum EnvelopeError {
    /// The envelope or its report is malformed, or has another format version.
    #[error("not a valid {FORMAT} report: {0}")]
    Format(String),
    /// None of the envelope's signatures is valid for a trusted key, so the report was modified or was signed by
    /// another platform.
    #[error(
        "the signature matches none of the given keys: the report was modified or signed by another platform ({0})"
    )]
    Signature(String),
    /// The report is dated after its signing key was retired, and a removed host has a copy of that key, so the report
    /// may be forged.
    #[error(
        "the report is dated after the retirement of its key {0}, of which a removed host has a copy"
    )]
    Revoked(String),
    /// The report could not be signed, because the private key cannot be used.
    #[error("cannot sign the report: {0}")]
    Signer(SignerError),
    /// The report, or the envelope that holds it, could not be serialized as JSON.
    #[error("cannot serialize the report")]
    Json(#[source] serde_json::Error),
}

impl Envelope {
    /// Serializes an evidence report, signs it with `signer`, and returns the envelope that holds both.
    pub fn sign(report: &Report, signer: &Signer) -> Result<Self, EnvelopeError> {
        Self::sign_with(
            report,
            &signer.public(),
            &|message| Ok(signer.sign(message)),
        )
    }

    /// Signs a report with a private key that is kept elsewhere, such as in an HSM. Fails unless `key` verifies the signature.
    pub fn sign_with(
        report: &Report,
        key: &PublicKey,
        sign: &SignFn<'_>,
    ) -> Result<Self, EnvelopeError> {
        let payload = serde_json::to_vec_pretty(report).map_err(EnvelopeError::Json)?;
        let message = pre_auth_encoding(PAYLOAD_TYPE, &payload);
        let signature = sign(&message).map_err(EnvelopeError::Signer)?;
        if !key.verifies(&message, &signature) {
            return Err(EnvelopeError::Signature(key.fingerprint()));
        }

        let sig = STANDARD.encode(signature);
        Ok(Self {
            payload_type: PAYLOAD_TYPE.to_owned(),
            payload: STANDARD.encode(payload),
            signatures: vec![Signature {
                keyid: key.fingerprint(),
                sig,
            }],
        })
    }

    /// Returns the report if one of `keys` signed it. Fails if the report is dated after the `revoked_at` time of that
    /// key.
    pub fn verify(&self, keys: &[PublicKey]) -> Result<Report, EnvelopeError> {
        let payload = self.bytes()?;
        let message = pre_auth_encoding(&self.payload_type, &payload);
        let signer = self
            .signatures
            .iter()
            .take(SIGNATURES_MAX)
            .find_map(|signature| {
                let bytes = STANDARD.decode(&signature.sig).unwrap_or_default();
                keys.iter().find(|key| key.verifies(&message, &bytes))
            });

        let Some(key) = signer else {
            let names: Vec<&str> = self
                .signatures
                .iter()
                .map(|signature| signature.keyid.as_str())
                .collect();
            return Err(EnvelopeError::Signature(names.join(", ")));
        };

        let report = self.read_unverified()?;
        if key.revoked_at.is_some_and(|time| report.created_at > time) {
            return Err(EnvelopeError::Revoked(key.fingerprint()));
        }
        Ok(report)
    }

    /// Parses the report without verifying its signature.
    pub fn read_unverified(&self) -> Result<Report, EnvelopeError> {
        if self.payload_type != PAYLOAD_TYPE {
            return Err(EnvelopeError::Format(format!(
                "unexpected payload type {:?}",
                self.payload_type
            )));
        }

        let invalid = |error: serde_json::Error| EnvelopeError::Format(error.to_string());
        let report: Report = serde_json::from_slice(&self.bytes()?).map_err(invalid)?;
        if report.format != FORMAT {
            return Err(EnvelopeError::Format(format!(
                "unexpected format {:?}",
                report.format
            )));
        }

        Ok(report)
    }

    /// The payload's digest, which links the next report to this one.
    pub fn digest(&self, algorithm: SignatureAlgorithm) -> Result<Digest, EnvelopeError> {
        Ok(Digest::of(algorithm, &self.bytes()?))
    }

    /// Decodes the payload from base64, and returns the report's JSON exactly as it was signed. The signature is not
    /// verified.
    pub fn bytes(&self) -> Result<Vec<u8>, EnvelopeError> {
        STANDARD
            .decode(&self.payload)
            .map_err(|error| EnvelopeError::Format(format!("the payload: {error}")))
    }
}

/// Builds the bytes that an envelope's signature covers: the payload type and the payload, each preceded by its length.
/// This is DSSE's pre-authentication encoding (PAE).
fn pre_auth_encoding(payload_type: &str, payload: &[u8]) -> Vec<u8> {
    let mut message = format!(
        "DSSEv1 {} {payload_type} {} ",
        payload_type.len(),
        payload.len()
    )
    .into_bytes();
    message.extend_from_slice(payload);

    message
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::{Kind, Outcome};
    use jiff::Timestamp;

    pub(crate) fn report(id: &str) -> Report {
        Report {
            format: FORMAT.to_owned(),
            id: id.to_owned(),
            platform: "two-regions".to_owned(),
            kind: Kind::Move,
            subject: "move of unit-1".to_owned(),
            outcome: Outcome::Succeeded,
            conclusion: "it serves".to_owned(),
            started_at: Timestamp::UNIX_EPOCH,
            ended_at: Timestamp::UNIX_EPOCH,
            created_at: Timestamp::UNIX_EPOCH,
            requested_by: "a <b> & \"c\"".to_owned(),
            approved_by: Vec::new(),
            units: Vec::new(),
            rules: Vec::new(),
            measurements: Vec::new(),
            load: None,
            verification: None,
            remarks: Vec::new(),
            operations: Vec::new(),
            versions: std::collections::BTreeMap::new(),
            previous: None,
        }
    }

    /// The example of DSSE's own specification.
    #[test]
    fn revoked_key_verifies_only_earlier_reports() {
        let signer = Signer::generate(SignatureAlgorithm::Ed25519);
        let signed = report("a");
        let envelope = Envelope::sign(&signed, &signer).unwrap();

        for (revoked_at, is_valid) in [(signed.created_at, true), (jiff::Timestamp::MIN, false)] {
            let mut key = signer.public();
            key.revoked_at = Some(revoked_at);
            assert_eq!(envelope.verify(&[key]).is_ok(), is_valid);
        }
    }

    #[test]
    fn matches_dsse_test_vector() {
        let encoded = pre_auth_encoding("http://example.com/HelloWorld", b"hello world");
        assert_eq!(
            encoded,
            b"DSSEv1 29 http://example.com/HelloWorld 11 hello world"
        );
    }

    #[test]
    fn rejects_forged_envelopes() {
        for algorithm in [SignatureAlgorithm::Ed25519, SignatureAlgorithm::Sm2] {
            let signer = Signer::generate(algorithm);
            let other = Signer::generate(algorithm);
            let envelope = Envelope::sign(&report("move-1"), &signer).unwrap();
            let keys = [other.public(), signer.public()];
            assert_eq!(envelope.verify(&keys).unwrap(), report("move-1"));
            assert!(matches!(
                envelope.verify(&keys[..1]),
                Err(EnvelopeError::Signature(_))
            ));
            assert!(envelope.verify(&[]).is_err());

            let forged = Envelope::sign(&report("move-2"), &other).unwrap();
            let swapped = Envelope {
                payload: forged.payload,
                ..envelope.clone()
            };
            assert!(matches!(
                swapped.verify(&keys[1..]),
                Err(EnvelopeError::Signature(_))
            ));
            let unsigned = Envelope {
                signatures: Vec::new(),
                ..envelope.clone()
            };
            assert!(unsigned.verify(&keys).is_err());
            let retyped = Envelope {
                payload_type: "text/plain".to_owned(),
                ..envelope
            };
            assert!(retyped.verify(&keys).is_err());
        }
    }

    #[test]
    fn rejects_malformed_payload() {
        let garbage = Envelope {
            payload_type: PAYLOAD_TYPE.to_owned(),
            payload: "not base64 %".to_owned(),
            signatures: Vec::new(),
        };
        assert!(
            garbage.read_unverified().is_err() && garbage.digest(SignatureAlgorithm::Sm2).is_err()
        );

        let empty = Envelope {
            payload: STANDARD.encode("{}"),
            ..garbage
        };
        assert!(matches!(
            empty.read_unverified(),
            Err(EnvelopeError::Format(_))
        ));
    }
}
