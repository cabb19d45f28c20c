//! The only path from a request handler to the database.
//!
//! Handlers cannot extract a [`UnitContext`]. They extract [`Access`], which checks the endpoint's scope, keeps the context
//! private, and authorizes every read and write ([`crate::policy`]). Every write by an officer becomes a [`Task`], which passes
//! limits and maker-checker ([`crate::tasks`]).

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;

use axum::extract::{FromRequestParts, MatchedPath};
use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::{
    Authenticated, Code, Failure, Problem, Rejection, Reply, RequestKey, StoredResponse,
    Transaction, TransactionBody, UnitContext,
};
use http::Uri;
use http::request::Parts;
use jiff::civil::Date;
use tokio_postgres::error::SqlState;
use uuid::Uuid;

use super::gaps::{self, BookedPayments, GapState, ORIGINAL_POSTING};
use super::state::ApiState;
use crate::common::errors::{account_not_found, internal_error};
use crate::common::input::{self, Routing};
use crate::common::resolver::AccountResolver;
use crate::engine::instruction::{InstructionKind, InstructionResult, PostingInstruction};
use crate::engine::lookup::Account;
use crate::operations::batch::holds::HoldCommand;
use crate::operations::batch::reversals::ReversalCommand;
use crate::policy::principal::{Mode, Principal, PrincipalType, Resource, caller_name, denied};
use crate::policy::scope::Scope;
use crate::policy::{lookup, representatives};
use crate::tasks::officers;
use crate::tasks::orders::OfficerOrder;
use crate::tasks::review::ReviewOrder;
use crate::tasks::submit::SubmitTask;
use crate::tasks::task::Task;

/// The maximum number of transfers in one request of an officer. The limit is low because each transfer takes its own
/// database transaction.
const OFFICER_BATCH_MAX: usize = 200;
/// The maximum number of instructions to queue at once for a principal other than an officer. The limit leaves room for
/// customers' requests in the unit's queue.
const BATCH_MAX: usize = 1_000;

const PAYEE_NAME: &str = "
    SELECT name FROM accounts JOIN customers USING (customer) WHERE account = $1 AND accounts.state <> 'closed'";

/// The authenticated caller of one request, with its connection to the unit that serves the request. Handlers read and
/// write the database only through this type, which authorizes each access.
pub(super) struct Access {
    state: Arc<ApiState>,
    context: UnitContext,
    routing: Routing,
    principal: Principal,
    uri: Uri,
    /// The value of the header `Original-Posting`: the ID of a lost payment that this request enters again.
    original_posting: Option<Uuid>,
    /// True if the request is admitted although writes are suspended, because the caller has the scope `gaps:write`.
    /// Writes are suspended while a gap is open: a restore or a forced promotion may have lost commits.
    is_in_gap: bool,
}

/// The result of one instruction of a bulk request.
pub(crate) enum Submission {
    /// The instruction was booked or rejected.
    Decided(InstructionResult),
    /// The instruction is stored as an order that a second officer must approve.
    Pending {
        order: Box<OfficerOrder>,
        replayed: bool,
    },
}

impl FromRequestParts<Arc<ApiState>> for Access {
    type Rejection = Rejection;

    async fn from_request_parts(
        parts: &mut Parts,
        state: &Arc<ApiState>,
    ) -> Result<Self, Rejection> {
        let route = parts
            .extensions
            .get::<MatchedPath>()
            .map_or("", MatchedPath::as_str);
        let scope = Scope::of_endpoint(parts.method.as_str(), route);
        let is_suspended =
            scope.is_some_and(|scope| gaps::is_suspended(&parts.method, route, scope));
        let uses_account = route.starts_with("/v1/accounts/") && !route.ends_with("/payee");
        let (Some(scope), Some(Authenticated { claims, context })) =
            (scope, parts.extensions.remove())
        else {
            return Err(denied("the endpoint has no access rule").into());
        };

        let principal = Principal::new(claims)?;
        principal.require(scope)?;
        if uses_account {
            representatives::require_standing(&context, &principal).await?;
        }

        let is_in_gap = is_suspended && state.gaps.state(&context).await? == GapState::Open;
        if is_in_gap && principal.require(Scope::Gaps).is_err() {
            return Err(gaps::suspension().into());
        }

        let original_posting = parts
            .headers
            .get(ORIGINAL_POSTING)
            .map(gaps::original_posting)
            .transpose()?;
        if original_posting.is_some() {
            principal.require(Scope::Gaps)?;
        }

        let routing = Routing::new(context.clone());
        Ok(Self {
            state: Arc::clone(state),
            context,
            routing,
            principal,
            uri: parts.uri.clone(),
            original_posting,
            is_in_gap,
        })
    }
}

