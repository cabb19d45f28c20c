//! Optimistic concurrency with `ETag`, `If-Match` and `If-None-Match` (RFC 9110, section 13).

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dujiang_api::Resource;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_types::{Code, Revision};
use serde::Serialize;

/// The condition that the stored resource must meet for a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Precondition {
    /// The request has neither `If-Match` nor `If-None-Match`, so the write is unconditional and the last writer wins.
    None,
    /// The write proceeds only if the stored resource has this revision, which the client sent in `If-Match`.
    Revision(Revision),
    /// The write proceeds only if the resource already exists, as `If-Match: *` requests.
    Exists,
    /// The write proceeds only if the resource does not exist yet, as `If-None-Match: *` requests.
    Absent,
}

impl Precondition {
    pub(crate) fn of(headers: &HeaderMap) -> ApiResult<Self> {
        let matching = text(headers, &header::IF_MATCH)?;
        let none_matching = text(headers, &header::IF_NONE_MATCH)?;
        match (matching, none_matching) {
            (None, None) => Ok(Self::None),
            (Some("*"), None) => Ok(Self::Exists),
            (Some(tag), None) => parse(tag).map(Self::Revision),
            (None, Some("*")) => Ok(Self::Absent),
            (None, Some(_)) => Err(ApiError::invalid("If-None-Match: only * is supported")),
            (Some(_), Some(_)) => Err(ApiError::invalid(
                "If-Match and If-None-Match are mutually exclusive",
            )),
        }
    }

    /// Fails with a conflict error unless the stored resource meets this precondition. `current` is the resource's
    /// revision, or `None` if the resource does not exist.
    pub(crate) fn check(self, current: Option<Revision>) -> ApiResult<()> {
        let conflict = |detail: String| Err(ApiError::new(Code::RevisionConflict, detail));
        match (self, current) {
            (Self::None, _) | (Self::Exists, Some(_)) | (Self::Absent, None) => Ok(()),
            (Self::Revision(expected), Some(current)) if expected == current => Ok(()),
            (Self::Revision(expected), Some(current)) => conflict(format!(
                "the current revision is {current}, not {expected}; read the resource again"
            )),
            (Self::Revision(_) | Self::Exists, None) => {
                conflict("the resource does not exist".to_owned())
            }
            (Self::Absent, Some(_)) => Err(ApiError::new(
                Code::AlreadyExists,
                "this name is already in use; choose another name",
            )),
        }
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &header::HeaderName) -> ApiResult<Option<&'a str>> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };

    match (value.to_str(), values.next()) {
        (Ok(text), None) => Ok(Some(text.trim())),
        _ => Err(ApiError::invalid(format!(
            "{name}: must be a single ASCII value"
        ))),
    }
}

fn parse(tag: &str) -> ApiResult<Revision> {
    let inner = tag
        .strip_prefix('"')
        .and_then(|text| text.strip_suffix('"'));
    let digits =
        inner.filter(|text| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()));
    let revision = digits.and_then(|text| text.parse().ok()).map(Revision);
    revision.ok_or_else(|| {
        ApiError::invalid(format!(
            "If-Match: {tag} is not a revision such as \"12\", in quotes"
        ))
    })
}

/// Responds with a resource and its revision as the `ETag`.
pub fn resource_response<S: Serialize, T: Serialize>(
    status: StatusCode,
    resource: &Resource<S, T>,
) -> Response {
    let etag = format!("\"{}\"", resource.metadata.revision);
    (status, [(header::ETAG, etag)], axum::Json(resource)).into_response()
}

#[derive(Debug, serde::Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct WriteQuery {
    /// Runs admission and returns its result without storing anything.
    #[serde(default)]
    pub(crate) dry_run: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(pairs: &[(header::HeaderName, &'static str)]) -> ApiResult<Precondition> {
        let pairs = pairs
            .iter()
            .map(|(name, value)| (name.clone(), value.parse().unwrap()));
        Precondition::of(&pairs.collect())
    }

    #[test]
    fn parses_or_rejects_headers() {
        assert_eq!(of(&[]).unwrap(), Precondition::None);
        assert_eq!(
            of(&[(header::IF_MATCH, "\"7\"")]).unwrap(),
            Precondition::Revision(Revision(7))
        );
        assert_eq!(
            of(&[(header::IF_MATCH, "*")]).unwrap(),
            Precondition::Exists
        );
        assert_eq!(
            of(&[(header::IF_NONE_MATCH, "*")]).unwrap(),
            Precondition::Absent
        );

        for bad in [
            "7",
            "\"\"",
            "W/\"7\"",
            "\"7\", \"8\"",
            "\"-7\"",
            "\"99999999999999999999999\"",
        ] {
            assert!(of(&[(header::IF_MATCH, bad)]).is_err(), "{bad}");
        }

        assert!(of(&[(header::IF_NONE_MATCH, "\"7\"")]).is_err());
        assert!(of(&[(header::IF_MATCH, "*"), (header::IF_NONE_MATCH, "*")]).is_err());
    }

    #[test]
    fn checks_stored_revision() {
        let code = |precondition: Precondition, current: Option<u64>| {
            precondition
                .check(current.map(Revision))
                .err()
                .map(|error| error.0.platform_code().unwrap())
        };
        assert_eq!(code(Precondition::None, None), None);
        assert_eq!(code(Precondition::Revision(Revision(7)), Some(7)), None);
        assert_eq!(
            code(Precondition::Revision(Revision(7)), Some(8)),
            Some(Code::RevisionConflict)
        );
        assert_eq!(
            code(Precondition::Revision(Revision(7)), None),
            Some(Code::RevisionConflict)
        );
        assert_eq!(
            code(Precondition::Exists, None),
            Some(Code::RevisionConflict)
        );
        assert_eq!(
            code(Precondition::Absent, Some(1)),
            Some(Code::AlreadyExists)
        );
    }
}
