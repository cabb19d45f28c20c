//! Operations on fixed-term and notice deposits: opening, withdrawal and notice.

use dujiang_bank_domain::end_of_day::time_deposits::{Holding, rate_of_term};
use dujiang_bank_domain::general_ledger::{BookingEntity, Event, ProductClass};
use dujiang_bank_domain::rules::fixed_term::FixedDeposit;
use dujiang_bank_domain::rules::notice::{Notice, NoticeDeposit, NoticeError};
use dujiang_bank_domain::rules::product::{Product, ProductKind};
use dujiang_bank_domain::rules::withdrawal::{InterestSegment, RateReason};
use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::catalog::products::Catalog;
use crate::common::business_day::open_day;
use crate::common::chart::{accounting_rules, booking_entity, entry_gl_key, product_class};
use crate::common::errors::internal_error;
use crate::common::input::Amount;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::PostingKind;
use crate::ledger::usage::read_conditions;
use crate::ledger::writer::{Leg, NewPosting};
use crate::operations::accounts::linked::ParentAccount;
use crate::subledgers::time_deposits::{CurrentContract, insert_contracts, rule_failure};

/// A fixed-term or notice deposit, as the API returns it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct TimeDepositView {
    /// Account number.
    pub(crate) account: String,
    /// The current account that funded the deposit, and that receives its principal and interest.
    pub(crate) paid_to: String,
    /// The amount on deposit, without interest.
    principal: Money,
    /// The first day of the current fixed term, or the day on which a notice deposit was opened.
    #[schema(value_type = String, format = Date)]
    opened: Date,
    /// The current fixed term; absent for a notice deposit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    term: Option<TermView>,
    /// The customer's pending notice of a withdrawal from a notice deposit; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    notice: Option<NoticeView>,
}

/// The current term of a fixed-term deposit: its length, interest rate and maturity date, and whether it renews.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct TermView {
    /// Term in months.
    months: u16,
    /// The annual interest rate that was agreed for this term.
    rate: String,
    /// Maturity date. The maturity date itself earns no interest in this term.
    #[schema(value_type = String, format = Date)]
    matures: Date,
    /// Whether the deposit starts a new term at maturity.
    renews: bool,
}

/// A customer's advance notice of a withdrawal from a notice deposit.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoticeView {
    /// The amount that the customer has announced to withdraw.
    pub(crate) amount: Amount,
    /// The day on which the customer has announced to withdraw the amount.
    #[schema(value_type = String, format = Date)]
    pub(crate) on: Date,
}

fn reject<T>(code: impl dujiang_types::ErrorCode, detail: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::rejected(code, detail))
}

impl TimeDepositView {
    pub(crate) fn of(
        account: AccountNumber,
        paid_to: AccountNumber,
        contract: &Holding,
    ) -> Result<Self, Failure> {
        let (opened, term, notice) = match contract {
            Holding::FixedTerm { deposit, renews } => {
                let matures = deposit.maturity().map_err(|error| internal_error(&error))?;
                let months = deposit.months;
                let rate = deposit.rate.to_string();
                (
                    deposit.opened,
                    Some(TermView {
                        months,
                        rate,
                        matures,
                        renews: *renews,
                    }),
                    None,
                )
            }
            Holding::Notice { deposit, notice } => (deposit.opened, None, *notice),
        };

        let principal = contract.principal();
        let notice = notice.map(|notice| NoticeView {
            amount: Amount {
                minor: notice.minor.into(),
                currency: principal.currency.code().to_owned(),
            },
            on: notice.withdraws,
        });
        let account = account.to_string();
        let paid_to = paid_to.to_string();

        Ok(Self {
            account,
            paid_to,
            principal,
            opened,
            term,
            notice,
        })
    }
}

/// Opens a time deposit funded from a current account.
pub(crate) struct OpenTimeDeposit<'a> {
    pub(crate) from: AccountNumber,
    pub(crate) product: &'a str,
    pub(crate) amount: Money,
    pub(crate) months: Option<u16>,
    pub(crate) renews: Option<bool>,
}

impl TransactionBody for OpenTimeDeposit<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let origin = ParentAccount::read(tx, self.from, self.amount.currency).await?;
        let day = open_day(tx).await?;
        let catalog = Catalog::read(tx).await?;
        let (version, product) = origin.offered(&catalog, self.product, day)?;
        let contract = self.contract(product, &catalog, day)?;
        let account = origin.open(tx, self.product, version, 0).await?;
        self.fund(tx, account, &origin).await?;
        insert_contracts(tx, day, &[(account, self.from, contract.clone())]).await?;

        StoredResponse::json(
            StatusCode::CREATED,
            &TimeDepositView::of(account, self.from, &contract)?,
        )
    }
}