impl Deref for Access {
    type Target = Routing;

    fn deref(&self) -> &Routing {
        &self.routing
    }
}

impl Access {
    /// Returns the token claims that identify the caller, as JSON without scopes. They are stored with a future-dated
    /// payment file, so that its transfers can later be executed with the sender's identity.
    pub(super) fn stored_claims(&self) -> serde_json::Value {
        let claims = self.principal.claims();
        serde_json::json!({"sub": claims.sub, "exp": 0, "principal_type": claims.text("principal_type"), "member": claims.text("member")})
    }

    /// Creates an `Access` for the principal of an earlier request, from the result of [`Self::stored_claims`]. This
    /// `Access` has no scope and no request path, so it can only submit instructions.
    ///
    /// Fails with `identity.forbidden` if the principal is a representative from another unit who has been suspended since.
    pub(super) async fn of_stored_claims(
        state: &Arc<ApiState>,
        context: &UnitContext,
        claims: serde_json::Value,
    ) -> Result<Self, Failure> {
        let claims = serde_json::from_value(claims).map_err(|error| internal_error(&error))?;
        let principal = Principal::new(Arc::new(claims)).map_err(Failure::Rejected)?;
        representatives::require_standing(context, &principal).await?;

        let routing = Routing::new(context.clone());
        Ok(Self {
            state: Arc::clone(state),
            context: context.clone(),
            routing,
            principal,
            uri: Uri::default(),
            original_posting: None,
            is_in_gap: false,
        })
    }

    /// The maximum number of transfers to pass to one call of [`Self::submit_all`]. It is lower for an officer, because
    /// each of an officer's transfers takes its own database transaction.
    pub(super) fn batch_max(&self) -> usize {
        if self.is_officer() {
            OFFICER_BATCH_MAX
        } else {
            BATCH_MAX
        }
    }

    /// The member (credit union) to which a list or report must be restricted for this principal. Returns `None` for
    /// the centre, which sees all members, and for customers, who can reach only their own data anyway.
    pub(crate) fn member_filter(&self) -> Option<&str> {
        if self.principal.is_group_wide(Mode::Read) {
            return None;
        }
        self.principal.member()
    }

    /// Scopes an idempotency key from the request body to the caller. The result is the form in which the key is
    /// stored.
    pub(crate) fn scoped_key(&self, key: &str) -> String {
        self.principal.claims().scoped_key(key)
    }

    /// Returns unrestricted access to the unit's database, without ownership rules or limits. Fails unless the
    /// principal is a channel of the centre (member `0000`).
    pub(crate) fn whole_unit(&self) -> Result<&UnitContext, Failure> {
        if self.principal.is_group_wide(Mode::Write) {
            return Ok(&self.context);
        }
        Err(Failure::Rejected(denied(
            "this operation is reserved for channels of member 0000",
        )))
    }

    /// Authorizes the principal for the account, customer or member in the request path, and runs `work` in the same
    /// read transaction.
    pub(super) async fn read<W: TransactionBody>(&self, work: &W) -> Result<W::Output, Failure> {
        self.context
            .read(&Guarded {
                access: self,
                mode: Mode::Read,
                work,
            })
            .await
            .map_err(reject_unstorable)
    }

    /// The caller's customer number; `None` for an officer or a channel.
    pub(super) fn calling_customer(&self) -> Option<&str> {
        (self.principal.kind() == PrincipalType::Customer)
            .then(|| self.principal.claims().sub.as_str())
    }

    /// Reads the name of the holder of any open account in this unit, whoever owns the account. The caller may show the
    /// name only masked.
    pub(super) async fn payee_name(&self, account: AccountNumber) -> Result<String, Failure> {
        self.context.read(&PayeeName(self, account)).await
    }

    /// Reads the account in the request path, in one query with the lookups of concurrent requests. The account's owner
    /// and channels are authorized from the result; other principals need a second query.
    pub(super) async fn account(&self, number: AccountNumber) -> Result<Account, Failure> {
        let found = self.state.lookups.submit(&self.context, number).await;
        let owner = match &found {
            Ok(account) => Some(account.owner()),
            Err(Failure::Rejected(_)) => None,
            Err(_) => return found,
        };

        if self.is_officer()
            || self
                .principal
                .reach(Mode::Read, owner.as_ref(), false)
                .is_err()
        {
            Box::pin(self.read(&NoWork)).await?;
        }

        found
    }

