//! The `assess-security` workflow, behind `dujiang doctor --profile`. It collects the facts from which
//! [`controls`](super::controls) judges each control. The findings become the rules of the operation's signed evidence.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use dujiang_access::Action;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::Operation;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::settings::security::AssessSecurity;
use dujiang_api::status::diagnosis::{ENCRYPTION, Finding, HostDiagnosis, Outcome};
use dujiang_control_core::accounts::persons;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::cluster::LocalServer;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, wait};
use dujiang_control_core::{Cluster, UnfencedStore, codec, proxy};
use dujiang_types::rule::Verdict;
use dujiang_workflow::{Progress, Step};
use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::controls::{self, Facts};
use super::{idle_accounts, siem};
use crate::authn::factors;

/// How many hosts are examined at the same time.
const CONCURRENT_HOSTS: usize = 16;
/// How long the assessment waits for the SIEM to receive an entry.
const FORWARDING_TIMEOUT: Duration = Duration::from_secs(20);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// What the findings do not cover. The evidence repeats this, so that nobody takes the evidence for a certificate.
const LIMITS: &str = "This assessment covers only the controls that Dujiang enforces, and is not a certification. \
    It does not examine premises, networks, operating systems, security labels, the disks of machines, or root on the control hosts.";

pub(crate) struct AssessSecurityWorkflow;

impl Workflow for AssessSecurityWorkflow {
    type Params = AssessSecurity;
    type Step = ();
    type State = Vec<Finding>;

    const STEPS: &'static [Step<()>] = &[Step::new((), "examine").timeout_s(300)];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::SecurityAssess);

    fn locks(_: &ResourceCache, _: &AssessSecurity) -> Vec<Lock> {
        vec![Lock::exclusive("assessment", "security")]
    }

    async fn admit(_: &mut Context, _: &Caller, _: &AssessSecurity) -> ApiResult<Admission> {
        Ok(Admission::harmless("assess the security controls"))
    }

    async fn run(
        ctx: &mut Context,
        params: &AssessSecurity,
        (): (),
        operation: &mut Operation,
        findings: &mut Vec<Finding>,
    ) -> ApiResult<Progress> {
        let now = ctx.cluster.now();
        let requested_at = persons::requested_at(operation);
        if now < requested_at + FORWARDING_TIMEOUT
            && awaits_siem(&ctx.cluster, requested_at).await?
        {
            ctx.retry_after = Some(siem::INTERVAL / 4);
            return Ok(wait(operation, "waiting for the SIEM", now));
        }

        let facts = Box::pin(collect(&ctx.cluster, requested_at)).await?;
        *findings = controls::judge(params.profile, &facts);

        operation.status.log("warning", LIMITS, ctx.cluster.now());
        if let Some(event) = operation.status.events.last_mut() {
            event.rules = findings.iter().map(verdict).collect();
        }
        Ok(Progress::Done)
    }
}

/// The request for an assessment is an audit entry, and thus tests the forwarding. Returns whether a SIEM is configured
/// and has received nothing since that request.
async fn awaits_siem(cluster: &Cluster, requested_at: Timestamp) -> ApiResult<bool> {
    let store = &*cluster.extension::<UnfencedStore>().0;
    let cursor = codec::read::<siem::Cursor>(store, siem::CURSOR_KEY).await?;
    let is_configured = cluster
        .unguarded_snapshot()
        .settings()
        .security
        .siem
        .is_some();

    Ok(is_configured
        && !cursor.is_some_and(|cursor| cursor.value.has_delivered_since(requested_at)))
}

fn verdict(finding: &Finding) -> Verdict {
    Verdict {
        name: finding.check.clone(),
        holds: match finding.outcome {
            Outcome::Passed => Some(true),
            Outcome::NotExamined => None,
            Outcome::Warning | Outcome::Failed => Some(false),
        },
        unknown: false,
        detail: finding.detail.clone(),
    }
}

