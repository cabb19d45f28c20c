//! The model's operations on loans.

use dujiang_bank_auditor::input::Kind;
use dujiang_bank_domain::end_of_day::loans::{
    self, Debt, LoanAgreement, LoanHistory, LoanRow, LoanState, Repayment,
};
use dujiang_bank_domain::rules::Interest;
use dujiang_bank_domain::rules::loan::allocation::{AmountDue, DebtComponent, total_minor};
use dujiang_bank_domain::rules::loan::schedule::{LoanTerms, Method, schedule};
use dujiang_bank_domain::rules::product::{ProductKind, TermLoan};
use dujiang_bank_domain::{AccountNumber, Currency};
use jiff::civil::Date;

use super::ledger::{CURRENT_PRINCIPAL, LOAN_PRINCIPAL, Posted, leg, legs};
use super::model::{Model, fen};
use super::operation::Stop;
use super::terms::TERMS;

pub(super) struct Loan {
    pub(super) row: LoanRow,
    pub(super) product: &'static TermLoan,
    /// The index of the disbursement in the ledger.
    pub(super) disbursement: usize,
    /// The day on which the disbursement was reversed.
    pub(super) cancelled_on: Option<Date>,
    /// The day and the principal of each prepayment.
    pub(super) prepayments: Vec<(Date, i64)>,
    /// The changes of the waived penalty interest.
    pub(super) waivers: Vec<(Date, i64)>,
}

impl Loan {
    pub(super) fn number(&self) -> AccountNumber {
        self.row.account_ref.account
    }

    pub(super) fn due(&self) -> Debt {
        match self.cancelled_on {
            Some(_) => Debt::default(),
            None => self.row.state.due_now(&self.row.agreement).unwrap(),
        }
    }

    /// True if the loan is on the balance sheet, and has accrued penalty interest.
    fn is_penalized(&self) -> bool {
        let state = &self.row.state;
        let has_accrued = state.penalty > Interest::ZERO
            || state.dues.iter().any(|due| due.in_grace > Interest::ZERO);
        has_accrued && self.cancelled_on.is_none() && state.write_off.is_none()
    }
}

fn repayment_of(posted: &Posted) -> Repayment {
    Repayment {
        value_on: posted.value_on,
        penalty_minor: posted.credit("113202"),
        interest_minor: posted.credit("113201"),
        principal_minor: posted.credit(LOAN_PRINCIPAL),
    }
}

impl Model {
    fn row(&self, index: usize) -> Result<LoanRow, Stop> {
        let loan = self
            .loans
            .get(index)
            .filter(|loan| loan.cancelled_on.is_none());
        Ok(loan.ok_or(Stop::Refused)?.row.clone())
    }

    fn save(&mut self, index: usize, state: LoanState) {
        let loan = &mut self.loans[index];
        let waived_minor = state.penalty_waived_minor - loan.row.state.penalty_waived_minor;
        if waived_minor != 0 {
            loan.waivers.push((self.day, waived_minor));
        }

        loan.row.state = state;
    }

    fn post_repayment(
        &mut self,
        row: &LoanRow,
        paid: &[AmountDue],
        value_on: Date,
    ) -> Result<(), Stop> {
        let lines = row
            .repayment(&self.current, paid, TERMS.rules())
            .map_err(Stop::internal)?;
        let posted = Posted::new(
            Kind::Repayment,
            row.account_ref.account,
            self.day,
            legs(&lines),
        );
        self.ledger.post(Posted { value_on, ..posted });
        Ok(())
    }

    fn repayments(&self, indexes: &[usize]) -> Vec<Repayment> {
        let postings = indexes.iter().map(|index| &self.ledger.postings[*index]);
        postings.map(repayment_of).collect()
    }

    pub(super) fn lend(
        &mut self,
        code: &str,
        minor: i64,
        method: Method,
        months: u16,
    ) -> Result<(), Stop> {
        let ProductKind::TermLoan(product) = TERMS.kind(code) else {
            unreachable!()
        };
        let terms = LoanTerms {
            method,
            rate: product.rate.on(self.day, &TERMS.rates).unwrap(),
            count: product.count,
            every_months: product.every_months,
            periods: months,
        };
        let instalments =
            schedule(&terms, fen(minor), self.day, None).map_err(|_| Stop::Refused)?;

        let account_ref = self.new_account(code);
        let number = account_ref.account;
        let legs = vec![
            leg(Some(number), LOAN_PRINCIPAL, -minor),
            leg(Some(self.current.account), CURRENT_PRINCIPAL, minor),
        ];
        let disbursement = self
            .ledger
            .post(Posted::new(Kind::Other, number, self.day, legs));

        let agreement = LoanAgreement {
            terms,
            floating: None,
            business_days: None,
            penalty: product.penalty,
            order: product.order.clone(),
            credit: None,
            takeover: None,
        };
        self.loans.push(Loan {
            row: LoanRow {
                account_ref,
                currency: Currency::CNY,
                agreement,
                repaid_from: Some(self.current.clone()),
                state: LoanState::term_loan(self.day, &instalments),
            },
            product,
            disbursement,
            cancelled_on: None,
            prepayments: Vec::new(),
            waivers: Vec::new(),
        });

        Ok(())
    }

    pub(super) fn repay(&mut self, index: usize, minor: i64) -> Result<(), Stop> {
        let row = self.row(index)?;
        let mut state = row.state.clone();
        let allocation = state.pay(&row.agreement, self.day, minor)?;
        Stop::unless(allocation.unallocated_minor == 0)?;
        self.require_cover(minor, self.day)?;

        self.save(index, state);
        self.post_repayment(&row, &allocation.paid, self.day)
    }

