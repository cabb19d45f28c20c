//! The endpoints for a migration from a legacy system. These endpoints implement the platform's import protocol, and
//! are not in the customers' OpenAPI document.

use std::sync::Arc;

use axum::extract::{Path, Query};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use dujiang_sdk::{
    Code, Failure, KeyedWrite, Rejection, Reply, Transaction, TransactionBody, UnitContext, Write,
};
use dujiang_types::import::{
    BATCH_RECORDS_MAX, ImportChange, ImportState, ImportVerdict, RecordBatch, RecordType,
};
use dujiang_types::slot_of;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::access::Access;
use super::state::ApiState;
use crate::catalog::expected::require_reference_data;
use crate::common::errors::internal_error;
use crate::common::input::{self, Amount};
use crate::imports::legacy_credit::LegacyCredit;
use crate::imports::record::Records;
use crate::imports::{fallback, general_ledger, lifecycle, record_types};

const BATCH_BYTES_MAX: usize = 4 << 20;

type ImportPath = Path<(String, String)>;
type BatchBody = KeyedWrite<RecordBatch, BATCH_BYTES_MAX>;
type Response = Result<Json<Box<RawValue>>, Rejection>;

pub(crate) fn router() -> Router<Arc<ApiState>> {
    let bodiless = |action: fn() -> Action| {
        move |access: Access, path: ImportPath| execute(access, path, action())
    };
    Router::new()
        .route("/v1/imports/{key}", get(describe))
        .route("/v1/imports/{key}/_open", get(list_open))
        .route(
            "/v1/imports/{key}/{import}",
            get(bodiless(|| Action::Status)).put(change),
        )
        .route(
            "/v1/imports/{key}/{import}/records",
            post(|access: Access, path: ImportPath, write: BatchBody| {
                execute(access, path, Action::Load(write.body))
            }),
        )
        .route(
            "/v1/imports/{key}/{import}/lookup",
            post(|access: Access, path: ImportPath, write: BatchBody| {
                execute(access, path, Action::Lookup(write.body))
            }),
        )
        .route(
            "/v1/imports/{key}/{import}/counts",
            get(bodiless(|| Action::Counts)),
        )
        .route(
            "/v1/imports/{key}/{import}/totals",
            post(bodiless(|| Action::Totals)),
        )
        .route(
            "/v1/imports/{key}/{import}/reconciliation",
            put(record_verdict),
        )
        .route("/v1/imports/{key}/{import}/export", get(export))
        .route(
            "/v1/imports/{key}/{import}/unload",
            post(bodiless(|| Action::Unload)),
        )
        .route("/v1/accounts/{account}/legacy-credits", post(credit))
}

async fn describe(_: Access) -> Json<Vec<RecordType>> {
    Json(record_types::describe())
}

async fn list_open(access: Access) -> Response {
    Ok(Json(access.whole_unit()?.read(&ListOpen).await?))
}

struct ListOpen;

impl TransactionBody for ListOpen {
    type Output = Box<RawValue>;
    async fn run(&self, tx: &Transaction) -> Result<Box<RawValue>, Failure> {
        encode(&lifecycle::open_imports(tx).await?)
    }
}

async fn change(access: Access, path: ImportPath, write: KeyedWrite<ImportChange>) -> Response {
    execute(access, path, Action::Change(write.body.state)).await
}

async fn record_verdict(
    access: Access,
    path: ImportPath,
    write: KeyedWrite<ImportVerdict>,
) -> Response {
    input::text(write.body.delta.as_deref().unwrap_or_default())?;
    execute(access, path, Action::Verdict(write.body)).await
}

#[derive(Deserialize)]
struct Cursor {
    #[serde(default)]
    after: String,
}

async fn export(access: Access, path: ImportPath, Query(cursor): Query<Cursor>) -> Response {
    execute(
        access,
        path,
        Action::Export(input::text(&cursor.after)?.to_owned()),
    )
    .await
}

/// A request of the import protocol. Every action can safely be repeated, so no idempotency key is recorded.
enum Action {
    Status,
    Change(ImportState),
    Load(RecordBatch),
    Lookup(RecordBatch),
    Counts,
    Totals,
    Verdict(ImportVerdict),
    Export(String),
    Unload,
}

