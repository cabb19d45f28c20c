//! Opens current accounts.

use dujiang_bank_domain::parties::party_state::{PartyAction, PartyState};
use dujiang_bank_domain::parties::state::Lifecycle;
use dujiang_bank_domain::parties::{BranchId, MemberId};
use dujiang_bank_domain::{AccountNumber, BankCode, Currency, Money};
use dujiang_sdk::{Code, Failure, Problem, StoredResponse, Transaction, TransactionBody};
use dujiang_types::slot_of;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;

use crate::catalog::expected::require_reference_data;
use crate::catalog::products::{self, Offer, default_product};
use crate::common::chart::CENTRE;
use crate::common::errors::customer_not_found;
use crate::common::input;
use crate::common::resolver::AccountResolver;
use crate::common::rows::enum_from_text;
use crate::engine::lookup::Account;
use crate::operations::members;
use crate::subledgers::receivables::charge_opening;

/// Maximum accounts per customer; the list is not paginated.
const ACCOUNTS_MAX: i64 = 100;
const DEFAULT_PRODUCT_CLASS: &str = "personal-current";
/// The ID of the member credit union, and of the branch, at which an account is opened if the request names none.
const DEFAULT_INSTITUTION: &str = "0001";
/// Locks the customer's row and selects the customer's state, so that concurrent openings cannot exceed the maximum
/// number of accounts.
const CUSTOMER: &str = "SELECT state FROM customers WHERE customer = $1 FOR NO KEY UPDATE";
const COUNT: &str = "SELECT count(*) FROM accounts WHERE customer = $1";
const SERIAL: &str = "SELECT nextval('account_serial')";
const OPEN: &str = "
    INSERT INTO accounts (account, customer, member, branch, currency, limit_minor, product, product_version, cohort)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)";
/// Records the account `$2` as the receiver of the interest of the account `$1`. Inserts nothing unless `$2` is an open
/// current account with the same member and currency.
const INSERT_INTEREST_PAYEE: &str = "
    INSERT INTO payees (account, paid_to)
    SELECT payer.account, payee.account FROM accounts AS payer
        JOIN accounts AS payee ON payee.member = payer.member AND payee.currency = payer.currency
    WHERE payer.account = $1 AND payee.account = $2 AND payee.state <> 'closed' AND is_customer_operated(payee.blocks) FOR SHARE OF payee
    RETURNING 1";

/// Request to open a current account.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AccountRequest {
    /// The new account's currency, as an ISO 4217 code such as `CNY`.
    #[schema(example = "CNY")]
    currency: String,
    /// The member credit union that will keep the account: 1 to 32 of a-z, 0-9 and '-'. Defaults to `0001`.
    #[serde(default = "default_institution")]
    #[schema(default = "0001", pattern = "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$")]
    member: String,
    /// The branch that will keep the account. Defaults to `0001`.
    #[serde(default = "default_institution")]
    #[schema(default = "0001", pattern = "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$")]
    branch: String,
    /// Overdraft limit as the lowest permitted balance, in minor units; zero or negative.
    #[serde(default)]
    #[schema(maximum = 0)]
    limit_minor: i64,
    /// Code of a product on offer. Defaults to the standard current account in the currency.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    product: Option<String>,
    /// Customer cohort, for products launched to a restricted audience.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    cohort: String,
    /// Account in this unit that receives the interest, if the product does not capitalize it.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "input::optional_typed_number"
    )]
    interest_to: Option<String>,
}

fn default_institution() -> String {
    DEFAULT_INSTITUTION.to_owned()
}

/// Opens a current account. The fields have passed all validation that needs no database access.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenAccount {
    pub(crate) customer: String,
    pub(crate) member: String,
    branch: String,
    currency: Currency,
    limit_minor: i64,
    product: String,
    cohort: String,
    pub(crate) interest_to: Option<AccountNumber>,
    /// Whether the customer must have completed know-your-customer (KYC) verification.
    pub(crate) require_kyc: bool,
}

impl OpenAccount {
    pub(crate) async fn new(
        customer: String,
        request: AccountRequest,
        require_kyc: bool,
        resolver: AccountResolver<'_>,
    ) -> Result<Self, Problem> {
        let AccountRequest {
            currency,
            member,
            branch,
            limit_minor,
            product,
            cohort,
            interest_to,
        } = request;

        let currency = input::currency(&currency)?;
        let product = product.unwrap_or_else(|| default_product(DEFAULT_PRODUCT_CLASS, currency));
        input::product(&product)?;
        input::cohort(&cohort)?;

        let named = MemberId::new(&*member).is_ok() && BranchId::new(&*branch).is_ok();
        if !named || member == CENTRE || branch == CENTRE {
            let detail = format!(
                "member and branch must have 1 to 32 of a-z, 0-9 and '-', and must not be {CENTRE}"
            );
            return Err(Problem::new(Code::RequestInvalid, detail));
        }

        let limit_minor = input::limit(limit_minor)?;
        let interest_to = resolver
            .resolve_optional(interest_to.as_deref())
            .await
            .map_err(Failure::into_problem)?;
        Ok(Self {
            customer,
            member,
            branch,
            currency,
            limit_minor,
            product,
            cohort,
            interest_to,
            require_kyc,
        })
    }