    pub(super) fn prepay(&mut self, index: usize, minor: i64) -> Result<(), Stop> {
        let row = self.row(index)?;
        let loan = &self.loans[index];
        let early = loan.product.early.as_ref().unwrap();
        let drawn = self.ledger.postings[loan.disbursement].booked_on;
        let mut state = row.state.clone();
        let amounts = state.prepay(
            &row.agreement,
            (early, drawn),
            self.day,
            Some(minor),
            &TERMS.rates,
        )?;

        let paid = [
            (DebtComponent::Interest, amounts.interest_minor),
            (DebtComponent::Principal, amounts.principal_minor),
        ]
        .map(|(kind, minor)| AmountDue {
            instalment: None,
            due: self.day,
            kind,
            minor,
        });
        self.require_cover(total_minor(&paid) + amounts.fee_minor, self.day)?;
        self.post_repayment(&row, &paid, self.day)?;

        let fee = row
            .fee(&self.current, fen(amounts.fee_minor), TERMS.rules())
            .map_err(Stop::internal)?;
        self.ledger.post(Posted::new(
            Kind::Other,
            row.account_ref.account,
            self.day,
            legs(&fee),
        ));
        self.loans[index].prepayments.push((self.day, minor));
        self.save(index, state);
        Ok(())
    }

    pub(super) fn reverse_repayment(&mut self, index: usize, age: usize) -> Result<(), Stop> {
        let row = self.row(index)?;
        let mut kept = self.ledger.repayments(row.account_ref.account);
        let position = kept.len().checked_sub(age + 1).ok_or(Stop::Refused)?;
        let reversed = kept.remove(position);
        let original = &self.ledger.postings[reversed];

        let mut state = row.state.clone();
        if state.write_off.is_some() {
            let recovered = Debt {
                principal_minor: original.credit("670101"),
                interest_minor: original.credit("601101"),
                penalty_minor: original.credit("601102"),
            };
            Stop::unless(recovered.total_minor() > 0)?;
            state.reverse_recovery(recovered).map_err(Stop::internal)?;
        } else {
            let mut prepayments = self.loans[index].prepayments.iter();
            Stop::unless(prepayments.all(|(day, _)| *day != original.value_on))?;
            state = state
                .replay(&row.agreement, &self.repayments(&kept), &TERMS.rates)
                .map_err(Stop::internal)?;
        }

        self.ledger.reverse(reversed, self.day);
        self.save(index, state);
        Ok(())
    }

    pub(super) fn reverse_disbursement(&mut self, index: usize) -> Result<(), Stop> {
        let row = self.row(index)?;
        Stop::unless(
            row.state.write_off.is_none()
                && self.ledger.repayments(row.account_ref.account).is_empty(),
        )?;

        let disbursement = self.loans[index].disbursement;
        let original = &self.ledger.postings[disbursement];
        self.require_cover(original.credit(CURRENT_PRINCIPAL), original.value_on)?;

        let accruals = row
            .final_accruals(self.day, 0, TERMS.rules())
            .map_err(Stop::internal)?;
        self.ledger.post_computed(&accruals);
        self.ledger.reverse(disbursement, self.day);
        self.loans[index].cancelled_on = Some(self.day);
        Ok(())
    }

    pub(super) fn write_off(&mut self, index: usize) -> Result<(), Stop> {
        let (state, postings) = self
            .row(index)?
            .write_off(self.day, &TERMS.risk, TERMS.rules())?;
        self.ledger.post_computed(&postings);
        self.save(index, state);
        Ok(())
    }

    pub(super) fn waive_penalty(&mut self, index: usize, minor: i64) -> Result<(), Stop> {
        let mut row = self.row(index)?;
        row.state.waive_penalty(&row.agreement, minor)?;
        self.save(index, row.state);
        Ok(())
    }

    /// Repeats the collections after a credit with the value date `since`.
    pub(super) fn recollect(&mut self, since: Date) -> Result<(), Stop> {
        let mut penalized = Vec::new();
        for (index, loan) in self.loans.iter().enumerate() {
            if loan.is_penalized() {
                let postings = self.ledger.repayments(loan.number());
                penalized.push((
                    index,
                    loan.row.clone(),
                    self.repayments(&postings),
                    postings,
                ));
            }
        }

        let histories: Vec<_> = penalized
            .iter()
            .map(|(_, row, repayments, _)| LoanHistory {
                agreement: &row.agreement,
                state: &row.state,
                repayments,
            })
            .collect();
        let available = |day, refunded: &[Repayment]| {
            let mut balances = self.ledger.balances.clone();
            for repayment in refunded {
                let minor =
                    repayment.penalty_minor + repayment.interest_minor + repayment.principal_minor;
                balances.add(repayment.value_on, minor);
            }
            balances.lowest_from(day)
        };
        let replayed =
            loans::recollect(&histories, since, available, &TERMS.rates).map_err(Stop::internal)?;

        for ((.., postings), outcome) in penalized.iter().zip(&replayed) {
            for posting in postings {
                if outcome.is_some() && self.ledger.postings[*posting].value_on >= since {
                    self.ledger.reverse(*posting, self.day);
                }
            }
        }

        for ((index, row, ..), outcome) in penalized.iter().zip(replayed) {
            let Some(outcome) = outcome else { continue };
            for (value_on, paid) in &outcome.collections {
                self.post_repayment(row, paid, *value_on)?;
            }
            self.save(*index, outcome.state);
        }

        Ok(())
    }
}
