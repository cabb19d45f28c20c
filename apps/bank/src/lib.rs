//! Core banking on the platform: customers, accounts, cash, transfers within and across units, reversals.
//!
//! Double entry: every posting has two or more entries that sum to zero per currency. A transfer across units goes
//! through the account `in_transit` of either unit, so that the sum over all units is zero at every moment.

mod access;
mod accounts;
mod audited;
mod back_dated;
mod bulk;
mod catalog;
mod clearing;
mod credit;
mod customers;
mod document;
mod end_of_day;
mod engine;
mod events;
mod exchange;
mod first_day;
mod general_ledger;
mod holds;
mod input;
mod journal;
mod ledger;
mod lending;
mod messages;
mod officers;
mod origin;
mod other_units;
mod parties;
mod policy;
mod postings;
mod recalls;
mod receivables;
mod repayment;
mod returns;
mod seed;
mod statements;
mod states;
mod suspense;
mod time_deposits;
mod transfers;
mod under_way;

use std::sync::Arc;

use axum::Router;
use dujiang_sdk::{
    Application, Claims, Failure, Message, MessageOutcome, Migration, Together, Transaction, Unit,
    UnitContext,
};
use jiff::civil::{Date, Time};
use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use engine::{Balances, Ledger};

pub use audited::{AUDITED, AUDITED_CLOSED, Audited};
pub use clearing::adapter::{Clearing, Letter, Unreachable};
pub use clearing::simulated::Simulated;
pub use clearing::{CLEARING, NOSTRO, OtherBanks};
pub use end_of_day::BANK;
pub use general_ledger::tallies::tally;
pub use input::{AMOUNT_MINOR_MAX, BALANCE_MINOR_MAX};
pub use journal::{JournalCheck, JournalLine, journal_checkpoint, journal_lines, journal_name};
pub use ledger::{CASH, IN_TRANSIT, PostingKind, PostingState};
pub use seed::seed;

const MIGRATIONS: &[Migration] = &[
    Migration { component: "bank", version: 1, sql: include_str!("sql/001_ledger.sql") },
    Migration { component: "bank", version: 8, sql: include_str!("sql/008_catalog.sql") },
    Migration { component: "bank", version: 9, sql: include_str!("sql/009_end_of_day.sql") },
    Migration { component: "bank", version: 10, sql: include_str!("sql/010_loans.sql") },
    Migration { component: "bank", version: 12, sql: include_str!("sql/012_bookkeeping.sql") },
    Migration { component: "bank", version: 13, sql: include_str!("sql/013_products.sql") },
    Migration { component: "bank", version: 14, sql: include_str!("sql/014_messages.sql") },
    Migration { component: "bank", version: 15, sql: include_str!("sql/015_states.sql") },
    Migration { component: "bank", version: 16, sql: include_str!("sql/016_officers.sql") },
    Migration { component: "bank", version: 17, sql: include_str!("sql/017_journal.sql") },
    Migration { component: "bank", version: 18, sql: include_str!("sql/018_parties.sql") },
    Migration { component: "bank", version: 19, sql: include_str!("sql/019_payments.sql") },
    Migration { component: "bank", version: 20, sql: include_str!("sql/020_fees.sql") },
    Migration { component: "bank", version: 21, sql: include_str!("sql/021_receivables.sql") },
    Migration { component: "bank", version: 22, sql: include_str!("sql/022_corrections.sql") },
    Migration { component: "bank", version: 23, sql: include_str!("sql/023_tables.sql") },
    Migration { component: "bank", version: 24, sql: include_str!("sql/024_holidays.sql") },
    Migration { component: "bank", version: 26, sql: include_str!("sql/026_exchange.sql") },
    Migration { component: "bank", version: 27, sql: include_str!("sql/027_events.sql") },
    Migration { component: "bank", version: 28, sql: include_str!("sql/028_room.sql") },
    Migration { component: "bank", version: 30, sql: include_str!("sql/030_members.sql") },
    Migration { component: "bank", version: 31, sql: include_str!("sql/031_tallies.sql") },
    Migration { component: "bank", version: 32, sql: include_str!("sql/032_overdrafts.sql") },
    Migration { component: "bank", version: 33, sql: include_str!("sql/033_unidentified.sql") },
    Migration { component: "bank", version: 34, sql: include_str!("sql/034_checks.sql") },
    Migration { component: "bank", version: 35, sql: include_str!("sql/035_books.sql") },
    Migration { component: "bank", version: 36, sql: include_str!("sql/036_principals.sql") },
];

