//! Loans with a schedule: drawn into a deposit, and collected from it at the end of each day something is due.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_end_of_day::loans::{LoanAgreement, LoanState};
use dujiang_bank_general_ledger::Event;
use dujiang_bank_rules::loan::floating::{Floating, Repricing};
use dujiang_bank_rules::loan::schedule::{LoanTerms, Method, schedule};
use dujiang_bank_rules::product::{Kind, TermLoan};
use dujiang_bank_rules::{Rate, RateSource};
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Outcome, Problem, Rejection, Reply, Transaction, Work, Write};
use dujiang_types::Money;
use http::StatusCode;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::access::Access;
use crate::accounts::{currency_of, not_found};
use crate::catalog::{self, Catalog};
use crate::end_of_day::{books, failed, key, place, write_credit, write_new};
use crate::input::{self, Amount, word_of};
use crate::ledger::{Accounts, Draft, Leg, PostingKind, read_conditions};
use crate::officers::{OfficerOrder, Task};
use crate::origin::Origin;

const AGREE: &str = "
    INSERT INTO loan_agreements (account, principal_minor, agreement, drawn_on, repaid_from)
    VALUES ($1, $2, $3, $4, $5)";
const BEGIN: &str = "
    INSERT INTO loan_state (account, until, penalty_minor, penalty_atoms, penalty_paid_minor, booked_interest_minor,
        booked_penalty_minor, booked_provision_minor, class)
    VALUES ($1, $2, 0, 0, 0, 0, 0, 0, $3)";
const LOAN: &str = "
    SELECT principal_minor, agreement, drawn_on, repaid_from, until, class, currency, balance_minor
    FROM loan_agreements JOIN loan_state USING (account) JOIN accounts USING (account) WHERE account = $1";
const DUES: &str = "
    SELECT coalesce(payable, due) AS due, principal_minor, interest_minor, principal_paid_minor, interest_paid_minor
    FROM repayment_schedule
    WHERE account = $1 ORDER BY instalment";

/// A loan to be drawn.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LoanRequest {
    /// Code of the product: a loan that is on offer.
    #[schema(example = "personal-loan.housing")]
    product: String,
    /// How much.
    amount: Amount,
    /// How it is repaid: `equal_instalments`, `equal_principal` or `bullet`.
    #[schema(value_type = String)]
    method: Method,
    /// For how long.
    months: u16,
}

/// A loan that was drawn.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Drawn {
    /// The loan's account.
    account: String,
    /// The posting that paid it out.
    posting: Uuid,
    /// Instalments to come.
    instalments: usize,
}

/// A loan that is to be paid out into a deposit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lend {
    pub(crate) deposit: AccountNumber,
    pub(crate) product: String,
    pub(crate) amount: Money,
    pub(crate) method: Method,
    pub(crate) months: u16,
}

impl Work for Lend {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let deposit = Origin::read(tx, self.deposit, self.amount.currency).await?;
        let day = catalog::open_day(tx).await?;
        let catalog = Catalog::read(tx).await?;
        let (version, product) = deposit.offered(&catalog, &self.product, day)?;
        let terms = match &product.kind {
            Kind::TermLoan(terms) if product.currency == deposit.currency => terms,
            _ => return Err(refused(format!("{} is no loan in {}", self.product, deposit.currency))),
        };
        let agreement = self.agreement(terms, &catalog, day)?;
        let rows =
            schedule(&agreement.terms, self.amount, day, None).map_err(|error| refused(error.to_string()))?;
        let loan = deposit.open(tx, &self.product, version, -self.amount.minor).await?;
        let out = PaidOut { loan, product: &self.product, into: self.deposit, amount: self.amount };
        let posting = out.post(tx, &deposit).await?;
        let mut state = LoanState::drawn(day, &rows);
        state.keep_off_holidays(&agreement, catalog.tables.holidays(day)?).map_err(|error| failed(&error))?;
        begin(tx, loan, self.deposit, self.amount.minor, &agreement, &state).await?;
        let drawn = Drawn { account: loan.to_string(), posting, instalments: rows.len() };
        Outcome::json(StatusCode::CREATED, &drawn)
    }
}

