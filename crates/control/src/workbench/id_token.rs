//! Tokens that say who somebody is, signed by one of the keys that their issuer publishes.

use std::collections::BTreeMap;

use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::JwkSet;
use serde::Deserialize;
use serde_json::Value;

/// What a token says, as far as it matters here.
#[derive(Debug, Deserialize)]
pub(super) struct Claims {
    /// Who it is about, by a name that is never given to anybody else.
    pub(super) sub: String,
    /// What the browser has sent there with the question.
    pub(super) nonce: Option<String>,
    /// For whom it was issued, if it is for several.
    azp: Option<String>,
    #[serde(flatten)]
    pub(super) others: BTreeMap<String, Value>,
}

/// Reads a token that was issued for `client`, and refuses every other one (OpenID Connect Core, 3.1.3.7).
pub(super) fn read(token: &str, keys: &JwkSet, issuer: &str, client: &str) -> Result<Claims, Error> {
    let claims: Claims = dujiang_identity::jwt::verify(token, keys, issuer, client)?;
    if claims.azp.as_deref().is_some_and(|issued_for| issued_for != client) {
        return Err(ErrorKind::InvalidAudience.into());
    }
    Ok(claims)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use jiff::Timestamp;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
    use serde_json::json;

    use super::*;

    const ISSUER: &str = "https://login.bank.example";

    fn encoded(bytes: impl AsRef<[u8]>) -> String {
        URL_SAFE_NO_PAD.encode(bytes)
    }

    struct Issuer(EcdsaKeyPair);

    impl Issuer {
        fn new() -> Self {
            let random = ring::rand::SystemRandom::new();
            let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
            Self(EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.as_ref(), &random).unwrap())
        }

        fn keys(&self) -> JwkSet {
            let point = self.0.public_key().as_ref();
            let (x, y) = (encoded(&point[1..33]), encoded(&point[33..]));
            let key = json!({"kty": "EC", "crv": "P-256", "kid": "one", "use": "sig", "x": x, "y": y});
            serde_json::from_value(json!({"keys": [key]})).unwrap()
        }

        fn issue(&self, header: &Value, claims: &Value) -> String {
            let text = format!("{}.{}", encoded(header.to_string()), encoded(claims.to_string()));
            let signed = self.0.sign(&ring::rand::SystemRandom::new(), text.as_bytes()).unwrap();
            format!("{text}.{}", encoded(signed))
        }
    }

    fn claims(changes: &Value) -> Value {
        let until = Timestamp::now().as_second() + 60;
        let mut claims =
            json!({"iss": ISSUER, "aud": "dujiang", "sub": "4711", "exp": until, "nonce": "n", "name": "li"});
        for (name, value) in changes.as_object().unwrap() {
            claims[name] = value.clone();
        }
        claims
    }

    #[test]
    fn only_a_token_of_that_issuer_for_us_says_anything() {
        let (issuer, header) = (Issuer::new(), json!({"alg": "ES256", "kid": "one"}));
        let read = |token: &str, keys: &JwkSet| read(token, keys, ISSUER, "dujiang");
        let good = issuer.issue(&header, &claims(&json!({})));
        let said = read(&good, &issuer.keys()).unwrap();
        assert_eq!(
            (said.sub.as_str(), said.nonce.as_deref(), &said.others["name"]),
            ("4711", Some("n"), &json!("li"))
        );

        for wrong in [
            json!({"iss": "https://elsewhere.example"}),
            json!({"aud": "another"}),
            json!({"aud": ["dujiang", "another"], "azp": "another"}),
            json!({"exp": Timestamp::now().as_second() - 600}),
            json!({"exp": null}),
            json!({"sub": null}),
        ] {
            assert!(read(&issuer.issue(&header, &claims(&wrong)), &issuer.keys()).is_err(), "{wrong}");
        }
        assert!(read(&good, &Issuer::new().keys()).is_err(), "signed by somebody else");
        let altered = good.replacen('.', &format!(".{}", encoded("{")), 1);
        assert!(read(&altered, &issuer.keys()).is_err());
        for alg in ["none", "HS256", "RS256"] {
            let header = json!({"alg": alg, "kid": "one"});
            assert!(read(&issuer.issue(&header, &claims(&json!({}))), &issuer.keys()).is_err(), "{alg}");
        }
    }
}