/// Reads the store outside the step's transaction, because a sign-in during the assessment must not restart it.
async fn collect(cluster: &Cluster, requested_at: Timestamp) -> ApiResult<Facts> {
    let cache = cluster.unguarded_snapshot();
    let store = &*cluster.extension::<UnfencedStore>().0;
    let now = cluster.now();

    let enrolled = store.list(factors::PREFIX).await?.entries.into_iter();
    let cursor = codec::read::<siem::Cursor>(store, siem::CURSOR_KEY).await?;
    let usage = "max by (host) (dujiang_logs_storage_usage_ratio{job=\"telemetry\"})";

    let mut servers: Vec<String> = cache
        .control_hosts()
        .map(|host| host.control_address().to_string())
        .collect();
    if !store.is_shared() {
        servers = vec![cluster.extension::<LocalServer>().address.to_string()];
    }

    Ok(Facts {
        now,
        requested_at,
        settings: cache.list::<SettingsSpec>().next().cloned(),
        servers,
        accounts: idle_accounts::accounts(store, now).await?,
        enrolled: enrolled
            .map(|entry| entry.key[factors::PREFIX.len()..].to_owned())
            .collect(),
        cursor: cursor.map(|cursor| cursor.value),
        newest_seq: siem::newest_seq(store).await?,
        logs_days: cache
            .datacenters
            .iter()
            .map(|(name, dc)| (name.to_string(), dc.spec.telemetry.retention.logs_days))
            .collect(),
        log_store_usage: proxy::query(cluster, usage).await,
        refuses_plain_http: probe_gateways(&cache).await,
        encryption: examine_disks(cluster, &cache).await,
    })
}

/// Sends plain HTTP to each port for clients. The result for a port is `None` if the port did not answer.
async fn probe_gateways(cache: &ResourceCache) -> BTreeMap<SocketAddr, Option<bool>> {
    let mut ports = Vec::new();
    for host in cache.hosts.values() {
        if let Some(dc) = cache.datacenters.get(&host.spec.dc) {
            let gateway = &dc.spec.gateway;
            let dmz = host.spec.dmz_gateway(gateway);
            ports.push(host.spec.socket(gateway.port));
            ports.extend(dmz.map(|dmz| host.spec.socket(dmz.port)));
        }
    }

    let probe = |address: SocketAddr| async move {
        let answer = tokio::time::timeout(PROBE_TIMEOUT, refuses_plain_http(address)).await;
        (address, answer.ok().and_then(Result::ok))
    };
    let probes = stream::iter(ports).map(probe);
    probes.buffer_unordered(CONCURRENT_HOSTS).collect().await
}

/// Without TLS, a gateway answers this request with 200 or 503. With TLS, it answers 400.
async fn refuses_plain_http(address: SocketAddr) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").await?;

    let mut status_line = [0; 12];
    stream.read_exact(&mut status_line).await?;
    Ok(status_line.ends_with(b" 400"))
}

/// Asks each host's agent whether its data is encrypted.
async fn examine_disks(cluster: &Cluster, cache: &ResourceCache) -> Vec<Finding> {
    let hosts: Vec<(String, HostSpec)> = cache
        .hosts
        .iter()
        .map(|(name, host)| (name.to_string(), host.spec.clone()))
        .collect();

    let examine = |(name, host): (String, HostSpec)| async move {
        let finding = encryption_of(cluster, &host).await.unwrap_or_else(|| {
            ENCRYPTION.not_examined("the agent did not respond", "start its agent")
        });
        finding.on(&name)
    };
    let findings = stream::iter(hosts).map(examine);
    findings.buffered(CONCURRENT_HOSTS).collect().await
}

async fn encryption_of(cluster: &Cluster, host: &HostSpec) -> Option<Finding> {
    let response = proxy::from_agent(cluster, host, "/v1/diagnosis").await;
    let diagnosis: HostDiagnosis = response.ok()?.json().await.ok()?;

    let mut findings = diagnosis.findings.into_iter();
    findings.find(|finding| finding.check == ENCRYPTION.0)
}
