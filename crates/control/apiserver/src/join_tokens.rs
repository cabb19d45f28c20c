//! Stored join tokens and the rules for their use. The secret is a private key that the server never sees.

use dujiang_api::host::HostSpec;
use dujiang_api::operation::{OperationSpec, OperationState};
use dujiang_api::protocol::join::{JoinToken, TokenUse};
use dujiang_control_core::Cluster;
use dujiang_control_core::accounts::persons;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::codec::{self, Stored};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_store::Txn;
use dujiang_types::{HostId, Revision};
use jiff::{SignedDuration, Timestamp};

use crate::authn::deleted_users;
use crate::authn::sessions::digest;

/// The prefix of the store keys of join tokens. A restore of the store drops these records, because a token used since
/// the backup would work again.
pub(crate) const PREFIX: &str = dujiang_control_core::accounts::JOIN_TOKENS_PREFIX;
/// How long an expired token is retained for audits.
const RETENTION: SignedDuration = SignedDuration::from_hours(90 * 24);

/// Why a join token does not admit a host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JoinTokenError {
    #[error("the token is for {issued_for}, not for {host}")]
    OtherHost { issued_for: HostId, host: HostId },
    #[error("the token expired at {at:.0}")]
    Expired { at: Timestamp },
    #[error("the token awaits approval of {operation}")]
    Unapproved { operation: String },
    #[error("the token was used at {at:.0}; it works once")]
    Used { at: Timestamp },
}

/// Whether a valid join request uses its token for the first time, or repeats the first request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    /// The join token has not been used before, so this request consumes it.
    First,
    /// A retry of the first use, with the identical certificate request, for example after a lost response.
    Repeated,
}

/// Returns the store key of the record of the join token `id`.
pub(crate) fn key(id: &str) -> String {
    format!("{PREFIX}{id}")
}

/// Returns why a join token can never work again, for a reason that the token's own record does not show: its host has
/// been deleted, its creator has lost access, or its approval was not given. Returns `None` otherwise. `cache` must be
/// at least as new as `token`.
pub(crate) fn refusal(
    cluster: &Cluster,
    cache: &ResourceCache,
    token: &JoinToken,
) -> ApiResult<Option<String>> {
    let id = &token.id;
    let name = &token.host;

    // A host that was deleted and added again may be a control host now.
    let host = cache.get::<HostSpec>(name.as_str());
    if host.is_none_or(|host| host.metadata.created_at > Some(token.created_at)) {
        return Ok(Some(format!(
            "token {id} is for an earlier host named {name}"
        )));
    }

    let creator = deleted_users::complete(cluster, persons::cached(cache, &token.created_by)?);
    if let Err(ended) = creator.check_creator(token.created_at) {
        return Ok(Some(format!(
            "token {id} ended with its creator's access: {ended}; create a new one with `dujiang token create`"
        )));
    }

    if let Some(request) = &token.pending_approval {
        let operation = cache.get::<OperationSpec>(request);
        let state = operation.map(|operation| operation.status.state);
        if state.is_none_or(|state| state.is_finished() && state != OperationState::Succeeded) {
            return Ok(Some(format!(
                "token {id} was not approved, and {request} has ended; create a new one with `dujiang token create`"
            )));
        }
    }

    Ok(None)
}

/// Checks that the join token was issued for `host`, has not expired and does not await approval. A used token is
/// accepted only if the certificate `request` is identical to the first request.
pub(crate) fn check(
    token: &JoinToken,
    host: &HostId,
    request: &str,
    now: Timestamp,
) -> Result<Usage, JoinTokenError> {
    if token.host != *host {
        return Err(JoinTokenError::OtherHost {
            issued_for: token.host.clone(),
            host: host.clone(),
        });
    }
    if token.expires_at <= now {
        return Err(JoinTokenError::Expired {
            at: token.expires_at,
        });
    }
    if let Some(operation) = &token.pending_approval {
        return Err(JoinTokenError::Unapproved {
            operation: operation.clone(),
        });
    }

    match &token.used {
        None => Ok(Usage::First),
        Some(used) if used.request == digest(request) => Ok(Usage::Repeated),
        Some(used) => Err(JoinTokenError::Used { at: used.at }),
    }
}

/// Returns the join token marked as used at the time `at`. The digest of the certificate `request` is kept, so that a
/// retry of that request is recognized.
pub(crate) fn mark_used(token: JoinToken, request: &str, at: Timestamp) -> JoinToken {
    JoinToken {
        used: Some(TokenUse {
            at,
            request: digest(request),
        }),
        ..token
    }
}

/// Whether the join token expired more than [`RETENTION`] ago, so that its record can be deleted.
pub(crate) fn is_past_retention(token: &JoinToken, now: Timestamp) -> bool {
    token.expires_at + RETENTION < now
}

/// Reads the record of the join token `id` from the control store, or fails with 404.
pub(crate) async fn require(cluster: &Cluster, id: &str) -> ApiResult<Stored<JoinToken>> {
    let entry = cluster.entry(PREFIX.trim_end_matches('/'), id).await?;
    Ok(codec::decode(
        &entry.ok_or_else(|| ApiError::not_found("token", id))?,
    )?)
}

/// The transaction that writes a token if it still has `revision`.
pub(crate) fn save(token: &JoinToken, revision: Revision) -> ApiResult<Txn> {
    Ok(Txn::new()
        .check(key(&token.id), revision)
        .put(key(&token.id), codec::encode(token)?))
}

/// Builds the store transaction that marks the join token `id` as approved, so that a host can use the token. The
/// caller commits the transaction.
pub(crate) async fn approve(cluster: &Cluster, id: &str) -> ApiResult<Txn> {
    let Stored { value, revision } = require(cluster, id).await?;
    save(
        &JoinToken {
            pending_approval: None,
            ..value
        },
        revision,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_single_use_scoped_and_expiring() {
        let at = |seconds| Timestamp::from_second(seconds).unwrap();
        let a = HostId::new("a").unwrap();
        let b = HostId::new("b").unwrap();
        let created_at = at(0);
        let expires_at = at(60);
        let token = JoinToken {
            id: "t-1".to_owned(),
            host: a.clone(),
            created_by: "zhang".to_owned(),
            created_at,
            expires_at,
            pending_approval: None,
            used: None,
            refusal: None,
        };

        assert_eq!(check(&token, &a, "one", at(59)), Ok(Usage::First));
        assert!(
            check(&token, &b, "one", at(59))
                .unwrap_err()
                .to_string()
                .contains("for a, not for b")
        );
        assert!(
            check(&token, &a, "one", at(60))
                .unwrap_err()
                .to_string()
                .contains("expired")
        );

        let unapproved = JoinToken {
            pending_approval: Some("join-a-1".to_owned()),
            ..token.clone()
        };
        assert!(
            check(&unapproved, &a, "one", at(59))
                .unwrap_err()
                .to_string()
                .contains("join-a-1")
        );

        let used = mark_used(token, "one", at(5));
        assert_eq!(check(&used, &a, "one", at(59)), Ok(Usage::Repeated));
        assert!(
            check(&used, &a, "two", at(59))
                .unwrap_err()
                .to_string()
                .contains("works once")
        );
        assert!(check(&used, &a, "one", at(60)).is_err());
        assert!(
            !is_past_retention(&used, at(61))
                && is_past_retention(&used, at(60) + RETENTION + SignedDuration::from_secs(1))
        );
    }
}
