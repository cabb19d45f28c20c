//! Partitions a data center whose processes keep running, and checks that its primary is fenced.

use std::time::{Duration, Instant};

use dujiang_api::host::HostSpec;
use dujiang_bank_tools::load::{Options, RetryPolicy};
use dujiang_bank_tools::workload::{self, Mix};
use dujiang_drill::health::{ClientExt as _, Goal};
use dujiang_hooks::journal::{self, Line, Outcome};
use dujiang_lab::topology::Lab;
use dujiang_lab::tunnels;
use dujiang_local::data_dir::operator_file;
use dujiang_pki::{AllowedPeers, Identity, Role, http_client};
use dujiang_platform::cluster::{Cluster, TIMEOUT};
use dujiang_types::{DcId, UnitId};
use jiff::Timestamp;

use crate::{lab, wait_for_acknowledgements};

/// The operations per second of each of the two loads. Requests that the partition delays are released together, and a
/// debug build on two CPUs needs spare capacity to catch up.
const RATE: u32 = 3;
/// The number of payments that must be acknowledged before the partition, and again afterwards.
const PAYMENTS: u64 = 15;
/// The mix of requests in the load. It includes reads, because a fenced primary must not serve reads either.
const MIX: &str = "within=50,reads=50";
/// A short retry policy, so that clients in the isolated data center give up early.
const SHORT: RetryPolicy = RetryPolicy {
    timeout: Duration::from_secs(2),
    attempts: 1,
};
/// An agent reports about once per second, and also when a replica changes. More reports than this are a flood.
const REPORTS_PER_SECOND_MAX: f64 = 10.0;

/// The number of reports that the leader has accepted from the agent of guiyang-1.
async fn reports_sent(cluster: &Cluster) -> f64 {
    let identity = Identity::from_file(&operator_file(cluster.data())).unwrap();
    let client = http_client(&identity, AllowedPeers::roles(&[Role::Agent])).unwrap();
    let url = format!(
        "https://{}:{}/metrics",
        cluster.host(2),
        HostSpec::PORT_AGENT
    );

    let response = client.build().unwrap().get(url).send().await.unwrap();
    let metrics = response.text().await.unwrap();
    let mut lines = metrics.lines();
    let count = lines.find_map(|line| line.strip_prefix("dujiang_agent_reports_sent_total "));
    count.unwrap().parse().unwrap()
}

/// Checks that an isolated primary stops before a standby is promoted. Clients inside the partition keep calling their
/// gateway. Their last successful response and the old primary's shutdown must both precede the promotion. Also checks that
/// an unreachable control server does not make an agent flood the other servers with reports.
#[test]
#[ignore = "engines: needs network namespaces"]
fn isolated_primary_stops_before_promotion() {
    lab(
        "partition::isolated_primary_stops_before_promotion",
        |lab| async move {
            // The platform keeps the timing profile `patient`, so that only the partition lets a lease expire.
            let cluster = Cluster::prepare_in(lab.networks())
                .unwrap()
                .up_ha()
                .await
                .unwrap();
            let home = DcId::new("chengdu-1").unwrap();
            let unit = UnitId::new("unit-1").unwrap();
            let network = Lab::network_of(home.as_str());
            tunnels::open(&lab, &cluster);
            let mut environment = cluster.environment().unwrap();
            let load = cluster.load(RATE, Mix::PAYMENTS, 1).await.unwrap();

            // A second load runs inside the data center.
            let journal = cluster.data().with_file_name("inside.jsonl");
            environment.gateways.retain(|gateway| gateway.dc == home);
            environment.units.retain(|name, _| *name == unit);
            let options = Options {
                retry: SHORT,
                ..Options::new(environment, journal.clone(), RATE, 2)
            };
            let (stop, stopped) = tokio::sync::oneshot::channel();
            let (start, started) = tokio::sync::oneshot::channel();
            let local = lab.inside(network, move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()
                    .unwrap();
                runtime.block_on(async {
                    let load = workload::start(&options, 20, MIX.parse().unwrap())
                        .await
                        .unwrap();
                    wait_for_acknowledgements(&load, 1).await;
                    start.send(()).unwrap();
                    stopped.await.unwrap();
                    load.stop().await.unwrap();
                });
            });
            started.await.unwrap();
            wait_for_acknowledgements(&load, PAYMENTS).await;

            let cut = Timestamp::now();
            lab.isolate(network);
            let client = cluster.control().unwrap();
            let failover = client.wait_for(TIMEOUT, |status| {
                let view = &status.units[&unit];
                let stays = view.unit.status.home == home || Goal::Serving.unmet_by(view).is_some();
                stays.then(|| "no failover yet".to_owned())
            });
            failover.await.unwrap();

            // The isolated clients continue, and none of their requests may succeed.
            let counting = Instant::now();
            let reports_before = reports_sent(&cluster).await;
            tokio::time::sleep(Duration::from_secs(5)).await;
            let reports = reports_sent(&cluster).await - reports_before;
            let report_rate = reports / counting.elapsed().as_secs_f64();
            println!("an agent sends {report_rate:.1} reports per second");
            assert!(report_rate < REPORTS_PER_SECOND_MAX);

            let healed = Timestamp::now();
            lab.heal();
            cluster.wait_healthy().await.unwrap();
            wait_for_acknowledgements(&load, load.progress().acknowledged + PAYMENTS).await;
            stop.send(()).unwrap();
            local.join().unwrap().unwrap();
            load.stop().await.unwrap();

            let intervals = cluster.primaries().intervals();
            let of_unit: Vec<_> = intervals
                .iter()
                .filter(|interval| interval.unit == unit)
                .collect();
            let old = of_unit.iter().find(|interval| interval.dc == home).unwrap();
            let new = of_unit.iter().find(|interval| interval.dc != home).unwrap();
            let mut last_response = None;
            let mut count = 0;
            journal::scan(&journal, |line| {
                if let Line::Ended(ended) = line
                    && ended.at < healed
                    && matches!(ended.outcome, Outcome::Acknowledged(_))
                {
                    last_response = last_response.max(Some(ended.at));
                    count += 1;
                }
            })
            .unwrap();
            println!("{cut} {home} is cut off");
            println!(
                "{} last response to an isolated client ({count} in total)",
                last_response.unwrap()
            );
            println!("{} its primary of {unit} is last seen running", old.until);
            println!("{} the new primary in {} is first seen", new.from, new.dc);
            assert!(old.until < new.from, "{of_unit:?}");
            // Covers all responses until the partition was healed.
            assert!(last_response.unwrap() < new.from);
            assert_eq!(cluster.primaries().take_conflicts(), [""; 0]);
            // Verify the ledger against the journals of both loads.
            let merged = cluster.journal();
            let mut text = std::fs::read(&merged).unwrap();
            text.extend(std::fs::read(&journal).unwrap());
            std::fs::write(&merged, text).unwrap();
            let report = tunnels::verify(&cluster).await.unwrap();
            assert!(report.is_clean(), "{:#?}", report.violations);
        },
    );
}
