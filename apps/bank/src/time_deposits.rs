//! Time deposits: opened out of a current account, for a fixed term or at notice, and withdrawn into it.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_end_of_day::time_deposits::{Held, rate_of_term};
use dujiang_bank_general_ledger::{Event, Place, ProductClass};
use dujiang_bank_rules::fixed_term::FixedDeposit;
use dujiang_bank_rules::notice::{Notice, NoticeDeposit};
use dujiang_bank_rules::product::{Kind, Product};
use dujiang_bank_rules::withdrawal::{Part, Why};
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Outcome, Problem, Rejection, Reply, Transaction, Work, Write};
use dujiang_types::Money;
use http::StatusCode;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::access::Access;
use crate::catalog::{self, Catalog};
use crate::end_of_day::time_deposits::{Opened, begin, refused};
use crate::end_of_day::{books, key, place};
use crate::input::{self, Amount, Nothing};
use crate::ledger::{Accounts, Draft, Leg, PostingKind, read_conditions};
use crate::officers::{OfficerOrder, Task};
use crate::origin::Origin;

/// A time deposit to be opened.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TimeDepositRequest {
    /// Code of the product: a fixed term or a deposit at notice that is on offer.
    #[schema(example = "personal-term.saving")]
    product: String,
    /// How much.
    amount: Amount,
    /// For how long; of a deposit at notice nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    months: Option<u16>,
    /// Whether another term follows, with the interest; else it is paid out. Unless said, as the product has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    renews: Option<bool>,
}

/// A time deposit.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct TimeDepositView {
    /// Its account.
    account: String,
    /// Where it came from, and is paid to.
    paid_to: String,
    /// What is on it.
    principal: Money,
    /// The first day that earns: of the term that runs.
    #[schema(value_type = String, format = Date)]
    opened: Date,
    /// The term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    term: Option<TermView>,
    /// The notice that was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    notice: Option<NoticeView>,
}

/// A term that runs.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct TermView {
    /// For how long.
    months: u16,
    /// Its yearly rate.
    rate: String,
    /// The day it ends, which does not earn it any more.
    #[schema(value_type = String, format = Date)]
    matures: Date,
    /// Whether another one follows.
    renews: bool,
}

/// A notice.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoticeView {
    /// How much will be withdrawn.
    amount: Amount,
    /// On which day.
    #[schema(value_type = String, format = Date)]
    on: Date,
}

fn refuse<T>(code: Code, detail: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::refused(code, detail))
}

impl TimeDepositView {
    fn of(account: AccountNumber, paid_to: AccountNumber, held: &Held) -> Result<Self, Failure> {
        let (opened, term, notice) = match held {
            Held::FixedTerm { deposit, renews } => {
                let matures = deposit.matures().map_err(|error| Failure::internal(error.to_string()))?;
                let (months, rate) = (deposit.months, deposit.rate.to_string());
                (deposit.opened, Some(TermView { months, rate, matures, renews: *renews }), None)
            }
            Held::Notice { deposit, notice } => (deposit.opened, None, *notice),
        };
        let principal = held.principal();
        let notice = notice.map(|notice| NoticeView {
            amount: Amount { minor: notice.minor.into(), currency: principal.currency.code().to_owned() },
            on: notice.withdraws,
        });
        let (account, paid_to) = (account.to_string(), paid_to.to_string());
        Ok(Self { account, paid_to, principal, opened, term, notice })
    }
}

/// A time deposit that is to be opened out of a current account.
pub(crate) struct Open<'a> {
    pub(crate) from: AccountNumber,
    pub(crate) product: &'a str,
    pub(crate) amount: Money,
    pub(crate) months: Option<u16>,
    pub(crate) renews: Option<bool>,
}

