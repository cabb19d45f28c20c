//! Decides whether a caller may send a request to an application. Everything without a grant is denied.

use dujiang_types::Code;

use crate::decision::RoutingRejection;
use crate::table::Grant;

/// The authenticated sender of a request that must be authorized: an application, or the holder of an API key.
#[derive(Debug, Clone, Copy)]
pub enum Caller<'a> {
    /// The caller is the application with this id.
    Application(&'a str),
    /// The holder of the API key with this SHA-256, in hexadecimal.
    Key(&'a str),
}

/// Authorizes a caller's request for `path`, which must have no query. Returns the index of the first grant that
/// permits the request.
pub fn authorize(
    grants: &[Grant],
    caller: Caller<'_>,
    path: &str,
) -> Result<usize, RoutingRejection> {
    let is_own = |grant: &Grant| match (caller, &grant.key_sha256) {
        (Caller::Application(name), None) => grant.caller == name,
        (Caller::Key(digest), Some(expected)) => digest == expected,
        _ => false,
    };
    if matches!(caller, Caller::Key(_)) && !grants.iter().any(is_own) {
        return Err(RoutingRejection {
            code: Code::ApiKeyInvalid,
            detail: "Send the key of a subscription in X-Api-Key.",
        });
    }

    if is_ambiguous(path) {
        let detail = "Servers interpret this path differently. Remove dot segments, ';', and escaped or invalid delimiters.";
        return Err(RoutingRejection {
            code: Code::RequestInvalid,
            detail,
        });
    }

    let covers = |prefix: &String| {
        path.strip_prefix(prefix.as_str())
            .is_some_and(|rest| prefix.ends_with('/') || rest.is_empty() || rest.starts_with('/'))
    };
    grants
        .iter()
        .position(|grant| is_own(grant) && grant.prefixes.iter().any(covers))
        .ok_or(RoutingRejection {
            code: Code::Forbidden,
            detail: "No subscription of the caller covers this path. See `dujiang api subscribe`.",
        })
}

/// Whether decoding or normalizing the path could change its segments.
fn is_ambiguous(path: &str) -> bool {
    let is_bad_escape = |rest: &str| {
        let digits = rest
            .get(..2)
            .filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        digits
            .and_then(|digits| u8::from_str_radix(digits, 16).ok())
            .is_none_or(|byte| b"/\\#?%.;\0".contains(&byte))
    };
    path.contains(['\\', ';', '#'])
        || path.split('/').any(|segment| matches!(segment, "." | ".."))
        || path.split('%').skip(1).any(is_bad_escape)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn judges_exactly_the_path_that_the_callee_receives() {
        let grant = Grant {
            caller: "shop".to_owned(),
            prefixes: vec!["/v1/rates".to_owned()],
            ..Grant::default()
        };
        let grants = [
            grant.clone(),
            Grant {
                caller: "partner".to_owned(),
                key_sha256: Some("ab".to_owned()),
                ..grant
            },
        ];

        let verdict =
            |caller, path| authorize(&grants, caller, path).map_err(|rejection| rejection.code);
        let shop = Caller::Application("shop");
        assert_eq!(verdict(shop, "/v1/rates"), Ok(0));
        assert_eq!(verdict(Caller::Key("ab"), "/v1/rates/%E5%B7%9D"), Ok(1));
        assert_eq!(
            verdict(Caller::Key("shop"), "/v1/rates"),
            Err(Code::ApiKeyInvalid)
        );
        assert_eq!(
            verdict(Caller::Application("partner"), "/v1/rates"),
            Err(Code::Forbidden)
        );
        assert_eq!(verdict(shop, "/v1/rates-admin"), Err(Code::Forbidden));

        for tail in [
            "../admin",
            "..%2Fadmin",
            "%2e%2e/admin",
            "..;/admin",
            "..\\admin",
            "%23",
            "%",
            "%+1",
            "%252F",
            "%é",
        ] {
            let result = authorize(&grants, shop, &format!("/v1/rates/{tail}"));
            assert_eq!(result.unwrap_err().code, Code::RequestInvalid, "{tail}");
        }
    }
}
