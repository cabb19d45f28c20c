//! Selects the checks that apply to a machine, and runs them concurrently under one deadline.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dujiang_api::status::diagnosis::{Check, ENCRYPTION, Finding, HostDiagnosis};
use dujiang_pki::{Bundle, recovery_key_file};
use futures_util::future::{BoxFuture, join_all};
use jiff::Timestamp;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{disk, ports, protection, system};
use crate::assignment::ResourceCache;
use crate::shared::Shared;

const CERTIFICATES: Check = Check("certificates");
/// The time that the checks of a host may take. The limit is below the five seconds for which a control server waits
/// for the agent.
const DEADLINE: Duration = Duration::from_secs(4);
/// How long a certificate may be due for renewal before the check calls it overdue. A renewal normally takes less than
/// a second.
const RENEWAL_GRACE: Duration = Duration::from_secs(10);
const TOO_SLOW: &str = "the check did not finish in time";
const TOO_SLOW_REMEDY: &str = "look for an overloaded CPU or a stalled disk, and try again";

/// Examines this machine without a control plane. `data` is its data directory, which need not exist.
///
/// Before the installation, `gateway_port` and the platform's own ports must be free. Pass `None` afterwards.
pub async fn examine_machine(data: &Path, gateway_port: Option<u16>) -> Vec<Finding> {
    let mut checks = disk_checks(data);
    checks.push(bounded(system::CLOCK, Box::pin(system::check_clock())));
    checks.push(blocking(
        system::ISOLATION,
        Box::new(|| system::check_isolation(false)),
    ));

    let ((_, mut findings), others) = tokio::join!(examine_postgres(data), join_all(checks));
    findings.extend(others);
    findings.push(system::check_kernel());
    findings.push(system::check_programs(
        &[system::STORE_PROGRAMS, system::WORKLOAD_PROGRAMS].concat(),
    ));
    findings.extend(gateway_port.map(ports::check_free));

    findings
}

/// Runs the `dujiang doctor` checks on the agent's own host: disk, certificates, reachable ports, clock, isolation and
/// programs. Checks that do not apply to the host's role are left out.
pub(crate) async fn examine_host(shared: &Shared, resources: &ResourceCache) -> HostDiagnosis {
    let started_at = Timestamp::now();
    let data = &shared.options.data;

    let Some(host) = resources.hosts.get(&shared.options.host) else {
        return HostDiagnosis {
            started_at,
            finished_at: started_at,
            postgresql: None,
            findings: vec![
                Check("host").not_examined("the agent has no assignment", "read the agent's log"),
            ],
        };
    };

    let required = shared.certificates.required(resources);
    let bundles: Vec<PathBuf> = required
        .iter()
        .map(|name| shared.options.identity_file(name))
        .collect();

    let mut checks = disk_checks(data);
    checks.push(blocking(
        CERTIFICATES,
        Box::new(move || check_certificates(&bundles, SystemTime::now())),
    ));
    checks.push(Box::pin(ports::check_reachable(ports::peers(resources))));

    if let Some(dc) = resources.data_centers.get(&host.spec.dc) {
        let gateway = &dc.spec.gateway;
        let dmz = host.spec.dmz_gateway(gateway);
        let of_dmz = dmz.and_then(|dmz| dmz.sm_certificate.clone());
        let files: Vec<String> = gateway
            .sm_certificate
            .iter()
            .cloned()
            .chain(of_dmz)
            .collect();
        if !files.is_empty() {
            let examine = move || protection::check_sm_tls(&files);
            checks.push(blocking(protection::SM_TLS, Box::new(examine)));
        }

        if let Some(address) = host.spec.ipv6_address {
            checks.push(Box::pin(ports::check_ipv6((address, gateway.port).into())));
        }
    }

    // All hosts on loopback addresses share one clock.
    if !host.spec.address.is_loopback() {
        checks.push(bounded(system::CLOCK, Box::pin(system::check_clock())));
    }

    let mut programs = Vec::new();
    if host.spec.is_store_member() {
        programs.extend_from_slice(system::STORE_PROGRAMS);
    }

    let ((postgresql, mut findings), others) = if host.spec.witness {
        ((None, Vec::new()), join_all(checks).await)
    } else {
        let is_production = resources.platform.is_production;
        programs.extend_from_slice(system::WORKLOAD_PROGRAMS);
        checks.push(blocking(
            system::ISOLATION,
            Box::new(move || system::check_isolation(is_production)),
        ));

        tokio::join!(examine_postgres(data), join_all(checks))
    };
    findings.extend(others);
    findings.push(system::check_kernel());
    findings.push(system::check_programs(&programs));

    let recovery_key = recovery_key_file(data);
    if recovery_key.exists() {
        findings.push(Check("recovery-key").warning(
            format!(
                "{} opens all store backups, and would be lost with this host",
                recovery_key.display()
            ),
            "move it to offline storage in two places",
        ));
    }

    HostDiagnosis {
        started_at,
        finished_at: Timestamp::now(),
        postgresql,
        findings,
    }
}

