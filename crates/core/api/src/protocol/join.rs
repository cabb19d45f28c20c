//! Join tokens, with which a new host obtains its credentials.

use dujiang_types::HostId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::protocol::Certificate;

/// The record of a single-use token with which a new host joins the platform. The record does not contain the token's
/// secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinToken {
    /// The identifier of the join token, which is not secret.
    pub id: String,
    /// The host that may join.
    pub host: HostId,
    /// The user who created the token.
    pub created_by: String,
    /// Creation time.
    #[schema(value_type = String, format = DateTime)]
    pub created_at: Timestamp,
    /// Expiry time.
    #[schema(value_type = String, format = DateTime)]
    pub expires_at: Timestamp,
    /// The operation that must be approved before the token works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_approval: Option<String>,
    /// When and by which request a host redeemed the token; `None` while the token is unused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<TokenUse>,
    /// Why the token no longer works although it is unused and has not expired, for example because its creator was
    /// disabled. Only the list of tokens has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}

/// The record that a host has redeemed a join token. A token can be used only once, but the same request may be
/// retried.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenUse {
    /// When the host redeemed the join token.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// SHA-256 of the signing request, which identifies a retry.
    pub request: String,
}

/// A request for a token with which a new host can join the platform, as the body of `POST /v1/tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// The host that may join.
    pub host: HostId,
    /// Lifetime in seconds, at most seven days.
    pub ttl_s: u32,
    /// A PEM certificate signing request for the token's key, which never leaves the client.
    pub request: String,
}

/// The response to the creation of a join token, with the certificate and the URLs that the new host needs to join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinTokenResponse {
    /// The record of the new join token, such as its identifier and expiry time.
    pub token: JoinToken,
    /// The certificate that was issued for the join token's key. The new host presents this certificate when it joins.
    pub certificate: Certificate,
    /// URLs of the control servers, for the agent's `--control` flag.
    pub control: Vec<String>,
}

/// The response that lists all stored join tokens, with which new hosts join the platform.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinTokenList {
    /// The join tokens, newest first and without their secrets.
    pub items: Vec<JoinToken>,
}