/// Batches of a unit under way at a time: while one waits for its commit the other works.
const LANES: usize = 2;

/// The bank. Cheap to clone.
#[derive(Clone)]
pub struct Bank {
    orders: Together<Ledger>,
    balances: Together<Balances>,
    /// The time of day in China at which a unit's cut-off is taken; none: by command only.
    cut_off: Option<Time>,
    ends_of_day: end_of_day::Metrics,
    desk: messages::Desk,
    /// Turns of consumers that read events.
    readers: Arc<Semaphore>,
    /// The way to other banks, if there is one.
    others: Option<OtherBanks>,
    /// True if only identified customers open accounts.
    identify: bool,
    migrations: &'static [Migration],
}

impl Default for Bank {
    fn default() -> Self {
        Self {
            orders: Together::new(Ledger, LANES),
            // To look takes less than a millisecond: two at a time would only be two small ones.
            balances: Together::new(Balances, 1),
            cut_off: None,
            ends_of_day: end_of_day::Metrics::default(),
            desk: messages::Desk::default(),
            readers: Arc::new(Semaphore::new(events::api::READERS_MAX)),
            others: None,
            identify: false,
            migrations: MIGRATIONS,
        }
    }
}

#[derive(OpenApi)]
#[openapi(info(
    title = "Dujiang bank",
    description = "Core banking: customers, accounts, postings. Errors are problem documents (RFC 9457) with stable codes."
))]
struct Document;

impl Bank {
    /// A bank whose units take their cut-off at a time of day in China.
    pub fn with_cut_off(cut_off: Option<Time>) -> Self {
        Self { cut_off, ..Self::default() }
    }

    /// The same with a way to other banks.
    #[must_use]
    pub fn with_others(self, others: Option<OtherBanks>) -> Self {
        Self { others, ..self }
    }

    /// The same, which opens accounts for identified customers only.
    #[must_use]
    pub fn identifying(self, identify: bool) -> Self {
        Self { identify, ..self }
    }

    /// The same, whose units begin with that business day; none: with the day of the calendar.
    #[must_use]
    pub fn beginning_on(self, day: Option<Date>) -> Self {
        let migrations = day.map_or(MIGRATIONS, |day| first_day::migrations(MIGRATIONS, day));
        Self { migrations, ..self }
    }