impl OpenTimeDeposit<'_> {
    /// Builds the contract of the new fixed-term or notice deposit, without storing it. A fixed term gets the rate in
    /// force on `day`. Rejects a term, currency or amount that the product does not offer.
    pub(crate) fn contract(
        &self,
        product: &Product,
        catalog: &Catalog,
        day: Date,
    ) -> Result<Holding, Failure> {
        let principal = self.amount;
        let limits = &product.limits;
        let is_valid = product.currency == principal.currency
            && limits
                .balance_min_minor
                .is_none_or(|min| principal.minor >= min)
            && limits
                .balance_max_minor
                .is_none_or(|max| principal.minor <= max);

        match (&product.kind, self.months) {
            (
                ProductKind::FixedTerm {
                    months: offered,
                    rates,
                    count,
                    balance_basis,
                    renews,
                    business_days,
                    ..
                },
                Some(months),
            ) if is_valid && offered.contains(&months) => {
                let rate = rate_of_term(rates, months, day, &catalog.rates)
                    .map_err(|error| Failure::rejected(BankCode::RateUnknown, error.to_string()))?;
                let deposit = FixedDeposit {
                    principal,
                    opened: day,
                    months,
                    rate,
                    count: *count,
                    balance_basis: *balance_basis,
                    ends: None,
                };

                let deposit = deposit
                    .adjust_maturity(*business_days, catalog.tables.holidays(day)?)
                    .map_err(|error| internal_error(&error))?;
                Ok(Holding::FixedTerm {
                    deposit,
                    renews: self.renews.unwrap_or(*renews),
                })
            }
            (ProductKind::NoticeDeposit { notice, .. }, None)
                if is_valid
                    && self.renews.is_none()
                    && principal.minor >= notice.opening_min_minor =>
            {
                let deposit = NoticeDeposit {
                    principal,
                    opened: day,
                    lapsed: Vec::new(),
                };
                Ok(Holding::Notice {
                    deposit,
                    notice: None,
                })
            }
            _ => reject(
                BankCode::ProductNotOffered,
                "the type, term, currency or amount is outside the product's terms",
            ),
        }
    }

    async fn fund(
        &self,
        tx: &Transaction,
        account: AccountNumber,
        origin: &ParentAccount,
    ) -> Result<(), Failure> {
        let at = booking_entity(&origin.member, &origin.branch)?;
        let own = product_class(&origin.product);
        let (mut accounts, mut writer) = LockedAccounts::lock(tx, &[self.from, account], 2).await?;
        read_conditions(tx, &mut accounts, &mut writer, 0).await?;
        writer
            .post(
                tx,
                vec![self.funding_posting(account, (&at, &own), &mut accounts)?],
            )
            .await
    }

    /// Builds the posting that moves the principal from the current account into the time deposit `account`. `at` and
    /// `own` are the branch and product class of the current account. The caller must write the posting.
    pub(crate) fn funding_posting(
        &self,
        account: AccountNumber,
        (at, own): (&BookingEntity, &ProductClass),
        accounts: &mut LockedAccounts,
    ) -> Result<NewPosting, Failure> {
        let other = product_class(self.product);
        let sides = accounting_rules()?.mapping.entries(
            Event::Transfer,
            at,
            own,
            Some(&other),
            self.amount,
        );
        let [debit, credit] = sides.map_err(|error| internal_error(&error))?;
        let minor = self.amount.minor;

        let out = accounts
            .get(self.from)
            .and_then(|from| from.debit_to_time_deposit(minor))
            .map_err(Failure::Rejected)?;

        // The deposit account is blocked for customer credits.
        let into = accounts
            .get(account)
            .map_err(Failure::Rejected)?
            .force_credit(minor)?;
        let legs = vec![
            Leg {
                gl: Some(entry_gl_key(&debit)),
                ..out
            },
            Leg {
                gl: Some(entry_gl_key(&credit)),
                ..into
            },
        ];

        let text = format!("time deposit {account}");
        let from = self.from.to_string();
        let to_account = Some(account.to_string());
        let head = NewPosting::new(
            Uuid::now_v7(),
            PostingKind::TimeDeposit,
            &from,
            self.amount,
            &text,
        );

        Ok(NewPosting {
            to_account,
            legs,
            ..head
        })
    }
}

