//! In-memory fakes of both ends of a migration wave: a legacy system's adapter and an application's import API
//! (`docs/bank/mappings.md`).
//!
//! The wave consists of one record with a quantity, which grows in whichever system currently serves the record. A lost
//! or repeated change therefore shows up as a wrong quantity.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::extract::State;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use axum::{Json, Router};
use bytes::Bytes;
use dujiang_service::http::{Limits, Server};
use dujiang_service::lock;
use dujiang_types::import::{ImportState, ImportStatus};
use jiff::civil::date;
use serde_json::{Value, json};
use tokio::net::TcpListener;

const KEY: &str = "1";
const COPYBOOK: &str =
    "       01 STOCK.\n           05 SKU PIC 9(1).\n           05 QUANTITY PIC 9(8).\n";
const EBCDIC_ZERO: u8 = 0xf0;

/// The mapping that converts the legacy system's `stock` dataset into the application's `item` records, and back for a
/// fallback.
pub fn mapping() -> Value {
    json!({
        "copybooks": {"stock.cpy": COPYBOOK},
        "datasets": {"stock": {"copybook": "stock.cpy"}},
        "records": [{"type": "item", "dataset": "stock", "fields": {"sku": "${SKU}", "quantity": "${QUANTITY}"}}],
        "fallback": {"dataset": "stock", "fields": {"SKU": "${id}", "QUANTITY": "${amount}"}},
    })
}

#[derive(Debug)]
struct Import {
    status: ImportStatus,
    /// The imported record's quantity. `None` before the record is loaded and after it is unloaded.
    quantity: Option<u64>,
}

/// The state of the fake legacy system and the fake application.
#[derive(Debug, Default)]
pub struct Systems {
    is_sealed: bool,
    legacy_quantity: u64,
    /// The number of business days by which the legacy system is ahead of the application.
    pub days_ahead: i8,
    /// The quantity in each extract, by name.
    extracts: BTreeMap<String, u64>,
    imports: BTreeMap<String, Import>,
    /// The number of customer changes that the two systems have acknowledged in total.
    acknowledged: u64,
}

impl Systems {
    /// Asserts that exactly one system serves the wave, that this system has every acknowledged change, and that no
    /// import is left open. Returns true if the application serves the wave, and false if the legacy system does.
    pub fn check(&self) -> bool {
        let mut served = Vec::from_iter((!self.is_sealed).then_some(self.legacy_quantity));
        for import in self.imports.values() {
            match import.status.state {
                ImportState::Live => served.push(import.quantity.unwrap()),
                ImportState::Discarded | ImportState::Returned => {
                    assert_eq!(import.quantity, None, "{self:?}");
                }
                _ => panic!("an import is still open: {self:?}"),
            }
        }

        assert_eq!(served, [self.acknowledged], "{self:?}");
        self.is_sealed
    }

    /// Puts both systems into the state that a lost cutover operation would leave behind. Only one system has every
    /// change: the application if `is_migrated` is true, and otherwise the legacy system.
    pub fn interrupt(
        &mut self,
        state: ImportState,
        is_final: bool,
        is_sealed: bool,
        is_migrated: bool,
    ) {
        let name = "wave-all-lost";
        self.imports.clear();
        self.import(&Method::PUT, name, &[], &json!({"state": "loading"}));

        let import = self.imports.get_mut(name).unwrap();
        import.status.state = state;
        import.status.is_reconciled = is_final;
        import.quantity = Some(if is_migrated { self.acknowledged } else { 0 });
        self.legacy_quantity = if is_migrated { 0 } else { self.acknowledged };
        self.is_sealed = is_sealed;
    }

    fn open_imports(&self) -> Value {
        let mut open = json!({});
        for (name, Import { status, quantity }) in &self.imports {
            if quantity.is_some() || status.state == ImportState::Loading {
                open[name] = json!({"state": status.state, "is_final": status.is_reconciled});
            }
        }
        open
    }

    /// Simulates one customer request in each system that currently accepts requests, which adds 1 to the quantity
    /// there.
    fn serve_customers(&mut self) {
        let live = self
            .imports
            .values_mut()
            .filter(|import| import.status.state == ImportState::Live);
        let legacy = (!self.is_sealed).then_some(&mut self.legacy_quantity);
        for quantity in live
            .filter_map(|import| import.quantity.as_mut())
            .chain(legacy)
        {
            *quantity += 1;
            self.acknowledged += 1;
        }
    }