impl Work for Open<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let origin = Origin::read(tx, self.from, self.amount.currency).await?;
        let day = catalog::open_day(tx).await?;
        let catalog = Catalog::read(tx).await?;
        let (version, product) = origin.offered(&catalog, self.product, day)?;
        let held = self.held(product, &catalog, day)?;
        let account = origin.open(tx, self.product, version, 0).await?;
        self.pay_in(tx, account, &origin).await?;
        begin(tx, day, &[(account, self.from, held.clone())]).await?;
        Outcome::json(StatusCode::CREATED, &TimeDepositView::of(account, self.from, &held)?)
    }
}

impl Open<'_> {
    /// What is held from today on, at the rate of the day.
    pub(crate) fn held(&self, product: &Product, catalog: &Catalog, day: Date) -> Result<Held, Failure> {
        let principal = self.amount;
        let limits = &product.limits;
        let fits = product.currency == principal.currency
            && limits.balance_min_minor.is_none_or(|min| principal.minor >= min)
            && limits.balance_max_minor.is_none_or(|max| principal.minor <= max);
        match (&product.kind, self.months) {
            (Kind::FixedTerm { months: offered, rates, count, renews, business_days, .. }, Some(months))
                if fits && offered.contains(&months) =>
            {
                let rate = rate_of_term(rates, months, day, &catalog.rates)
                    .map_err(|error| Failure::refused(Code::RateUnknown, error.to_string()))?;
                let deposit =
                    FixedDeposit { principal, opened: day, months, rate, count: *count, ends: None };
                let deposit = deposit
                    .off_holidays(*business_days, catalog.tables.holidays(day)?)
                    .map_err(|error| Failure::internal(error.to_string()))?;
                Ok(Held::FixedTerm { deposit, renews: self.renews.unwrap_or(*renews) })
            }
            (Kind::NoticeDeposit { notice, .. }, None)
                if fits && self.renews.is_none() && principal.minor >= notice.opening_min_minor =>
            {
                let deposit = NoticeDeposit { principal, opened: day, lapsed: Vec::new() };
                Ok(Held::Notice { deposit, notice: None })
            }
            _ => refuse(
                Code::ProductNotOffered,
                "the product has no such deposit: look at its kind, months, currency and amounts",
            ),
        }
    }

    async fn pay_in(&self, tx: &Transaction, account: AccountNumber, origin: &Origin) -> Result<(), Failure> {
        let (at, own) = (place(&origin.member, &origin.branch)?, catalog::class(&origin.product));
        let (mut accounts, mut page) = Accounts::lock(tx, &[self.from, account], 2).await?;
        read_conditions(tx, &mut accounts, &mut page, 0).await?;
        page.post(tx, vec![self.paid_in(account, (&at, &own), &mut accounts)?]).await
    }

    /// What pays it in, out of a current account in that place and of that class.
    pub(crate) fn paid_in(
        &self,
        account: AccountNumber,
        (at, own): (&Place, &ProductClass),
        accounts: &mut Accounts,
    ) -> Result<Draft, Failure> {
        let other = catalog::class(self.product);
        let sides = books()?.mapping.entries(Event::Transfer, at, own, Some(&other), self.amount);
        let [debit, credit] = sides.map_err(|error| Failure::internal(error.to_string()))?;
        let minor = self.amount.minor;
        let out = accounts.get(self.from).and_then(|from| from.put_aside(minor)).map_err(Failure::Refused)?;
        // Only the bank puts something in.
        let into = accounts.get(account).map_err(Failure::Refused)?.give_back(minor)?;
        let legs = vec![Leg { gl: Some(key(&debit)), ..out }, Leg { gl: Some(key(&credit)), ..into }];
        let text = format!("time deposit {account}");
        let (from, to_account) = (self.from.to_string(), Some(account.to_string()));
        let head = Draft::new(Uuid::now_v7(), PostingKind::TimeDeposit, &from, self.amount, &text);
        Ok(Draft { to_account, legs, ..head })
    }
}

