//! Endpoints for officers and their authorization limits.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_domain::controls::limits::{Role, Rule, TransactionType};
use dujiang_bank_domain::parties::BranchId;
use dujiang_sdk::{Code, Failure, Rejection, Reply, Transaction, TransactionBody, Write};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::access::Access;
use super::members::{NAME_LEN_MAX, routed_member};
use crate::common::input;
use crate::operations::staff::{self, LimitsRequest, OfficerChange, OfficerView};
use crate::tasks::orders::OfficerOrder;
use crate::tasks::task::Task;

/// Request to register or update an officer.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct OfficerRequest {
    /// Name, at most 140 characters.
    #[schema(min_length = 1, max_length = 140, example = "Zhang Wei")]
    name: String,
    /// The officer's role, which determines what the officer may submit and approve. In ascending seniority: `teller`,
    /// `senior_teller`, `branch_manager` or `head_office`.
    #[schema(value_type = String, example = "teller", pattern = "^(teller|senior_teller|branch_manager|head_office)$")]
    role: Role,
    /// The officer's branch: 1 to 32 of a-z, 0-9 and '-'.
    #[schema(example = "0001", pattern = "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$")]
    branch: String,
    /// Whether the officer still works for the member credit union. Set it to false when the officer has left.
    #[serde(default = "default_active")]
    #[schema(default = true)]
    active: bool,
}

fn default_active() -> bool {
    true
}

/// Registers or changes an officer.
///
/// The officer's number is the `sub` claim of the officer's tokens. A provisioning channel registers the first two
/// head-office officers of the centre. The centre's officers register the first two officers of each member, who then
/// register the member's other officers.
#[utoipa::path(
    put, path = "/v1/members/{member}/officers/{officer}", tag = "officers", request_body = OfficerRequest,
    params(
        ("member" = String, Path, description = "The member: 1 to 32 of a-z, 0-9 and '-'"),
        ("officer" = String, Path, description = "Number of the officer: 1 to 32 of A-Z, a-z, 0-9 and '-'"),
    ),
    responses(
        (status = 201, description = "Registered", body = OfficerView),
        (status = 200, description = "Updated", body = OfficerView),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn put_officer(
    access: Access,
    Path((member, officer)): Path<(String, String)>,
    write: Write<OfficerRequest>,
) -> Result<Reply, Rejection> {
    routed_member(&access, &member)?;
    input::customer_number(&officer)?;

    let OfficerRequest {
        name,
        role,
        branch,
        active,
    } = write.body;
    input::line("name", &name, NAME_LEN_MAX)?;

    let invalid = |error: dujiang_bank_domain::parties::institution::InstitutionIdError| {
        Rejection::new(Code::RequestInvalid, error.to_string())
    };
    BranchId::new(branch.as_str()).map_err(invalid)?;

    let change = OfficerChange {
        member,
        officer,
        name,
        role,
        branch,
        active,
    };

    Ok(access.execute(&write.key, Task::Officer(change)).await?)
}

struct ListOfficers<'a>(&'a str);

impl TransactionBody for ListOfficers<'_> {
    type Output = Vec<OfficerView>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<OfficerView>, Failure> {
        staff::list(tx, self.0).await
    }
}

/// Lists a member's officers, including inactive ones.
#[utoipa::path(
    get, path = "/v1/members/{member}/officers", tag = "officers",
    params(("member" = String, Path, description = "The member")),
    responses((status = 200, description = "Officers by number", body = Vec<OfficerView>)),
)]
pub(super) async fn list_officers(
    access: Access,
    Path(member): Path<String>,
) -> Result<Json<Vec<OfficerView>>, Rejection> {
    routed_member(&access, &member)?;
    Ok(Json(access.read(&ListOfficers(&member)).await?))
}

/// Replaces a member's authorization limits. An operation that matches no rule is denied.
#[utoipa::path(
    put, path = "/v1/members/{member}/limits", tag = "officers", request_body = LimitsRequest,
    params(("member" = String, Path, description = "The member")),
    responses(
        (status = 200, description = "Set", body = LimitsRequest),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn put_limits(
    access: Access,
    Path(member): Path<String>,
    write: Write<LimitsRequest>,
) -> Result<Reply, Rejection> {
    routed_member(&access, &member)?;

    let limits_waivers = |rule: &Rule| rule.business == TransactionType::Waiver;
    if write.body.rules.iter().any(limits_waivers) {
        let detail = "a rule for `waiver` would have no effect, because every waiver needs the approval of the head \
                      office; remove the rule";
        return Err(Failure::rejected(Code::RequestInvalid, detail).into());
    }

    Ok(access
        .execute(
            &write.key,
            Task::Limits {
                member,
                rules: write.body.rules,
            },
        )
        .await?)
}

struct GetLimits<'a>(&'a str);

impl TransactionBody for GetLimits<'_> {
    type Output = LimitsRequest;
    async fn run(&self, tx: &Transaction) -> Result<LimitsRequest, Failure> {
        Ok(LimitsRequest {
            rules: staff::limits(tx, self.0).await?,
        })
    }
}

/// Returns the limits of a member credit union's officers: which roles may submit and approve transactions, depending
/// on the amount.
#[utoipa::path(
    get, path = "/v1/members/{member}/limits", tag = "officers",
    params(("member" = String, Path, description = "The member")),
    responses((status = 200, description = "The rules", body = LimitsRequest)),
)]
pub(super) async fn get_limits(
    access: Access,
    Path(member): Path<String>,
) -> Result<Json<LimitsRequest>, Rejection> {
    routed_member(&access, &member)?;
    Ok(Json(access.read(&GetLimits(&member)).await?))
}
