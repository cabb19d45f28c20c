//! Code that the wave workflows share: admission, the connections to both systems, and the handling of a step's result.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dujiang_api::Object;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::Operation;
use dujiang_api::traffic::backend::BackendSpec;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::error::{ApiError, ApiResult, chain, rejected};
use dujiang_control_core::operations::{Context, Lock};
use dujiang_databases::barrier;
use dujiang_iaas::kinds::ExternalSystemSpec;
use dujiang_migration::{Endpoints, Error, Extract, Scope, Target, reconcile};
use dujiang_pki::{anonymous_http_client, read_token_credential};
use dujiang_types::AppId;
use dujiang_workflow::Progress;
use jiff::Timestamp;
use serde_json::json;

use crate::jobs::{JobState, Jobs, Outcome, Reporter};
use crate::keys::MigrationCredentials;
use crate::kind::{WavePhase, WaveProgress, WaveSpec};
use crate::legacy::Legacy;

pub(crate) const APPROVAL_TTL: Duration = Duration::from_secs(24 * 3_600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a request to the application. It is longer than a gateway holds a request.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(45);
/// The read timeout for the legacy system. It is long because a full extract may take this long to start.
const LEGACY_READ_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Converts a migration error into the API error that fails the current step.
#[expect(clippy::needless_pass_by_value, reason = "an argument of `map_err`")]
pub(crate) fn failed(error: Error) -> ApiError {
    rejected(error.to_string())
}

/// Reads the wave `name`. Fails if the wave's UID or generation differs from the request's, or if the wave is not in
/// one of `phases`.
pub(crate) async fn require_wave(
    cluster: &Cluster,
    name: &str,
    (uid, generation): (&str, u64),
    phases: &[WavePhase],
) -> ApiResult<Object<WaveSpec>> {
    let wave = cluster.require::<WaveSpec>(name).await?;
    if wave.metadata.uid != uid || wave.metadata.generation != generation {
        return Err(rejected(format!(
            "the wave {name} has changed since the request; request it again"
        )));
    }

    if !phases.contains(&wave.status.phase) {
        return Err(rejected(format!(
            "the wave {name} is {}",
            json!(wave.status.phase).as_str().unwrap_or_default()
        )));
    }

    Ok(wave)
}

/// Returns the locks that a cutover takes. Only one wave is cut over at a time, because transfers between two held
/// waves would wait for each other. The application must also have no restore.
pub(crate) fn cutover_locks(cache: &ResourceCache, wave: &str) -> Vec<Lock> {
    // The holder may belong to another tenant, so the message does not name the holder.
    let cutover = Lock::exclusive("cutover", "")
        .explained(|_, _| "the cutover of a wave is running; wait for it".to_owned());

    let mut locks = vec![cutover];
    if let Some(wave) = cache.get::<WaveSpec>(wave) {
        locks.push(barrier::no_restore(&wave.spec.application));
    }

    locks
}

/// Changes the wave's phase in the current step's transaction.
pub(crate) fn set_phase(
    ctx: &mut Context,
    mut wave: Object<WaveSpec>,
    phase: WavePhase,
) -> ApiResult<()> {
    wave.status.phase = phase;
    Ok(ctx.txn.save(&wave)?)
}

/// Records that the wave's requests are no longer held, and logs the event `switched` with the length of the hold.
/// `server` names the system that now serves.
pub(crate) fn end_pause(
    operation: &mut Operation,
    progress: &mut WaveProgress,
    server: &str,
    now: Timestamp,
) {
    let pause_ms = progress.hold.release(now);
    operation.status.log(
        "switched",
        format!("{server} serves the wave; its requests were held for {pause_ms} ms"),
        now,
    );
}

/// Creates the HTTP client for a legacy system's migration adapter at `address`. The client uses mutual TLS if the
/// backend has a CA, and otherwise plain HTTP.
fn adapter(cluster: &Cluster, address: IpAddr, backend: &BackendSpec) -> ApiResult<Endpoints> {
    let client = MigrationCredentials::of(cluster)
        .legacy_client(backend.ca.as_deref())
        .map_err(|error| rejected(format!("spec.backend.ca: {}", chain(&error))))?
        .https_only(backend.ca.is_some())
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(LEGACY_READ_TIMEOUT)
        .build()
        .map_err(ApiError::internal)?;

    let scheme = if backend.ca.is_some() {
        "https"
    } else {
        "http"
    };
    let url = format!("{scheme}://{}", SocketAddr::from((address, backend.port)));
    Ok(Endpoints::new(client, vec![url], None))
}

/// Creates the client for one import in the application `name`, without sending a request. Fails if the application
/// declares no import API.
pub(crate) async fn target(cluster: &Cluster, name: &AppId, import: &str) -> ApiResult<Target> {
    let application = cluster.require::<ApplicationSpec>(name.as_str()).await?;
    let access = application
        .spec
        .hooks
        .as_ref()
        .and_then(|hooks| hooks.import.as_ref());
    let access = access.ok_or_else(|| {
        rejected(format!(
            "{name} has no import API; declare spec.hooks.import"
        ))
    })?;

    let token = match &access.token_file {
        Some(file) => read_token_credential(file.as_ref()).map_err(|error| {
            rejected(format!("spec.hooks.import.token_file: {}", chain(&error)))
        })?,
        None => MigrationCredentials::of(cluster).issue_token(
            cluster,
            &application,
            &access.token.request("dujiang-migration"),
        )?,
    };

    let client = anonymous_http_client(&cluster.public_keys().ca_certificate())
        .map_err(ApiError::internal)?
        .https_only(false)
        .connect_timeout(CONNECT_TIMEOUT);
    let cache = cluster.unguarded_snapshot();
    let mut hosts = cluster.hosts_nearest_first();
    hosts.sort_by_key(|host| {
        host.name()
            .parse()
            .is_ok_and(|name| !cluster.is_reporting(&name))
    });

    let gateways = hosts.iter().filter_map(|host| {
        Some(
            host.spec
                .gateway_url(&cache.datacenters.get(&host.spec.dc)?.spec.gateway),
        )
    });
    let gateways = Endpoints::new(
        client
            .timeout(GATEWAY_TIMEOUT)
            .build()
            .map_err(ApiError::internal)?,
        gateways.collect(),
        Some(token),
    );

    let units = cache
        .units
        .values()
        .filter(|unit| unit.spec.application == *name)
        .map(|unit| unit.spec.slots.clone());
    Target::new(gateways, units.collect(), import).map_err(failed)
}

/// The clients of the legacy system and of the application, with which a workflow step works on one import of a wave.
pub(crate) struct Session {
    pub(crate) spec: WaveSpec,
    pub(crate) legacy: Legacy,
    pub(crate) target: Target,
}

impl Session {
    /// Creates the clients for the legacy system and the application, without sending a request. If either side is not
    /// configured, the error says how to fix that.
    pub(crate) async fn open(cluster: &Cluster, spec: &WaveSpec, import: &str) -> ApiResult<Self> {
        let name = &spec.application;
        let target = target(cluster, name, import).await?;

        let source = cluster
            .require::<ExternalSystemSpec>(&spec.source)
            .await?
            .spec;
        let backend = source
            .backend
            .filter(|backend| backend.legacy_of.as_ref() == Some(name));
        let backend = backend.ok_or_else(|| {
            rejected(format!(
                "set spec.backend.legacy_of of {} to {name}",
                spec.source
            ))
        })?;

        let adapter = adapter(cluster, source.address.into(), &backend)?;
        Ok(Self {
            spec: spec.clone(),
            legacy: Legacy {
                adapter,
                selector: spec.selector.clone(),
            },
            target,
        })
    }

    /// Fails unless every unit is on the same business day as the extract. Otherwise the days in between would be
    /// processed by both systems, or by neither.
    pub(crate) async fn require_same_day(&self, extract: &str, since: u64) -> Result<(), Error> {
        let legacy = self.legacy.business_day(extract, since).await?;
        let units = self.target.status().await?;
        let other = units
            .iter()
            .filter_map(|unit| unit.business_day)
            .find(|day| Some(*day) != legacy);

        match other {
            None => Ok(()),
            Some(own) => Err(Error::DifferentDay {
                legacy: legacy.map_or_else(|| "missing".to_owned(), |day| day.to_string()),
                own: own.to_string(),
            }),
        }
    }

    /// Compares an extract of the legacy system with the application's records, and returns the step's outcome with the
    /// differences, called breaks. An unexplained break makes the outcome a failure, which aborts the operation.
    pub(crate) async fn reconcile(
        &self,
        extract: &Extract,
        scope: Scope,
        mut progress: WaveProgress,
        reporter: &mut Reporter,
    ) -> Result<Outcome, Error> {
        let result = reconcile(extract, &self.target, scope, reporter).await?;
        for found in std::mem::take(&mut reporter.breaks) {
            // The load has already reported a record that it rejected, with the reason.
            if !progress.breaks.iter().any(|reported| {
                (&reported.kind, &reported.key, &reported.field)
                    == (&found.kind, &found.key, &found.field)
            }) {
                progress.breaks.push(found);
            }
        }

        let read = result.counts.values().map(|(read, _)| read).sum::<u64>();
        let is_failure = result.unexplained > 0;
        let mut summary = format!(
            "{read} records up to position {}: {} unexplained and {} explained breaks",
            extract.position, result.unexplained, result.explained
        );

        if is_failure
            && let Some(first) = progress
                .breaks
                .iter()
                .find(|reported| reported.explanation.is_none())
        {
            summary = format!(
                "{summary}; the first is {} {} {}: source {}, target {}",
                first.kind, first.key, first.field, first.source, first.target
            );
        }

        let mut verdicts = result.verdicts();
        if extract.is_delta {
            for verdict in &mut verdicts {
                verdict
                    .name
                    .insert_str(0, &format!("delta up to {}: ", extract.position));
            }
        }

        if is_failure || !extract.is_delta {
            progress.reconciliation = result;
        }

        progress.reconciled_through = extract.position;
        Ok(Outcome {
            progress,
            summary,
            verdicts,
            is_failure,
        })
    }
}

/// Starts or polls the background task of the current workflow step, and returns `Waiting` while the task runs. When
/// the task has finished, updates `state` and logs `event` with the task's summary. An outcome that is a failure aborts
/// the operation.
pub(crate) async fn run_job<F>(
    cluster: &Cluster,
    operation: &mut Operation,
    state: &mut WaveProgress,
    event: &str,
    start: impl FnOnce(WaveProgress, Reporter) -> F,
) -> ApiResult<Progress>
where
    F: Future<Output = Result<Outcome, Error>> + Send + 'static,
{
    let step = operation.status.step.as_ref().map_or("", |step| &step.name);
    let key = format!("{}/{step}", operation.metadata.uid);
    let Outcome {
        progress,
        summary,
        verdicts,
        is_failure,
    } = match cluster
        .extension::<Jobs>()
        .poll(key, |reporter| start(state.clone(), reporter))
        .await
    {
        JobState::Running(activity) => {
            state.activity = activity;
            return Ok(Progress::Waiting);
        }
        JobState::Finished(result) => result.map_err(|error| rejected(error.to_string()))?,
    };

    *state = WaveProgress {
        activity: String::new(),
        ..progress
    };

    let status = &mut operation.status;
    status.log(event, &summary, cluster.now());
    if let Some(event) = status.events.last_mut() {
        event.rules = verdicts;
    }

    // Abort through the status instead of returning an error, because an error would discard the recorded breaks.
    if is_failure {
        status.abort.get_or_insert(summary);
        return Ok(Progress::Waiting);
    }

    Ok(Progress::Done)
}