fn disk_checks(data: &Path) -> Vec<BoxFuture<'static, Finding>> {
    let start = |check, examine: fn(&Path) -> Finding| {
        let data = data.to_owned();
        blocking(
            check,
            Box::new(move || examine(disk::nearest_existing(&data))),
        )
    };

    vec![
        start(disk::SPACE, disk::check_space),
        start(disk::LATENCY, disk::check_latency),
        start(ENCRYPTION, protection::check_encryption),
    ]
}

async fn examine_postgres(data: &Path) -> (Option<String>, Vec<Finding>) {
    let result = timeout(DEADLINE, Box::pin(system::check_postgres(data))).await;
    result.unwrap_or_else(|_| {
        (
            None,
            vec![system::POSTGRESQL.not_examined(TOO_SLOW, TOO_SLOW_REMEDY)],
        )
    })
}

fn bounded(check: Check, examine: BoxFuture<'static, Finding>) -> BoxFuture<'static, Finding> {
    Box::pin(async move {
        let result = timeout(DEADLINE, examine).await;
        result.unwrap_or_else(|_| check.not_examined(TOO_SLOW, TOO_SLOW_REMEDY))
    })
}

fn blocking(
    check: Check,
    examine: Box<dyn FnOnce() -> Finding + Send>,
) -> BoxFuture<'static, Finding> {
    let task = async move {
        let result = spawn_blocking(examine).await;
        result.unwrap_or_else(|error| check.not_examined(error, "try again"))
    };

    bounded(check, Box::pin(task))
}

/// Checks the host's certificate bundles, which are the files that hold a process's certificate and key. Each bundle
/// must be readable, unexpired, and not overdue for renewal.
fn check_certificates(bundles: &[PathBuf], now: SystemTime) -> Finding {
    let problem = |file: &PathBuf| {
        let times =
            Bundle::read(file).and_then(|bundle| Ok((bundle.renew_at()?, bundle.not_after()?)));
        let state = match times {
            Err(_) => "is missing or unreadable",
            Ok((_, not_after)) if not_after <= now => "has expired",
            Ok((renew_at, _)) if renew_at + RENEWAL_GRACE <= now => "is overdue for renewal",
            Ok(_) => return None,
        };

        Some(format!("{} {state}", file.display()))
    };

    let problems: Vec<String> = bundles.iter().filter_map(problem).collect();
    if problems.is_empty() {
        CERTIFICATES.passed(format!("all {} are current", bundles.len()))
    } else {
        CERTIFICATES.failed(
            problems.join("; "),
            "follow the runbook CertificateExpiring",
        )
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::status::diagnosis::Outcome;
    use dujiang_pki::testing::TestCa;

    use super::*;

    #[test]
    fn reports_missing_overdue_and_expired_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let files = [dir.path().join("control.pem")];
        let bundle = TestCa::default().bundle("control");
        let detail = |now| check_certificates(&files, now).detail;
        assert!(detail(SystemTime::now()).ends_with("missing or unreadable"));

        bundle.write(&files[0]).unwrap();
        assert_eq!(detail(SystemTime::now()), "all 1 are current");
        assert!(
            detail(bundle.renew_at().unwrap() + RENEWAL_GRACE).ends_with("overdue for renewal")
        );
        assert!(detail(bundle.not_after().unwrap()).ends_with("has expired"));
    }

    #[tokio::test]
    async fn a_check_that_crashes_does_not_pass() {
        let finding = blocking(CERTIFICATES, Box::new(|| panic!("injected"))).await;
        assert_eq!(finding.outcome, Outcome::NotExamined);
    }
}
