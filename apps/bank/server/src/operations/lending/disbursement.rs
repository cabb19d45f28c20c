//! Disburses term loans into a current account, from which instalments are later collected.

use dujiang_bank_domain::end_of_day::loans::{LoanAgreement, LoanState};
use dujiang_bank_domain::general_ledger::Event;
use dujiang_bank_domain::rules::Rate;
use dujiang_bank_domain::rules::loan::floating::FloatingRate;
use dujiang_bank_domain::rules::loan::schedule::{LoanTerms, Method, schedule};
use dujiang_bank_domain::rules::product::{ProductKind, TermLoan};
use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Failure, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::catalog::products::Catalog;
use crate::common::business_day::open_day;
use crate::common::chart::{accounting_rules, booking_entity, entry_gl_key, product_class};
use crate::common::errors::internal_error;
use crate::common::rows::enum_to_text;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::PostingKind;
use crate::ledger::usage::read_conditions;
use crate::ledger::writer::{Leg, NewPosting};
use crate::operations::accounts::linked::ParentAccount;
use crate::subledgers::loans::{insert_instalments, write_credit};

const INSERT_AGREEMENT: &str = "
    INSERT INTO loan_agreements (account, principal_minor, agreement, drawn_on, repaid_from)
    VALUES ($1, $2, $3, $4, $5)";
const INSERT_STATE: &str = "
    INSERT INTO loan_state (account, until, penalty_minor, penalty_atoms, penalty_paid_minor, booked_interest_minor,
        booked_penalty_minor, booked_provision_minor, class)
    VALUES ($1, $2, 0, 0, 0, 0, 0, 0, $3)";

/// The response to paying out a term loan: the loan's new account, the posting, and the number of instalments.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct LoanDisbursed {
    /// The loan's account.
    account: String,
    /// ID of the disbursement posting.
    posting: Uuid,
    /// Number of instalments.
    instalments: usize,
}

/// Opens a term loan and disburses it into a current account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DisburseLoan {
    pub(crate) deposit: AccountNumber,
    pub(crate) product: String,
    pub(crate) amount: Money,
    pub(crate) method: Method,
    pub(crate) months: u16,
}

impl TransactionBody for DisburseLoan {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let deposit = ParentAccount::read(tx, self.deposit, self.amount.currency).await?;
        let day = open_day(tx).await?;
        let catalog = Catalog::read(tx).await?;
        let (version, product) = deposit.offered(&catalog, &self.product, day)?;
        let terms = match &product.kind {
            ProductKind::TermLoan(terms) if product.currency == deposit.currency => terms,
            _ => {
                return Err(not_offered(format!(
                    "{} is not a term loan product in {}",
                    self.product, deposit.currency
                )));
            }
        };

        let agreement = self.agreement(terms, &catalog, day)?;
        let rows = schedule(&agreement.terms, self.amount, day, None)
            .map_err(|error| not_offered(error.to_string()))?;
        let loan = deposit
            .open(tx, &self.product, version, -self.amount.minor)
            .await?;
        let out = Disbursement {
            loan,
            product: &self.product,
            into: self.deposit,
            amount: self.amount,
        };

        let posting = out.post(tx, &deposit).await?;
        let mut state = LoanState::term_loan(day, &rows);
        state
            .adjust_due_dates(&agreement, catalog.tables.holidays(day)?)
            .map_err(|error| internal_error(&error))?;
        insert_loan(
            tx,
            loan,
            self.deposit,
            self.amount.minor,
            &agreement,
            &state,
        )
        .await?;

        let drawn = LoanDisbursed {
            account: loan.to_string(),
            posting,
            instalments: rows.len(),
        };
        StoredResponse::json(StatusCode::CREATED, &drawn)
    }
}

fn not_offered(detail: impl Into<String>) -> Failure {
    Failure::rejected(BankCode::ProductNotOffered, detail)
}

