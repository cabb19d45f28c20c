//! The `issue-token` workflow, which stores a service account's token once a second person has approved the token.
//!
//! Such a token gives its creator the roles of the service account, and escapes the policies that name the creator. The
//! creator receives the token's secret in the response to the request. The operation stores only the digest of the
//! secret.

use std::collections::BTreeSet;

use dujiang_access::{Action, Grant};
use dujiang_api::operation::{Operation, Target};
use dujiang_control_core::Cluster;
use dujiang_control_core::accounts::persons;
use dujiang_control_core::approval::APPROVAL_TTL;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_store::Txn;
use dujiang_types::Code;
use dujiang_types::validation::join;
use dujiang_workflow::{Progress, Step};
use jiff::Timestamp;

use super::submission::outdated;
use crate::authn::sessions::{self, Creator, Scope, SignIn, Token};
use crate::user_changes::require_user;

/// The maximum number of valid API tokens that one user may have.
const TOKENS_MAX: usize = 50;

dujiang_api::params! {
    /// Issues a service account's token after approval.
    IssueToken = "issue-token", |params| Target::new("users", &params.user), {
        /// The service account that the token authenticates as.
        pub user: String,
        /// A short text that says what the token is used for.
        pub label: String,
        /// The roles that a request with this token may use.
        pub roles: BTreeSet<Grant>,
        /// The time after which the token is rejected.
        #[schema(value_type = String, format = DateTime)]
        pub expires_at: Timestamp,
        /// The SHA-256 of the token's secret, which only the requester knows.
        pub digest: String,
    }
}

impl IssueToken {
    /// Returns the transaction that stores the token, and the token as it will be stored.
    pub(crate) async fn plan(
        &self,
        cluster: &Cluster,
        created_by: &str,
        created_at: Timestamp,
        sign_in: SignIn,
    ) -> ApiResult<(Txn, Token)> {
        let store = &**cluster.store();
        let name = &self.user;
        let user = require_user(cluster, name).await?.value;
        let tokens = sessions::tokens(store, name, &user, Timestamp::now()).await?;
        if tokens.len() >= TOKENS_MAX {
            return Err(ApiError::new(
                Code::Rejected,
                format!("{name} already has {TOKENS_MAX} tokens; revoke one first"),
            ));
        }

        let creator = match persons::read(store, created_by).await?.account {
            Some(_) => Creator::Account,
            None => Creator::BreakGlass,
        };
        let scope = Scope {
            label: self.label.clone(),
            roles: self.roles.clone(),
            created_by: created_by.to_owned(),
            created_at,
            creator: user.service.then_some(creator),
        };

        let cache = cluster.unguarded_snapshot();
        let security = &cache.settings().security;
        if security.separates_duties()
            && let Some(reason) = scope.refusal(store, &user, security).await?
        {
            return Err(ApiError::new(Code::Forbidden, reason));
        }

        Ok(sessions::issue(
            store,
            name,
            &user,
            (scope, sign_in),
            &self.digest,
            self.expires_at,
        )
        .await?)
    }
}

pub(super) struct IssueTokenWorkflow;

impl Workflow for IssueTokenWorkflow {
    type Params = IssueToken;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "activate")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = None;
    const EVIDENCE: bool = false;

    async fn admit(_: &mut Context, _: &Caller, params: &IssueToken) -> ApiResult<Admission> {
        let summary = format!(
            "issue a token of the service account {} as {} until {:.0}",
            params.user,
            join(&params.roles),
            params.expires_at
        );
        Ok(Admission::new(summary).approval(APPROVAL_TTL))
    }

    async fn run(
        ctx: &mut Context,
        params: &IssueToken,
        (): (),
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let cluster = &ctx.cluster;
        let requested_at = persons::requested_at(operation);
        let account = persons::read(&**cluster.store(), &params.user).await?;
        if account.check_request(requested_at).is_err() {
            return Err(outdated(&params.user));
        }

        let requester = &operation.spec.requested_by;
        let (txn, _) = params
            .plan(cluster, requester, requested_at, SignIn::default())
            .await?;
        ctx.txn = txn;

        Ok(Progress::Done)
    }
}