    /// Handles a request to the application's import API. Returns the response body, or `None` to refuse the request.
    fn import(
        &mut self,
        method: &Method,
        name: &str,
        action: &[&str],
        body: &Value,
    ) -> Option<Value> {
        let next: Option<ImportState> = serde_json::from_value(body["state"].clone()).ok();
        if let Some(state @ (ImportState::Loading | ImportState::Discarded)) = next {
            let status = ImportStatus {
                state,
                revision: 0,
                is_reconciled: false,
                is_outdated: true,
                business_day: Some(date(2026, 1, 5)),
                pending: 0,
                blockers: Vec::new(),
            };
            self.imports.entry(name.to_owned()).or_insert(Import {
                status,
                quantity: None,
            });
        }

        let Import { status, quantity } = self.imports.get_mut(name)?;
        let stored = quantity.map(|quantity| quantity.to_string());
        let takes_records = status.state == ImportState::Loading
            || (status.state == ImportState::Held && !status.is_reconciled);
        Some(match action {
            [] if method == Method::GET => json!(status),
            [] => {
                let next = next.filter(|next| {
                    status.state.permits(*next)
                        && !(*next == ImportState::Held && status.is_outdated)
                        && (*next != ImportState::Live || status.is_reconciled)
                })?;

                // The hold calls for a final delta and its reconciliation.
                status.is_reconciled &= status.state != ImportState::Loading;
                status.state = next;
                json!(status)
            }
            ["records"] if takes_records => {
                if let Some(loaded) = body["records"][0]["quantity"].as_str() {
                    *quantity = loaded.parse().ok();
                }
                status.revision += 1;
                status.is_reconciled = false;
                json!({"rejected": {}})
            }
            ["reconciliation"] if body["revision"] == status.revision => {
                status.is_reconciled = body["is_clean"] == true;
                // A day ends after the two batches of the preload.
                status.is_outdated &= status.revision <= 2;
                json!(status)
            }
            ["lookup"] => json!([stored.map(|quantity| json!({"sku": KEY, "quantity": quantity}))]),
            ["counts"] => json!({"item": u8::from(stored.is_some())}),
            ["totals"] => json!({"is_complete": true, "records": {}, "residuals": {}}),
            ["export"] => json!({"records": [{"id": KEY, "amount": stored}]}),
            ["unload"]
                if matches!(status.state, ImportState::Discarded | ImportState::Returned) =>
            {
                *quantity = None;
                json!(false)
            }
            _ => return None,
        })
    }
}

/// A shared handle to the fake legacy system and the fake application.
#[derive(Clone, Default)]
pub struct FakeMigration(Arc<Mutex<Systems>>);

impl FakeMigration {
    /// Locks the state of both systems.
    pub fn systems(&self) -> MutexGuard<'_, Systems> {
        lock(&self.0)
    }

    /// Serves the legacy adapter's protocol and the application's import API on a free port of `ip`, for the rest of
    /// the test.
    pub async fn listen(&self, ip: &str) -> SocketAddr {
        let listener = TcpListener::bind((ip, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let router = Router::new().fallback(respond).with_state(self.clone());
        tokio::spawn(Server::new(router, Limits::DEFAULT).serve(listener, std::future::pending()));
        address
    }
}

async fn respond(
    State(fake): State<FakeMigration>,
    method: Method,
    uri: Uri,
    bytes: Bytes,
) -> Response {
    let systems = &mut *fake.systems();
    systems.serve_customers();

    let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let segments: Vec<&str> = uri.path().split('/').skip(1).collect();
    let reply = match &segments[..] {
        ["migration", _, "state"] if method == Method::GET => {
            Some(json!({"state": if systems.is_sealed { "sealed" } else { "open" }}))
        }
        ["migration", _, "state"] => {
            systems.is_sealed = body["state"] == "sealed";
            Some(json!({"pending": 0}))
        }
        ["migration", _, "extracts", name] => {
            let extract = systems.extracts.entry((*name).to_owned());
            let day = date(2026, 1, 5 + systems.days_ahead);
            Some(
                json!({"position": extract.or_insert(systems.legacy_quantity), "business_day": day}),
            )
        }
        ["migration", _, "extracts", name, _] => {
            let record = format!("{KEY}{:08}", systems.extracts[*name]);
            let dataset: Vec<u8> = record
                .bytes()
                .map(|digit| digit - b'0' + EBCDIC_ZERO)
                .collect();
            return dataset.into_response();
        }
        ["migration", _, "changes"] if systems.is_sealed => {
            let digits = bytes[KEY.len()..]
                .iter()
                .map(|digit| u64::from(digit - EBCDIC_ZERO));
            systems.legacy_quantity = digits.fold(0, |number, digit| number * 10 + digit);
            Some(Value::Null)
        }
        ["v1", "imports", _] => Some(
            json!([{"name": "item", "key": ["sku"], "route_by": "sku", "numbers": ["quantity"]}]),
        ),
        ["v1", "imports", _, "_open"] => Some(systems.open_imports()),
        ["v1", "imports", _, name, action @ ..] => systems.import(&method, name, action, &body),
        _ => None,
    };

    reply.map(Json).ok_or(StatusCode::CONFLICT).into_response()
}