    /// Runs `work` in a write transaction, after authorizing the principal for the account in the request path. No
    /// officer's limit is checked, so `work` may write only metadata and must not create postings.
    pub(super) async fn annotate<W: TransactionBody>(
        &self,
        work: &W,
    ) -> Result<W::Output, Failure> {
        self.context
            .write(&Guarded {
                access: self,
                mode: Mode::Write,
                work,
            })
            .await
            .map_err(reject_unstorable)
    }

    /// Returns each account in `accounts` that the principal may not debit now, with the reason for the denial.
    pub(super) async fn debit_denials(
        &self,
        accounts: &[AccountNumber],
    ) -> Result<HashMap<AccountNumber, Problem>, Failure> {
        if accounts.is_empty() {
            return Ok(HashMap::new());
        }
        self.context
            .read(&DebitDenials(&self.principal, accounts))
            .await
    }

    /// Runs `work` in a write transaction at most once for the idempotency key, after authorizing the caller for the
    /// account in the request path. A retry gets the stored response. Officers are denied.
    pub(super) async fn once<W: TransactionBody<Output = StoredResponse>>(
        &self,
        key: &RequestKey,
        work: &W,
    ) -> Result<Reply, Failure> {
        self.deny_officer()?;
        self.context
            .once(
                key,
                &Guarded {
                    access: self,
                    mode: Mode::Write,
                    work,
                },
            )
            .await
            .map_err(reject_unstorable)
    }

    /// Submits a command that places, captures or releases a hold. The batch that executes the command also authorizes
    /// it. Officers are denied.
    pub(super) async fn submit_hold(&self, command: HoldCommand) -> Result<Reply, Failure> {
        self.deny_officer()?;
        self.state
            .postings
            .hold(&self.context, &self.principal, command)
            .await
    }

    /// Reverses a posting, and returns the response for the client. The reversal joins a batch of postings if possible.
    /// Otherwise, and always for an officer, it runs as a task in its own transaction, and may need approval.
    pub(super) async fn reverse(&self, reversal: ReversalCommand) -> Result<Reply, Failure> {
        if !self.is_officer() {
            let batched =
                self.state
                    .postings
                    .reverse(&self.context, &self.principal, reversal.clone());
            if let Some(reply) = batched.await? {
                return Ok(reply);
            }
        }

        let task = Task::Reversal {
            account: reversal.account,
            posting: reversal.posting,
            text: reversal.text,
        };
        self.execute(&reversal.key, task).await
    }

    async fn booked_payments(
        &self,
        orders: &[PostingInstruction],
    ) -> Result<BookedPayments, Failure> {
        BookedPayments::find(&self.state.gaps, &self.context, orders).await
    }

    fn require_original_posting(&self, orders: &[PostingInstruction]) -> Result<(), Failure> {
        if self.is_in_gap && self.original_posting.is_none() {
            gaps::reject_outgoing(orders).map_err(Failure::Rejected)?;
        }
        Ok(())
    }

    /// Fails if the principal is an officer. An officer's writes must run as tasks, because only tasks are checked
    /// against the officer's limits.
    fn deny_officer(&self) -> Result<(), Failure> {
        if self.is_officer() {
            return Err(Failure::Rejected(denied(
                "this operation is not available to officers",
            )));
        }
        Ok(())
    }

    /// Authorizes and executes a banking operation (a task) at most once for the idempotency key. If a second officer
    /// must approve the task, stores it as a pending order instead. A retry gets the stored response.
    pub(super) async fn execute(&self, key: &RequestKey, task: Task) -> Result<Reply, Failure> {
        let work = SubmitTask {
            context: &self.context,
            principal: &self.principal,
            task: &task,
            key: key.as_str(),
        };
        Box::pin(self.context.once(key, &work))
            .await
            .map_err(reject_unstorable)
    }

    /// Approves and executes, or rejects, an officer's order that awaits a second officer. A retry with the same
    /// idempotency key gets the stored response.
    pub(super) async fn review(
        &self,
        key: &RequestKey,
        order: Uuid,
        approved: bool,
    ) -> Result<Reply, Failure> {
        let work = ReviewOrder {
            context: &self.context,
            principal: &self.principal,
            order,
            approved,
        };
        self.context
            .once(key, &work)
            .await
            .map_err(reject_unstorable)
    }

