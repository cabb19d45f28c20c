//! Wires the bank's routes, inter-unit messages and background jobs into the platform SDK.

use std::sync::Arc;

use axum::Router;
use dujiang_sdk::{
    AliasQuery, Application, Claims, Code, Failure, Incoming, Message, MessageOutcome, Migration,
    RelayToken, Transaction, Unit, UnitContext,
};
use dujiang_types::import::AliasTarget;
use dujiang_types::slot_of;
use jiff::civil::{Date, Time};
use prometheus_client::registry::Registry;

use crate::api::routes::{instance_router, router};
use crate::api::state::ApiState;
use crate::api::{imports, openapi, scheduled_files};
use crate::catalog::changes::{self, CATALOG_MESSAGE};
use crate::catalog::expected::{self, ABANDONED_MESSAGE, EXPECT_MESSAGE};
use crate::clearing::adapter::ClearingConfig;
use crate::clearing::iso20022::BankIdentity;
use crate::common::broadcast::log_rejection;
use crate::common::resolver::AccountResolver;
use crate::common::{input, split};
use crate::jobs::archive::Archiver;
use crate::jobs::end_of_day::metrics::Metrics;
use crate::jobs::end_of_day::runner;
use crate::jobs::failing::FailingJobs;
use crate::jobs::reference_data::{self, PUBLISHED_MESSAGE};
use crate::jobs::{clearing, gl_aggregation, hold_expiry};
use crate::operations::customers::claims::{self, CLAIM_MESSAGE};
use crate::operations::exchange::rates::{self, EXCHANGE_RATE_MESSAGE};
use crate::operations::payments::cross_unit;
use crate::operations::payments::recalls::{self, RECALL_MESSAGE};
use crate::operations::payments::reference_claims::{self, REFERENCE_CLAIM_MESSAGE};
use crate::operations::staff::{self, STAFF_MESSAGE};
use crate::policy::principal::caller_name;
use crate::policy::representatives::{self, REPRESENTATIVE_MESSAGE};
use crate::schema;
use crate::tasks::daily_limit::{self, RELEASE_MESSAGE, RESERVE_MESSAGE};

/// Settings of a bank instance.
#[derive(Default)]
pub struct BankConfig {
    /// The time of day, in China Standard Time, at which the business day ends automatically; `None` if it ends only on
    /// request.
    pub cut_off: Option<Time>,
    /// First business day of new units. Defaults to today.
    pub first_day: Option<Date>,
    /// The number of days after which a closed month moves to the archive; `None` if months stay in the database.
    pub archive_after_days: Option<u16>,
    /// The identifiers of this bank in ISO 20022 messages.
    pub identity: BankIdentity,
    /// The clearing system. Without one, interbank payments are rejected.
    pub clearing: Option<ClearingConfig>,
    /// Whether customers must complete know-your-customer (KYC) verification before opening accounts. `None` means
    /// that they must if the platform is in production.
    pub require_kyc: Option<bool>,
    /// The lengths of the legacy account and card numbers that request bodies and payment messages may contain.
    pub legacy_number_lengths: Vec<usize>,
}

/// The bank as a platform application. Cheap to clone.
#[derive(Clone)]
pub struct Bank {
    api: Arc<ApiState>,
    cut_off: Option<Time>,
    end_of_day_metrics: Metrics,
    archiver: Archiver,
    failing_jobs: FailingJobs,
    migrations: &'static [Migration],
}

impl Default for Bank {
    fn default() -> Self {
        Self::new(BankConfig::default())
    }
}

impl Bank {
    /// Creates the application. It connects to nothing until a server runs it.
    pub fn new(config: BankConfig) -> Self {
        Self {
            api: Arc::new(ApiState::new(
                config.identity,
                config.clearing,
                config.require_kyc,
                config.legacy_number_lengths,
            )),
            cut_off: config.cut_off,
            end_of_day_metrics: Metrics::default(),
            archiver: Archiver::new(config.archive_after_days),
            failing_jobs: FailingJobs::default(),
            migrations: config
                .first_day
                .map_or_else(schema::migrations, schema::with_first_day),
        }
    }
}

impl Application for Bank {
    const NAME: &'static str = "bank";
    const KEY_LOOKUP_SQL: &'static str = "
        SELECT 1 FROM postings WHERE key_digest(idempotency_key) = key_digest($1)
        UNION ALL SELECT 1 FROM archived_keys WHERE digest = key_digest($1)
        UNION ALL SELECT 1 FROM holds WHERE idempotency_key = $1";

    fn caller(claims: &Claims) -> String {
        caller_name(claims)
    }