async fn execute(access: Access, Path((_, import)): ImportPath, action: Action) -> Response {
    let unit = access.whole_unit()?;
    if !(1..=100).contains(&import.len())
        || !import
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    {
        return Err(Rejection::new(
            Code::RequestInvalid,
            "the name of an import has 1 to 100 of A-Z, a-z, 0-9 and '-'",
        ));
    }

    if let Action::Load(batch) | Action::Lookup(batch) = &action {
        input::text(batch.delta.as_deref().unwrap_or_default())?;
        check_batch(unit, batch)?;
    }

    let is_write = match &action {
        Action::Change(_) | Action::Totals | Action::Verdict(_) | Action::Unload => true,
        Action::Load(batch) => !batch.dry_run,
        Action::Status | Action::Lookup(_) | Action::Counts | Action::Export(_) => false,
    };
    let work = ImportWork {
        import: &import,
        action: &action,
    };

    Ok(Json(if is_write {
        Box::pin(unit.write(&work)).await
    } else {
        Box::pin(unit.read(&work)).await
    }?))
}

fn check_batch(unit: &UnitContext, batch: &RecordBatch) -> Result<(), Failure> {
    let kind = record_types::describe()
        .into_iter()
        .find(|record_type| record_type.name == batch.kind)
        .ok_or_else(|| record_types::unknown(&batch.kind))?;
    let mut keys = std::collections::HashSet::with_capacity(batch.records.len());
    for record in &batch.records {
        if !keys.insert(
            kind.key
                .iter()
                .map(|name| record.get(name))
                .collect::<Vec<_>>(),
        ) || keys.len() > BATCH_RECORDS_MAX
        {
            return Err(Failure::rejected(
                Code::RequestInvalid,
                format!("a batch has at most {BATCH_RECORDS_MAX} records, with distinct keys"),
            ));
        }
        unit.require(slot_of(
            record.get(&kind.route_by).map_or(&[][..], String::as_bytes),
        ))?;
    }

    Ok(())
}

struct ImportWork<'a> {
    import: &'a str,
    action: &'a Action,
}

fn encode(value: &impl Serialize) -> Result<Box<RawValue>, Failure> {
    to_raw_value(value).map_err(|error| internal_error(&error))
}

impl TransactionBody for ImportWork<'_> {
    type Output = Box<RawValue>;
    async fn run(&self, tx: &Transaction) -> Result<Box<RawValue>, Failure> {
        let import = self.import;
        match self.action {
            Action::Status => encode(&lifecycle::status(tx, import).await?),
            Action::Change(state) => encode(&lifecycle::change(tx, import, *state).await?),
            Action::Load(batch) => {
                require_reference_data(tx).await?;
                if !batch.dry_run {
                    lifecycle::admit(tx, import, batch).await?;
                }

                let records = Records {
                    import,
                    kind: &batch.kind,
                    dry_run: batch.dry_run,
                    all: &batch.records,
                };
                encode(&record_types::load(tx, &records).await?)
            }
            Action::Lookup(batch) => {
                let records = Records {
                    import,
                    kind: &batch.kind,
                    dry_run: true,
                    all: &batch.records,
                };
                encode(&record_types::lookup(tx, &records).await?)
            }
            Action::Counts => encode(&lifecycle::counts(tx, import).await?),
            Action::Totals => {
                lifecycle::lock(tx, import).await?;
                encode(&general_ledger::totals(tx, import).await?)
            }
            Action::Verdict(verdict) => {
                encode(&lifecycle::record_verdict(tx, import, verdict).await?)
            }
            Action::Export(after) => encode(&fallback::export(tx, import, after).await?),
            Action::Unload => {
                let state = lifecycle::enter(
                    tx,
                    import,
                    [ImportState::Returned, ImportState::Discarded],
                    "be unloaded",
                )
                .await?;
                encode(&fallback::unload(tx, import, state).await?)
            }
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct CreditRequest {
    amount: Amount,
    #[serde(default)]
    text: String,
}

async fn credit(
    access: Access,
    Path(account): Path<String>,
    write: Write<CreditRequest>,
) -> Result<Reply, Rejection> {
    let to = input::routed_account(&access, &account)?;
    let amount = write.body.amount.check()?;
    let work = LegacyCredit {
        to,
        amount,
        text: input::text(&write.body.text)?,
        key: write.key.as_str(),
    };

    Ok(access.once(&write.key, &work).await?)
}