    /// Submits a cash movement, transfer or payment.
    ///
    /// An officer's instruction, or an instruction with a value date, runs as a task. Any other instruction joins a
    /// batch, which authorizes it from the account row that the batch locks anyway.
    pub(super) async fn submit(
        &self,
        order: PostingInstruction,
        value_day: Option<Date>,
    ) -> Result<Reply, Failure> {
        if matches!(order.kind, InstructionKind::Withdrawal { .. }) {
            self.principal
                .require_payout_source()
                .map_err(Failure::Rejected)?;
        }

        self.require_original_posting(std::slice::from_ref(&order))?;
        let order = match self.original_posting {
            Some(original) => order.repeating(original).map_err(Failure::Rejected)?,
            None => order,
        };
        let booked = self.booked_payments(std::slice::from_ref(&order)).await?;
        if let Some(result) = booked.replay(&order) {
            return result.reply();
        }

        if !self.is_officer() && value_day.is_none() {
            return self
                .state
                .postings
                .post(&self.context, &self.principal, order)
                .await?
                .reply();
        }

        let find_reapplied = || {
            Box::pin(gaps::replay_reapplied(
                &self.state.gaps,
                &self.context,
                &order,
            ))
        };
        if let Some(result) = find_reapplied().await? {
            return result.reply();
        }

        // The key is bound to the task, not to the request, so a retry may use another endpoint.
        let task = Task::from_instruction(&order, value_day);
        let content = serde_json::to_vec(&task).map_err(|error| internal_error(&error))?;
        let caller = caller_name(self.principal.claims());
        let key = RequestKey::new(order.key.as_str(), &[caller.as_bytes(), &content]);
        let reply = Box::pin(self.execute(&key, task)).await;

        // Officers may have booked the posting again between the first lookup and the task.
        let is_rejected = match &reply {
            Ok(reply) => reply.outcome.status() >= 400,
            Err(failure) => matches!(failure, Failure::Rejected(_)),
        };
        if is_rejected && let Some(result) = find_reapplied().await? {
            return result.reply();
        }

        reply
    }

    /// Submits many transfers or payments, each authorized as by [`Access::submit`], and returns one result for each,
    /// in input order. The outer error means that the whole request was refused.
    pub(super) async fn submit_all(
        &self,
        orders: Vec<PostingInstruction>,
    ) -> Result<Vec<Result<Submission, Failure>>, Failure> {
        if self.original_posting.is_some() {
            let detail = "Original-Posting names one payment; send each in its own request";
            return Err(Failure::rejected(Code::RequestInvalid, detail));
        }

        self.require_original_posting(&orders)?;

        if !self.is_officer() {
            let booked = self.booked_payments(&orders).await?;
            let replays: Vec<_> = orders.iter().map(|order| booked.replay(order)).collect();
            let others = orders
                .into_iter()
                .zip(&replays)
                .filter_map(|(order, replay)| replay.is_none().then_some(order))
                .collect();

            let mut responses = self
                .state
                .postings
                .post_all(&self.context, &self.principal, others)
                .await
                .into_iter();
            let mut next = || {
                responses
                    .next()
                    .unwrap_or_else(|| Err(Failure::internal("an instruction has no result")))
            };
            return Ok(replays
                .into_iter()
                .map(|replay| replay.map_or_else(&mut next, Ok).map(Submission::Decided))
                .collect());
        }

        if orders.len() > OFFICER_BATCH_MAX {
            let detail = format!(
                "an officer submits at most {OFFICER_BATCH_MAX} transfers per request; split it"
            );
            return Err(Failure::rejected(Code::RequestInvalid, detail));
        }

        let mut results = Vec::with_capacity(orders.len());
        for order in orders {
            results.push(
                self.submit(order, None)
                    .await
                    .and_then(|reply| Submission::of(&reply)),
            );
        }

        Ok(results)
    }