/// Opens a time deposit out of a current account, to which it is paid back.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/time-deposits", tag = "time deposits", request_body = TimeDepositRequest,
    operation_id = "open_time_deposit",
    params(
        ("account" = String, Path, description = "Account number of the current account"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Opened", body = TimeDepositView),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn open(
    access: Access,
    Path(account): Path<String>,
    write: Write<TimeDepositRequest>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.check()?;
    let product = input::product(&write.body.product)?.to_owned();
    let from = input::own_account(&access, &account)?;
    let TimeDepositRequest { months, renews, .. } = write.body;
    Ok(access.order(&write.key, Task::TimeDeposit { from, product, amount, months, renews }).await?)
}

struct Get(AccountNumber);

impl Work for Get {
    type Output = TimeDepositView;
    async fn run(&self, tx: &Transaction) -> Result<TimeDepositView, Failure> {
        let catalog = Catalog::read(tx).await?;
        let opened = Opened::read_today(tx, self.0, &catalog).await?;
        TimeDepositView::of(self.0, opened.deposit.paid_to.account, &opened.deposit.held)
    }
}

/// A time deposit as it is today.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/time-deposit", tag = "time deposits",
    operation_id = "get_time_deposit",
    params(("account" = String, Path, description = "Account number of the time deposit")),
    responses(
        (status = 200, description = "The deposit", body = TimeDepositView),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<TimeDepositView>, Rejection> {
    let account = input::own_account(&access, &account)?;
    Ok(Json(access.read(&Get(account)).await?))
}

/// A withdrawal.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct WithdrawalRequest {
    /// How much; unless said, all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    amount: Option<Amount>,
}

/// What a withdrawal has brought.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Withdrawn {
    /// Principal that was paid into the current account.
    principal: Money,
    /// Interest that was paid with it.
    interest: Money,
    /// Tax that was withheld of it.
    tax: Money,
    /// What is left on the deposit.
    left: Money,
    /// What has earned at which rate, and why.
    parts: Vec<Earned>,
}

/// A part of what was earned.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Earned {
    /// `agreed`, `early`, `no_notice`, ...
    #[schema(value_type = String)]
    why: Why,
    /// The amount, in minor units.
    minor: i64,
    /// The yearly rate.
    rate: String,
    /// First day.
    #[schema(value_type = String, format = Date)]
    from: Date,
    /// First day that is not counted.
    #[schema(value_type = String, format = Date)]
    to: Date,
    /// Days of interest, of which 360 make a year.
    days: i32,
}

impl Earned {
    fn of(part: &Part) -> Self {
        let Part { why, minor, rate, from, to, days, .. } = part;
        Self { why: *why, minor: *minor, rate: rate.to_string(), from: *from, to: *to, days: *days }
    }
}

pub(crate) struct Withdraw {
    pub(crate) account: AccountNumber,
    pub(crate) amount: Option<Money>,
}

impl Work for Withdraw {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let catalog = Catalog::read(tx).await?;
        let opened = Opened::lock(tx, self.account, &catalog).await?;
        let principal = opened.deposit.held.principal();
        let amount = self.amount.unwrap_or(principal);
        if amount.currency != principal.currency {
            return refuse(
                Code::CurrencyMismatch,
                format!("{} is kept in {}", self.account, principal.currency),
            );
        }
        if let Kind::FixedTerm { partial_withdrawal: false, .. } = opened.deposit.kind
            && amount != principal
        {
            return refuse(Code::Refused, "its product permits no withdrawal of a part before the term ends");
        }
        let done =
            opened.deposit.withdraw(amount.minor, opened.day, &catalog.rates, books()?).map_err(refused)?;
        let text = format!("withdrawal from {}", self.account);
        opened.change(tx, done.rest.as_ref(), &done.postings, &text).await?;
        let money = |minor| Money::new(minor, principal.currency);
        let withdrawn = Withdrawn {
            principal: amount,
            interest: money(done.interest_minor),
            tax: money(done.tax_minor),
            left: money(principal.minor - amount.minor),
            parts: done.earned.parts.iter().map(Earned::of).collect(),
        };
        Outcome::json(StatusCode::CREATED, &withdrawn)
    }
}