impl DisburseLoan {
    /// Builds a new loan's agreement from the product's terms, the request and the rate of `day`. Fails if the
    /// requested method, term or amount is outside the product's terms.
    fn agreement(
        &self,
        terms: &TermLoan,
        catalog: &Catalog,
        day: Date,
    ) -> Result<LoanAgreement, Failure> {
        let periods = self.months / terms.every_months.max(1);
        let is_valid = terms.methods.contains(&self.method)
            && (terms.months_min..=terms.months_max).contains(&self.months)
            && periods * terms.every_months == self.months
            && (terms.principal_min_minor..=terms.principal_max_minor).contains(&self.amount.minor);
        if !is_valid {
            return Err(not_offered(
                "the method, term or amount is outside the product's terms",
            ));
        }

        let rate = terms
            .rate
            .on(day, &catalog.rates)
            .map_err(|error| not_offered(error.to_string()))?;

        // Lending rates are floored at zero.
        let rate = rate.max(Rate::ZERO);
        let floating = |repricing| FloatingRate {
            rate: terms.rate.clone(),
            repricing,
            drawn: day,
        };
        let terms_of_loan = LoanTerms {
            method: self.method,
            rate,
            count: terms.count,
            every_months: terms.every_months,
            periods,
        };

        Ok(LoanAgreement {
            terms: terms_of_loan,
            floating: terms.repricing.map(floating),
            business_days: terms.business_days,
            penalty: terms.penalty,
            order: terms.order.clone(),
            credit: None,
            takeover: None,
        })
    }
}

/// The payout of a loan's principal from the loan account into the customer's current account.
pub(crate) struct Disbursement<'a> {
    pub(crate) loan: AccountNumber,
    pub(crate) product: &'a str,
    pub(crate) into: AccountNumber,
    pub(crate) amount: Money,
}

impl Disbursement<'_> {
    /// Posts a loan payout: debits the loan account, up to its limit, and credits the current account. Returns the
    /// posting's ID.
    pub(crate) async fn post(
        &self,
        tx: &Transaction,
        origin: &ParentAccount,
    ) -> Result<Uuid, Failure> {
        let at = booking_entity(&origin.member, &origin.branch)?;
        let own = product_class(self.product);
        let other = product_class(&origin.product);
        let sides = accounting_rules()?.mapping.entries(
            Event::LoanDisbursed,
            &at,
            &own,
            Some(&other),
            self.amount,
        );

        let [debit, credit] = sides.map_err(|error| internal_error(&error))?;
        let (mut accounts, mut writer) =
            LockedAccounts::lock(tx, &[self.loan, self.into], 2).await?;
        read_conditions(tx, &mut accounts, &mut writer, 0).await?;

        let minor = self.amount.minor;
        let owed = accounts
            .get(self.loan)
            .and_then(|loan| loan.disburse(minor))
            .map_err(Failure::Rejected)?;
        let into = accounts
            .get(self.into)
            .and_then(|into| into.credit(minor))
            .map_err(Failure::Rejected)?;

        let legs = vec![
            Leg {
                gl: Some(entry_gl_key(&debit)),
                ..owed
            },
            Leg {
                gl: Some(entry_gl_key(&credit)),
                ..into
            },
        ];

        let loan = self.loan.to_string();
        let text = format!("loan {}", self.loan);
        let posting = Uuid::now_v7();
        let head = NewPosting::new(posting, PostingKind::LoanDrawn, &loan, self.amount, &text);
        let to_account = Some(self.into.to_string());
        writer
            .post(
                tx,
                vec![NewPosting {
                    to_account,
                    legs,
                    ..head
                }],
            )
            .await?;

        Ok(posting)
    }
}

/// Stores a new loan's agreement, state and schedule. For a credit line, `principal_minor` is the limit.
pub(crate) async fn insert_loan(
    tx: &Transaction,
    loan: AccountNumber,
    repaid_from: AccountNumber,
    principal_minor: i64,
    agreement: &LoanAgreement,
    state: &LoanState,
) -> Result<(), Failure> {
    let name = loan.to_string();
    let day = state.until;
    let document = serde_json::to_value(agreement).map_err(|error| internal_error(&error))?;
    tx.query(
        INSERT_AGREEMENT,
        &[
            &name,
            &principal_minor,
            &document,
            &day,
            &repaid_from.to_string(),
        ],
    )
    .await?;
    tx.query(INSERT_STATE, &[&name, &day, &enum_to_text(&state.class)?])
        .await?;
    write_credit(tx, &[(loan, state.clone())]).await?;

    insert_instalments(
        tx,
        &state.dues.iter().map(|due| (loan, due)).collect::<Vec<_>>(),
    )
    .await
}