fn refused(detail: impl Into<String>) -> Failure {
    Failure::refused(Code::ProductNotOffered, detail)
}

impl Lend {
    /// What is agreed: the product's terms with this loan's method, months and the day's rate.
    fn agreement(&self, terms: &TermLoan, catalog: &Catalog, day: Date) -> Result<LoanAgreement, Failure> {
        let periods = self.months / terms.every_months.max(1);
        let fits = terms.methods.contains(&self.method)
            && (terms.months_min..=terms.months_max).contains(&self.months)
            && periods * terms.every_months == self.months
            && (terms.principal_min_minor..=terms.principal_max_minor).contains(&self.amount.minor);
        if !fits {
            return Err(refused("the product has no such loan: look at its methods, months and amounts"));
        }
        let rate = terms.rate.on(day, &catalog.rates).map_err(|error| refused(error.to_string()))?;
        // Nobody is paid for owing.
        let rate = rate.max(Rate::ZERO);
        let floating = |repricing| Floating { rate: terms.rate.clone(), repricing, drawn: day };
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
        })
    }
}

/// Principal that is paid out into the deposit.
pub(crate) struct PaidOut<'a> {
    pub(crate) loan: AccountNumber,
    pub(crate) product: &'a str,
    pub(crate) into: AccountNumber,
    pub(crate) amount: Money,
}

impl PaidOut<'_> {
    /// Posts it. The loan's account owes as much more, up to its limit.
    pub(crate) async fn post(&self, tx: &Transaction, origin: &Origin) -> Result<Uuid, Failure> {
        let at = place(&origin.member, &origin.branch)?;
        let (own, other) = (catalog::class(self.product), catalog::class(&origin.product));
        let sides = books()?.mapping.entries(Event::LoanDisbursed, &at, &own, Some(&other), self.amount);
        let [debit, credit] = sides.map_err(|error| Failure::internal(error.to_string()))?;
        let (mut accounts, mut page) = Accounts::lock(tx, &[self.loan, self.into], 2).await?;
        read_conditions(tx, &mut accounts, &mut page, 0).await?;
        let minor = self.amount.minor;
        let owed = accounts.get(self.loan).and_then(|loan| loan.owe(minor)).map_err(Failure::Refused)?;
        let into = accounts.get(self.into).and_then(|into| into.credit(minor)).map_err(Failure::Refused)?;
        let legs = vec![Leg { gl: Some(key(&debit)), ..owed }, Leg { gl: Some(key(&credit)), ..into }];
        let (loan, text) = (self.loan.to_string(), format!("loan {}", self.loan));
        let posting = Uuid::now_v7();
        let head = Draft::new(posting, PostingKind::LoanDrawn, &loan, self.amount, &text);
        let to_account = Some(self.into.to_string());
        page.post(tx, vec![Draft { to_account, legs, ..head }]).await?;
        Ok(posting)
    }
}

/// Keeps what was agreed about a new loan: of revolving credit `principal_minor` is the limit.
pub(crate) async fn begin(
    tx: &Transaction,
    loan: AccountNumber,
    repaid_from: AccountNumber,
    principal_minor: i64,
    agreement: &LoanAgreement,
    state: &LoanState,
) -> Result<(), Failure> {
    let (name, day) = (loan.to_string(), state.until);
    let document = serde_json::to_value(agreement).map_err(|error| Failure::internal(error.to_string()))?;
    tx.query(AGREE, &[&name, &principal_minor, &document, &day, &repaid_from.to_string()]).await?;
    tx.query(BEGIN, &[&name, &day, &word_of(&state.class)?]).await?;
    write_credit(tx, &[(loan, state.clone())]).await?;
    write_new(tx, &state.dues.iter().map(|due| (loan, due)).collect::<Vec<_>>()).await
}