/// The response to a withdrawal from a time deposit: the principal and interest that were paid, and the principal that
/// remains.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct WithdrawalReceipt {
    /// Principal that was paid into the current account.
    principal: Money,
    /// Interest that was paid together with the principal.
    interest: Money,
    /// The tax that was withheld from the interest.
    tax: Money,
    /// The principal that stays in the time deposit after this withdrawal.
    remaining: Money,
    /// The periods and rates from which the interest was calculated.
    parts: Vec<InterestPeriod>,
}

/// One part of a time deposit's interest calculation: an amount that earned one rate for one period.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct InterestPeriod {
    /// The reason why this rate applies, such as `agreed`, `early` or `no_notice`.
    #[schema(value_type = String)]
    reason: RateReason,
    /// The principal on which this period's interest is computed, in minor units. It is negative for interest that a
    /// lapsed notice forfeits.
    minor: i64,
    /// The annual interest rate that the amount earned in this period.
    rate: String,
    /// The first day that earns interest in this period.
    #[schema(value_type = String, format = Date)]
    from: Date,
    /// The day on which this period ends. This day itself earns no interest in the period.
    #[schema(value_type = String, format = Date)]
    to: Date,
    /// Days of interest, of which 360 make a year.
    days: i32,
}

impl InterestPeriod {
    fn of(part: &InterestSegment) -> Self {
        let InterestSegment {
            reason,
            minor,
            rate,
            from,
            to,
            days,
            ..
        } = part;
        Self {
            reason: *reason,
            minor: *minor,
            rate: rate.to_string(),
            from: *from,
            to: *to,
            days: *days,
        }
    }
}

pub(crate) struct WithdrawTimeDeposit {
    pub(crate) account: AccountNumber,
    pub(crate) amount: Option<Money>,
}

impl TransactionBody for WithdrawTimeDeposit {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let catalog = Catalog::read(tx).await?;
        let opened = CurrentContract::lock(tx, self.account, &catalog).await?;
        let principal = opened.deposit.holding.principal();
        let amount = self.amount.unwrap_or(principal);
        if amount.currency != principal.currency {
            return reject(
                BankCode::CurrencyMismatch,
                format!("{} is denominated in {}", self.account, principal.currency),
            );
        }

        if let ProductKind::FixedTerm {
            partial_withdrawal: false,
            ..
        } = opened.deposit.kind
            && amount != principal
        {
            return reject(
                Code::Rejected,
                "the product does not allow partial withdrawal before maturity",
            );
        }

        let withdrawal = opened
            .deposit
            .withdraw(
                amount.minor,
                opened.day,
                &catalog.rates,
                accounting_rules()?,
            )
            .map_err(rule_failure)?;

        let text = format!("withdrawal from {}", self.account);
        opened
            .change(
                tx,
                withdrawal.remaining.as_ref(),
                &withdrawal.postings,
                &text,
            )
            .await?;

        let money = |minor| Money::new(minor, principal.currency);
        let withdrawn = WithdrawalReceipt {
            principal: amount,
            interest: money(withdrawal.interest_minor),
            tax: money(withdrawal.tax_minor),
            remaining: money(principal.minor - amount.minor),
            parts: withdrawal
                .earned
                .parts
                .iter()
                .map(InterestPeriod::of)
                .collect(),
        };

        StoredResponse::json(StatusCode::CREATED, &withdrawn)
    }
}

/// Records a customer's advance notice of a withdrawal from a notice deposit, or cancels the pending notice.
pub(crate) struct SetNotice {
    pub(crate) account: AccountNumber,
    /// The amount and the date of the planned withdrawal. `None` cancels the pending notice.
    pub(crate) notice: Option<(Money, Date)>,
}

impl TransactionBody for SetNotice {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let catalog = Catalog::read(tx).await?;
        let opened = CurrentContract::lock(tx, self.account, &catalog).await?;
        let refused = |error: NoticeError| Failure::rejected(Code::Rejected, error.to_string());

        let contract = if let Some((amount, withdraws)) = self.notice {
            let currency = opened.deposit.holding.principal().currency;
            if amount.currency != currency {
                return reject(
                    BankCode::CurrencyMismatch,
                    format!("{} is denominated in {currency}", self.account),
                );
            }

            let notice = Notice {
                given: opened.day,
                withdraws,
                minor: amount.minor,
            };
            let contract = opened.deposit.give_notice(notice).map_err(refused)?;
            opened.amend(tx, &contract).await?;
            contract
        } else {
            let (contract, notice) = opened.deposit.cancel_notice(opened.day).map_err(refused)?;
            opened.amend(tx, &contract).await?;
            opened.record_cancellation(tx, &notice).await?;
            contract
        };

        let view = TimeDepositView::of(self.account, opened.deposit.paid_to.account, &contract)?;
        StoredResponse::json(StatusCode::CREATED, &view)
    }
}