    fn api() -> OpenApiRouter<Arc<Self>> {
        OpenApiRouter::with_openapi(Document::openapi())
            .routes(routes!(customers::put_customer, customers::get_customer))
            .routes(routes!(parties::api::show_document))
            .routes(routes!(parties::api::relate))
            .routes(routes!(parties::api::end_relation))
            .routes(routes!(parties::api::take_customer_step))
            .routes(routes!(parties::unidentified::list))
            .routes(routes!(accounts::open_account))
            .routes(routes!(accounts::get_account))
            .routes(routes!(accounts::list_entries))
            .routes(routes!(statements::as_of::get_balance))
            .routes(routes!(statements::statement::get_statement))
            .routes(routes!(transfers::deposit))
            .routes(routes!(transfers::withdraw))
            .routes(routes!(transfers::transfer))
            .routes(routes!(bulk::transfer_all))
            .routes(routes!(postings::get_posting))
            .routes(routes!(postings::reverse))
            .routes(routes!(holds::api::authorise, holds::api::list_holds))
            .routes(routes!(holds::api::get_hold))
            .routes(routes!(holds::api::capture))
            .routes(routes!(holds::api::release))
            .routes(routes!(suspense::keep, suspense::list_kept))
            .routes(routes!(suspense::release))
            .routes(routes!(receivables::list))
            .routes(routes!(states::api::get_state, states::api::take_step))
            .routes(routes!(states::api::lay_block))
            .routes(routes!(states::api::lift_block))
            .routes(routes!(officers::members::put_member, officers::members::get_member))
            .routes(routes!(officers::members::publish_member))
            .routes(routes!(officers::api::put_officer))
            .routes(routes!(officers::api::list_officers))
            .routes(routes!(officers::api::put_limits, officers::api::get_limits))
            .routes(routes!(officers::api::list_orders))
            .routes(routes!(officers::api::get_order))
            .routes(routes!(officers::api::approve))
            .routes(routes!(officers::api::reject))
            .routes(routes!(end_of_day::api::get_business_day))
            .routes(routes!(end_of_day::api::take_cut_off))
            .routes(routes!(general_ledger::api::get_trial_balance))
            .routes(routes!(general_ledger::vouchers::book_voucher))
            .routes(routes!(general_ledger::vouchers::get_voucher))
            .routes(routes!(general_ledger::vouchers::reverse_voucher))
            .routes(routes!(exchange::api::exchange))
            .routes(routes!(exchange::api::announce, exchange::api::get_rates))
            .routes(routes!(time_deposits::open))
            .routes(routes!(time_deposits::get))
            .routes(routes!(time_deposits::withdraw))
            .routes(routes!(time_deposits::give_notice))
            .routes(routes!(time_deposits::take_notice_back))
            .routes(routes!(lending::draw))
            .routes(routes!(lending::get_loan))
            .routes(routes!(credit::open))
            .routes(routes!(credit::draw))
            .routes(routes!(repayment::pay))
            .routes(routes!(repayment::repay_early))
            .routes(routes!(repayment::write_off))
            .routes(routes!(catalog::api::get_product))
            .routes(routes!(catalog::api::add_version))
            .routes(routes!(catalog::api::launch))
            .routes(routes!(catalog::api::publish_product))
            .routes(routes!(catalog::api::announce, catalog::api::get_rate))
            .routes(routes!(catalog::api::publish_rate))
            .routes(routes!(catalog::api::announce_table, catalog::api::get_table))
            .routes(routes!(catalog::api::publish_table))
            .routes(routes!(clearing::api::pay))
            .routes(routes!(events::api::list_events))
            .routes(routes!(messages::initiation::initiate))
            .routes(routes!(messages::statement::get_statement))
    }
}

impl Application for Bank {
    const NAME: &'static str = "bank";
    const KEY: &'static str = "
        SELECT 1 FROM postings WHERE idempotency_key = $1
        UNION ALL SELECT 1 FROM holds WHERE idempotency_key = $1";

    fn caller(claims: &Claims) -> String {
        policy::caller_name(claims)
    }

    fn migrations(&self) -> &'static [Migration] {
        self.migrations
    }

    fn unit_routes(&self) -> Router {
        Router::from(Self::api()).with_state(Arc::new(self.clone()))
    }

    fn openapi(&self) -> utoipa::openapi::OpenApi {
        document::complete(Self::api().into_openapi())
    }

    async fn receive(&self, tx: &Transaction, unit: &Unit, message: &Message) -> Result<(), Failure> {
        match message.kind.as_str() {
            catalog::KIND => catalog::receive(tx, message).await,
            exchange::KIND => exchange::receive(tx, message).await,
            officers::KIND => officers::receive(tx, message).await,
            recalls::RECALL => recalls::receive(tx, message).await,
            _ => transfers::receive(tx, unit, message).await,
        }
    }

    async fn settle(
        &self,
        tx: &Transaction,
        message: &Message,
        outcome: &MessageOutcome,
    ) -> Result<(), Failure> {
        match message.kind.as_str() {
            catalog::KIND | exchange::KIND | officers::KIND => {
                other_units::settle(message, outcome);
                Ok(())
            }
            recalls::RECALL => recalls::settle(tx, message, outcome).await,
            _ => transfers::settle(tx, message, outcome).await,
        }
    }

    async fn background(&self, unit: UnitContext) {
        let clearing = async {
            if let Some(others) = &self.others {
                clearing::run(unit.clone(), others).await;
            }
        };
        let end_of_day = end_of_day::run(unit.clone(), self.cut_off, &self.ends_of_day);
        let tallies = general_ledger::tallies::run(unit.clone());
        tokio::join!(end_of_day, tallies, holds::expire(unit.clone()), clearing);
    }

    fn register(&self, metrics: &mut Registry) {
        self.ends_of_day.register(metrics);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_has_one_handler() {
        // Two of them for one path and method would be a panic at the start of the program.
        assert!(!Bank::default().openapi().paths.paths.is_empty());
        let _router = Bank::default().unit_routes();
    }
}