/// Withdraws a time deposit or a part of it, with interest, into its current account.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/withdrawals", tag = "time deposits", request_body = WithdrawalRequest,
    operation_id = "withdraw_time_deposit",
    params(
        ("account" = String, Path, description = "Account number of the time deposit"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Withdrawn", body = Withdrawn),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn withdraw(
    access: Access,
    Path(account): Path<String>,
    write: Write<WithdrawalRequest>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.as_ref().map(Amount::check).transpose()?;
    let account = input::own_account(&access, &account)?;
    Ok(access.order(&write.key, Task::TimeDepositWithdrawal { account, amount }).await?)
}

/// A notice is given, or taken back.
pub(crate) struct Notify {
    pub(crate) account: AccountNumber,
    /// None: the notice that stands is taken back.
    pub(crate) notice: Option<(Money, Date)>,
}

impl Work for Notify {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let catalog = Catalog::read(tx).await?;
        let opened = Opened::lock(tx, self.account, &catalog).await?;
        let (Held::Notice { deposit, notice }, Kind::NoticeDeposit { notice: terms, .. }) =
            (&opened.deposit.held, opened.deposit.kind)
        else {
            return refuse(Code::Refused, "it has a term: notice is given for deposits at notice");
        };
        let mut deposit = deposit.clone();
        let notice = match (self.notice, notice) {
            (Some(_), Some(stands)) => {
                return refuse(
                    Code::Refused,
                    format!("notice was given for {}: take it back first", stands.withdraws),
                );
            }
            (None, None) => return refuse(Code::Refused, "there is no notice to be taken back"),
            (None, Some(notice)) => {
                deposit.lapsed.push(*notice);
                None
            }
            (Some((amount, on)), None) => {
                let days = (on - opened.day).get_days();
                let fits = amount.currency == deposit.principal.currency
                    && (terms.withdrawal_min_minor..=deposit.principal.minor).contains(&amount.minor)
                    && days >= i32::from(terms.notice_days);
                if !fits {
                    let detail = format!(
                        "notice is given {} days before or earlier, for {} minor units or more, up to what is there",
                        terms.notice_days, terms.withdrawal_min_minor
                    );
                    return refuse(Code::Refused, detail);
                }
                let left = terms.check_left(deposit.principal.minor - amount.minor);
                left.map_err(|error| Failure::refused(Code::Refused, error.to_string()))?;
                Some(Notice { given: opened.day, withdraws: on, minor: amount.minor })
            }
        };
        let held = Held::Notice { deposit, notice };
        opened.amend(tx, &held).await?;
        let view = TimeDepositView::of(self.account, opened.deposit.paid_to.account, &held)?;
        Outcome::json(StatusCode::CREATED, &view)
    }
}

/// Gives notice that money will be withdrawn from a deposit at notice.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/notice", tag = "time deposits", request_body = NoticeView,
    params(
        ("account" = String, Path, description = "Account number of the time deposit"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Given", body = TimeDepositView),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn give_notice(
    access: Access,
    Path(account): Path<String>,
    write: Write<NoticeView>,
) -> Result<Reply, Rejection> {
    let amount = write.body.amount.check()?;
    let account = input::own_account(&access, &account)?;
    let notice = Some((amount, write.body.on));
    Ok(access.order(&write.key, Task::Notice { account, notice }).await?)
}

/// Takes the notice back; its days earn no interest.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/notice/cancellation", tag = "time deposits", request_body = Nothing,
    params(
        ("account" = String, Path, description = "Account number of the time deposit"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Taken back", body = TimeDepositView),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn take_notice_back(
    access: Access,
    Path(account): Path<String>,
    write: Write<Nothing>,
) -> Result<Reply, Rejection> {
    let account = input::own_account(&access, &account)?;
    Ok(access.order(&write.key, Task::Notice { account, notice: None }).await?)
}