    /// The overdraft that the request asks for, as a positive amount; `None` if the balance may not become negative.
    pub(crate) fn overdraft(&self) -> Option<Money> {
        (self.limit_minor < 0).then(|| Money::new(-self.limit_minor, self.currency))
    }

    /// True if the request asks for an overdraft, or places the account in a customer group (a cohort) with its own
    /// product versions. Only staff may grant these.
    pub(crate) fn is_privileged(&self) -> bool {
        self.limit_minor < 0 || !self.cohort.is_empty()
    }
}

/// Rejects a customer whose state forbids new accounts. With `require_kyc`, also rejects a customer who has no KYC
/// record.
pub(crate) fn require_eligible(state: Option<&str>, require_kyc: bool) -> Result<(), Failure> {
    let rejected = |detail| Err(Failure::rejected(Code::Rejected, detail));
    match state.map(enum_from_text::<PartyState>).transpose()? {
        Some(state) if state.permits(PartyAction::Open) => Ok(()),
        Some(state) => rejected(format!(
            "a customer in state {} cannot open an account",
            state.name()
        )),
        None if require_kyc => rejected("the customer must complete KYC first".to_owned()),
        None => Ok(()),
    }
}

impl TransactionBody for OpenAccount {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let customer = tx.query_opt(CUSTOMER, &[&self.customer]).await?;
        let customer = customer.ok_or_else(|| customer_not_found(&self.customer))?;
        require_eligible(customer.try_get("state")?, self.require_kyc)?;
        require_reference_data(tx).await?;
        members::require(tx, &self.member).await?;

        let count: i64 = scalar(tx.query_opt(COUNT, &[&self.customer]).await?)?;
        if count >= ACCOUNTS_MAX {
            let detail = format!("a customer has at most {ACCOUNTS_MAX} accounts");
            return Err(Failure::rejected(Code::Rejected, detail));
        }

        let serial: i64 = scalar(tx.query_opt(SERIAL, &[]).await?)?;
        let slot = slot_of(self.customer.as_bytes());
        let number = u64::try_from(serial)
            .ok()
            .and_then(|serial| AccountNumber::new(slot, serial));
        let number = number
            .ok_or_else(|| Failure::internal("the unit's account numbers are exhausted"))?
            .to_string();
        let offer =
            products::offer(tx, &self.product, &self.member, &self.cohort, self.currency).await?;

        let Self {
            customer,
            member,
            branch,
            limit_minor,
            product,
            cohort,
            ..
        } = self;

        let code = self.currency.code();
        tx.query(
            OPEN,
            &[
                &number,
                customer,
                member,
                branch,
                &code,
                limit_minor,
                product,
                &offer.version,
                cohort,
            ],
        )
        .await?;
        set_interest_payee(tx, &number, &offer, self.interest_to).await?;

        if offer.fee_minor != 0 {
            charge_opening(
                tx,
                &number,
                offer.today,
                Money::new(offer.fee_minor, self.currency),
            )
            .await?;
        }

        let account = Account {
            account: number,
            legacy_number: None,
            customer: customer.clone(),
            member: member.clone(),
            branch: branch.clone(),
            currency: self.currency,
            product: product.clone(),
            product_version: offer.version,
            state: Lifecycle::Active,
            limit: Money::new(self.limit_minor, self.currency),
            balance: Money::zero(self.currency),
        };

        StoredResponse::json(StatusCode::CREATED, &account)
    }
}

/// Stores the account to which a new account's interest is paid. Fails if `to` is missing although the product pays
/// interest to another account, is given although the product does not, or is not a suitable current account.
async fn set_interest_payee(
    tx: &Transaction,
    account: &str,
    offer: &Offer,
    to: Option<AccountNumber>,
) -> Result<(), Failure> {
    let rejected = |detail| Err(Failure::rejected(BankCode::ProductNotOffered, detail));
    match to {
        None if offer.compounds => Ok(()),
        None => rejected("the product pays interest to another account; set interest_to"),
        Some(_) if offer.compounds => {
            rejected("the product capitalizes interest; omit interest_to")
        }
        Some(to) => match tx
            .query_opt(INSERT_INTEREST_PAYEE, &[&account, &to.to_string()])
            .await?
        {
            Some(_) => Ok(()),
            None => rejected(
                "interest_to must be an open current account of the same unit, member and currency",
            ),
        },
    }
}

fn scalar(row: Option<Row>) -> Result<i64, Failure> {
    let row = row.ok_or_else(|| Failure::internal("a row is missing"))?;
    Ok(row.try_get(0)?)
}
