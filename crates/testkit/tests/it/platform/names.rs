//! Customers find the bank by name while sites are drained and lost.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr as _;
use std::time::Duration;

use dujiang_testkit::cluster::{Cluster, DATA_CENTERS, PATIENCE};
use dujiang_testkit::journal::{self, Line};
use dujiang_testkit::load::{Load, Mix};
use dujiang_types::DcId;
use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout};

use super::{RATE, assert_clean, cluster, dc};

/// Port of the names in a test platform.
const PORT: u16 = 5_300;
/// So many answers in a row are enough to meet every site that is given at all.
const ANSWERS: usize = 40;
/// Resolvers of the load's customers. Each keeps one answer; so many almost always know every site that is given.
const RESOLVERS: usize = 12;
/// Their network, in the place of a fourth site and more: each network is answered so many questions a second.
const OUTSIDE: u8 = 9;
/// Payments while two sites are drained: enough for some to come to them if any do.
const PAYMENTS: u64 = 40;

/// Where a site says to somebody that the bank is, and for how long that may be believed.
async fn ask(cluster: &Cluster, from: u8, site: u8) -> Option<(IpAddr, Duration)> {
    let mut question = Message::new(1, MessageType::Query, OpCode::Query);
    question.add_query(Query::query(Name::from_str("www.bank.example.").unwrap(), RecordType::A));
    let [from, site]: [IpAddr; 2] = [from, site].map(|number| cluster.host(number).parse().unwrap());
    let socket = UdpSocket::bind((from, 0)).await.unwrap();
    socket.connect(SocketAddr::new(site, PORT)).await.unwrap();
    socket.send(&question.to_vec().unwrap()).await.ok()?;
    let mut buffer = [0; 1_500];
    let length = timeout(Duration::from_secs(1), socket.recv(&mut buffer)).await.ok()?.ok()?;
    let answer = Message::from_vec(&buffer[..length]).unwrap();
    let record = answer.answers.first()?;
    let RData::A(address) = &record.data else { return None };
    Some((IpAddr::V4(address.0), Duration::from_secs(record.ttl.into())))
}

/// Has the load's customers go where the name leads, and ask again whenever an answer has lived its time.
async fn follow(cluster: &Cluster, load: &Load) {
    let gateways = cluster.platform().unwrap().gateways;
    loop {
        let asked = Instant::now();
        let (mut led, mut lives) = (Vec::new(), Duration::MAX);
        for site in (0..3).cycle() {
            // Whoever gets no answer asks the next site.
            let Some((address, ttl)) = ask(cluster, OUTSIDE, site).await else { continue };
            let there = gateways.iter().find(|gateway| gateway.url.contains(&format!("//{address}:")));
            led.push(there.unwrap().clone());
            lives = lives.min(ttl);
            if led.len() == RESOLVERS {
                break;
            }
        }
        load.lead_to(led);
        tokio::time::sleep_until(asked + lives).await;
    }
}

/// Waits until a site gives exactly these sites.
async fn gives(cluster: &Cluster, site: u8, expected: &[u8]) {
    let expected: BTreeSet<IpAddr> = expected.iter().map(|n| cluster.host(*n).parse().unwrap()).collect();
    let deadline = Instant::now() + PATIENCE;
    loop {
        let mut given = BTreeSet::new();
        for _ in 0..ANSWERS {
            given.extend(ask(cluster, site, site).await.map(|(address, _)| address));
        }
        if given == expected {
            return;
        }
        assert!(Instant::now() < deadline, "site {site} gives {given:?}, not {expected:?}");
    }
}

/// Drains all sites but the last, and leads customers back. Between the two moments it returns, of the load's clock, no
/// name has led to the first site for a while.
async fn drain(cluster: &Cluster, load: &Load) -> (u64, u64) {
    cluster.dujiang(&["site", "drain", dc(0).as_str()]).await.unwrap();
    for site in 0..3 {
        gives(cluster, site, &[1, 2]).await;
    }
    // Returns after one more time to live.
    cluster.dujiang(&["site", "drain", dc(1).as_str()]).await.unwrap();
    let (from_us, paid) = (load.now_us(), load.progress().acknowledged());
    let refused = cluster.dujiang(&["site", "drain", dc(2).as_str()]).await.unwrap_err().to_string();
    assert!(refused.contains("the last site"), "{refused}");
    let deadline = Instant::now() + PATIENCE;
    while load.progress().acknowledged() < paid + PAYMENTS {
        assert!(Instant::now() < deadline, "no payments");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let until_us = load.now_us();
    for site in 0..2 {
        cluster.dujiang(&["site", "undrain", dc(site).as_str()]).await.unwrap();
    }
    gives(cluster, 2, &[0, 1, 2]).await;
    (from_us, until_us)
}

/// The sites that customers came to between two moments.
fn entered(cluster: &Cluster, between: (u64, u64)) -> BTreeSet<DcId> {
    let mut sites = BTreeSet::new();
    let scanned = journal::scan(&cluster.journal(), |line| {
        if let Line::Ended(ended) = line
            && (between.0..between.1).contains(&ended.sent_us)
        {
            sites.extend(ended.gateway);
        }
    });
    scanned.unwrap();
    sites
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn a_drained_site_fails_nobody_and_a_lost_one_is_left_out() {
    let cluster = cluster().await;
    for site in 0..3 {
        gives(&cluster, site, &[0, 1, 2]).await;
    }
    let load = cluster.load(RATE, Mix::PAYMENTS, 41).await.unwrap();
    let drained = tokio::select! {
        drained = drain(&cluster, &load) => drained,
        () = follow(&cluster, &load) => unreachable!("names are followed for ever"),
    };
    let summary = load.stop().await.unwrap();
    // Who follows a name knows of no other gateway: one that takes no connection fails them, too.
    let failed = (summary.total.failed_requests, summary.total.passed_over);
    assert_eq!(failed, (0, 0), "{:#?}", summary.total);
    let entered = entered(&cluster, drained);
    assert!(entered.contains(&dc(2)) && !entered.contains(&dc(0)), "customers came to {entered:?}");

    // A whole data center at once; the others are asked by their own addresses.
    let mark = cluster.data().join("run/power-off").join(DATA_CENTERS[0]);
    std::fs::write(&mark, "").unwrap();
    for site in 1..3 {
        gives(&cluster, site, &[1, 2]).await;
    }
    std::fs::remove_file(&mark).unwrap();
    for site in 0..3 {
        gives(&cluster, site, &[0, 1, 2]).await;
    }
    cluster.whole().await.unwrap();
    assert_clean(&cluster.verify().await.unwrap(), 50);
}