/// Draws a loan into a deposit, from which it will be repaid.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/loans", tag = "loans", request_body = LoanRequest,
    operation_id = "disburse_loan",
    params(
        ("account" = String, Path, description = "Account number of the deposit"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Drawn", body = Drawn),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn draw(
    access: Access,
    Path(account): Path<String>,
    write: Write<LoanRequest>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.check()?;
    input::product(&write.body.product)?;
    let deposit = input::own_account(&access, &account)?;
    let LoanRequest { product, method, months, .. } = write.body;
    let task = Task::Loan(Lend { deposit, product, amount, method, months });
    Ok(access.order(&write.key, task).await?)
}

/// A loan.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Loan {
    /// How much was lent.
    principal: Money,
    /// Its yearly rate at the end of the day before; of a loan that was drawn today the agreed one.
    rate: String,
    /// How it floats; none if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    floating: Option<FloatingView>,
    /// The business day it was drawn on.
    #[schema(value_type = String, format = Date)]
    drawn_on: Date,
    /// Where what is due is collected from.
    repaid_from: String,
    /// Principal that is not repaid.
    outstanding: Money,
    /// The first day it has not had.
    #[schema(value_type = String, format = Date)]
    until: Date,
    /// Its class of risk at the end of the day before.
    class: String,
    /// Instalments, the first one first.
    schedule: Vec<DueRow>,
}

/// A rate that floats.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct FloatingView {
    /// The announced rate it follows, and the spread.
    #[schema(value_type = Object)]
    rate: RateSource,
    /// On which day of each year: `new_year` or `anniversary`.
    #[schema(value_type = String)]
    repricing: Repricing,
    /// The next day on which it is taken anew.
    #[schema(value_type = String, format = Date)]
    next: Date,
}

impl FloatingView {
    /// Of a loan that has had a day.
    fn of(floating: Floating, had: Date) -> Result<Self, Failure> {
        let next = floating.next(had).map_err(|error| failed(&error))?;
        Ok(Self { rate: floating.rate, repricing: floating.repricing, next })
    }
}

/// An instalment.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DueRow {
    /// The day it is due: a business day, if the product keeps off holidays.
    #[schema(value_type = String, format = Date)]
    due: Date,
    /// Principal.
    principal_minor: i64,
    /// Interest.
    interest_minor: i64,
    /// Principal that is paid.
    principal_paid_minor: i64,
    /// Interest that is paid.
    interest_paid_minor: i64,
}

struct Get(AccountNumber);

impl Work for Get {
    type Output = Loan;
    async fn run(&self, tx: &Transaction) -> Result<Loan, Failure> {
        let account = self.0.to_string();
        let row = tx.query_opt(LOAN, &[&account]).await?.ok_or_else(|| not_found(self.0))?;
        let currency = currency_of(&row)?;
        let agreement: LoanAgreement =
            serde_json::from_value(row.try_get("agreement")?).map_err(|error| failed(&error))?;
        let (drawn_on, until): (Date, Date) = (row.try_get("drawn_on")?, row.try_get("until")?);
        // The last day it has had, whose rate is not announced any more.
        let had = until.yesterday().map_err(|error| failed(&error))?.max(drawn_on);
        let rate = agreement.rate(had, &catalog::rates(tx).await?).map_err(|error| failed(&error))?;
        let floating = agreement.floating.map(|floating| FloatingView::of(floating, had)).transpose()?;
        let mut schedule = Vec::new();
        for due in tx.query(DUES, &[&account]).await? {
            schedule.push(DueRow {
                due: due.try_get("due")?,
                principal_minor: due.try_get("principal_minor")?,
                interest_minor: due.try_get("interest_minor")?,
                principal_paid_minor: due.try_get("principal_paid_minor")?,
                interest_paid_minor: due.try_get("interest_paid_minor")?,
            });
        }
        Ok(Loan {
            principal: Money::new(row.try_get("principal_minor")?, currency),
            rate: rate.to_string(),
            floating,
            drawn_on,
            repaid_from: row.try_get("repaid_from")?,
            outstanding: Money::new(-row.try_get::<_, i64>("balance_minor")?, currency),
            until,
            class: row.try_get("class")?,
            schedule,
        })
    }
}

/// A loan with its schedule and what of it is paid.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/loan", tag = "loans",
    params(("account" = String, Path, description = "Account number of the loan")),
    responses(
        (status = 200, description = "The loan", body = Loan),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_loan(access: Access, Path(account): Path<String>) -> Result<Json<Loan>, Rejection> {
    let account = input::own_account(&access, &account)?;
    Ok(Json(access.read(&Get(account)).await?))
}