    fn migrations(&self) -> &'static [Migration] {
        self.migrations
    }

    fn unit_routes(&self) -> Router {
        Router::from(router())
            .merge(imports::router())
            .with_state(Arc::clone(&self.api))
    }

    fn instance_routes(&self) -> Router {
        instance_router().into()
    }

    fn openapi(&self) -> utoipa::openapi::OpenApi {
        openapi::complete(
            router()
                .into_openapi()
                .merge_from(instance_router().into_openapi()),
        )
    }

    async fn receive(
        &self,
        tx: &Transaction,
        unit: &Unit,
        message: &Message,
    ) -> Result<(), Failure> {
        // After a split, a stale route can lead to the unit that has only an outdated copy of the account.
        if input::resolved_account(&message.to).is_ok_and(|to| !unit.owns(to.slot())) {
            return Err(Failure::not_executed(
                Code::UnitMoved,
                "the account belongs to another unit",
            ));
        }

        match message.kind.as_str() {
            CATALOG_MESSAGE => changes::receive(tx, message).await?,
            EXCHANGE_RATE_MESSAGE => rates::receive(tx, message).await?,
            STAFF_MESSAGE => staff::receive(tx, message).await?,
            EXPECT_MESSAGE | ABANDONED_MESSAGE => return expected::receive(tx, message).await,
            PUBLISHED_MESSAGE => return reference_data::receive(tx, message).await,
            CLAIM_MESSAGE => return claims::receive(tx, message).await,
            REFERENCE_CLAIM_MESSAGE => return reference_claims::receive(tx, message).await,
            REPRESENTATIVE_MESSAGE => return representatives::receive(tx, message).await,
            RESERVE_MESSAGE | RELEASE_MESSAGE => return daily_limit::receive(tx, message).await,
            RECALL_MESSAGE => return recalls::receive(tx, message).await,
            _ => return cross_unit::receive(tx, message).await,
        }

        split::forward_broadcast(tx, message).await
    }

    async fn settle(
        &self,
        tx: &Transaction,
        message: &Message,
        outcome: &MessageOutcome,
    ) -> Result<(), Failure> {
        match message.kind.as_str() {
            CATALOG_MESSAGE | EXCHANGE_RATE_MESSAGE | STAFF_MESSAGE => {
                log_rejection(message, outcome);
                Ok(())
            }
            RECALL_MESSAGE => recalls::settle(tx, message, outcome).await,
            _ => cross_unit::settle(tx, message, outcome).await,
        }
    }

    async fn receive_batch(
        &self,
        unit: &UnitContext,
        messages: Vec<Incoming>,
    ) -> Result<Vec<bool>, Failure> {
        self.api.postings.receive(unit, messages).await
    }

    fn needs_settlement(kind: &str) -> bool {
        kind == RECALL_MESSAGE
    }

    async fn settle_batch(
        &self,
        unit: &UnitContext,
        messages: Vec<Message>,
        relay: RelayToken,
    ) -> Result<Vec<bool>, Failure> {
        self.api.postings.settle(unit, &messages, relay).await
    }

    async fn resolve(&self, unit: &UnitContext, query: AliasQuery) -> Result<AliasTarget, Failure> {
        unit.require(slot_of(query.alias.as_bytes()))?;
        self.api.aliases.submit(unit, query).await
    }

    async fn background(&self, unit: UnitContext) {
        split::wait_for_cleanup(&unit).await;
        let clearing = async {
            if let Some(config) = &self.api.clearing {
                let resolver = AccountResolver::new(&unit, &self.api.legacy_number_lengths);
                clearing::run(unit.clone(), config, &self.api.identity, resolver).await;
            }
        };
        let end_of_day = runner::run(
            unit.clone(),
            self.cut_off,
            &self.end_of_day_metrics,
            &self.failing_jobs,
        );
        let aggregation = gl_aggregation::run(unit.clone());
        let files = scheduled_files::run(unit.clone(), &self.api);
        tokio::join!(
            end_of_day,
            aggregation,
            files,
            Box::pin(self.archiver.run(&unit, &self.failing_jobs)),
            hold_expiry::expire(unit.clone()),
            Box::pin(reference_data::run(unit.clone())),
            clearing
        );
    }

    fn register(&self, metrics: &mut Registry) {
        self.end_of_day_metrics.register(metrics);
        self.archiver.register(metrics);
        self.failing_jobs.register(metrics);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_do_not_conflict() {
        // Duplicate routes panic when the router is built.
        assert!(!Bank::default().openapi().paths.paths.is_empty());
        let _router = Bank::default().unit_routes();
    }
}