    /// The resolver for account numbers that a request names outside its path, such as a payee in the body.
    pub(super) fn resolver(&self) -> AccountResolver<'_> {
        AccountResolver::new(&self.context, &self.state.legacy_number_lengths)
    }

    /// Whether a customer must have completed KYC to open an account. By default, that holds in production.
    pub(super) fn requires_kyc(&self) -> bool {
        let is_production = self.context.units().is_production();
        self.state.require_kyc.unwrap_or(is_production)
    }

    /// True if the principal is a customer, so that the bank's internal notes must be left out of the response.
    pub(crate) fn is_customer(&self) -> bool {
        self.principal.kind() == PrincipalType::Customer
    }

    fn is_officer(&self) -> bool {
        self.principal.kind() == PrincipalType::Officer
    }

    async fn authorize_path(&self, tx: &Transaction, mode: Mode) -> Result<(), Failure> {
        if self.is_officer() {
            officers::active_officer(tx, &self.principal, Mode::Read).await?;
        }

        let mut segments = self.uri.path().split('/').skip(2);
        let resource = match (segments.next(), segments.next()) {
            (Some("accounts"), Some(number)) => {
                Resource::Account(input::resolved_account(number).map_err(Failure::Rejected)?)
            }
            (Some("customers"), Some(customer)) => Resource::Customer(customer),
            (Some("members"), Some(member)) => Resource::Member(member),
            (Some("products" | "rates"), _) if mode == Mode::Read => return Ok(()),
            _ => return Err(Failure::Rejected(denied("the resource has no access rule"))),
        };

        lookup::authorize(tx, &self.principal, mode, resource).await
    }
}

impl Submission {
    fn of(reply: &Reply) -> Result<Self, Failure> {
        let body = reply.outcome.body();
        let replayed = reply.replayed;
        let decided = |outcome| Self::Decided(InstructionResult { outcome, replayed });
        let parsed = if reply.outcome.status() >= 400 {
            serde_json::from_str(body).map(Err).map(decided)
        } else if let Ok(receipt) = serde_json::from_str(body) {
            Ok(decided(Ok(receipt)))
        } else {
            serde_json::from_str(body).map(|order| Self::Pending { order, replayed })
        };

        parsed.map_err(|error| Failure::internal(format!("malformed order outcome: {error}")))
    }
}

/// A transaction body that runs after the resource in the request path is authorized.
struct Guarded<'a, W> {
    access: &'a Access,
    mode: Mode,
    work: &'a W,
}

impl<W: TransactionBody> TransactionBody for Guarded<'_, W> {
    type Output = W::Output;
    async fn run(&self, tx: &Transaction) -> Result<W::Output, Failure> {
        self.access.authorize_path(tx, self.mode).await?;
        self.work.run(tx).await
    }
}

struct DebitDenials<'a>(&'a Principal, &'a [AccountNumber]);

impl TransactionBody for DebitDenials<'_> {
    type Output = HashMap<AccountNumber, Problem>;
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        let mut denials = HashMap::new();
        for &account in self.1 {
            match lookup::authorize(tx, self.0, Mode::Write, Resource::Account(account)).await {
                Err(Failure::Rejected(problem)) => drop(denials.insert(account, problem)),
                result => result?,
            }
        }

        Ok(denials)
    }
}

struct PayeeName<'a>(&'a Access, AccountNumber);

impl TransactionBody for PayeeName<'_> {
    type Output = String;
    async fn run(&self, tx: &Transaction) -> Result<String, Failure> {
        let Self(access, account) = *self;
        if access.is_officer() {
            officers::active_officer(tx, &access.principal, Mode::Read).await?;
        }

        let row = tx.query_opt(PAYEE_NAME, &[&account.to_string()]).await?;
        Ok(row.ok_or_else(|| account_not_found(account))?.try_get(0)?)
    }
}

struct NoWork;

impl TransactionBody for NoWork {
    type Output = ();
    async fn run(&self, _: &Transaction) -> Result<(), Failure> {
        Ok(())
    }
}

/// Converts a database error about a value that PostgreSQL cannot store (a NUL character, or a date out of range) into
/// a validation error for the client. Other failures are returned unchanged.
fn reject_unstorable(failure: Failure) -> Failure {
    let Failure::Internal {
        source: Some(error),
        ..
    } = &failure
    else {
        return failure;
    };

    let detail = match error.code() {
        Some(&SqlState::CHARACTER_NOT_IN_REPERTOIRE | &SqlState::UNTRANSLATABLE_CHARACTER) => {
            "a text contains a NUL character; remove it"
        }
        Some(&SqlState::DATETIME_FIELD_OVERFLOW) => "a date is out of range; check its year",
        _ => return failure,
    };

    Failure::rejected(Code::RequestInvalid, detail)
}
