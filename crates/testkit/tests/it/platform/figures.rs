//! What alerts ask for is what processes tell: the series that judge the rules (`promtool`) are made up, those here are not.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_testkit::cluster::{Cluster, PATIENCE, WITNESS};
use dujiang_testkit::load::Mix;
use dujiang_testkit::processes::Kind;
use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{RATE, dc, unit};

type Labels = BTreeMap<String, String>;

/// Every series may have these, which the cases leave out where no rule asks for them.
const COMMON: [&str; 5] = ["__name__", "dc", "instance", "job", "process"];
/// Labels that rules compare with a value. Units, data centers and the like have other names here than in the cases.
const WITH_VALUES: [&str; 4] = ["job", "process", "objective", "le"];

/// Names and labels of all series in the cases of the rules.
fn made_up() -> Vec<(String, Labels)> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../observe/rules/alerts.test.yml");
    let text = std::fs::read_to_string(path).unwrap();
    let series = text.split("series: '").skip(1).map(|rest| rest.split_once('\'').unwrap().0);
    let read = |series: &str| {
        let (name, labels) = series.split_once('{').unwrap();
        let label = |label: &str| {
            let (name, value) = label.split_once('=').unwrap();
            (name.to_owned(), value.trim_matches('"').to_owned())
        };
        (name.to_owned(), labels.trim_end_matches('}').split(',').map(label).collect())
    };
    series.map(read).collect()
}

/// The labels of the first series there is for an expression, as soon as there is one.
async fn told(cluster: &Cluster, expression: &str) -> Labels {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let answer = cluster.dujiang(&["query", expression, "-o", "json"]).await;
        let answer: Value = answer.map(|text| serde_json::from_str(&text).unwrap()).unwrap_or_default();
        if let Some(series) = answer["data"]["result"].get(0) {
            return serde_json::from_value(series["metric"].clone()).unwrap();
        }
        assert!(Instant::now() < deadline, "nobody tells {expression}");
        sleep(Duration::from_millis(500)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn alerts_ask_for_what_is_told_and_fire() {
    let cluster = Cluster::prepare_witnessed().unwrap().up_ha().await.unwrap();
    let load = cluster.load(RATE, Mix::default(), 61).await.unwrap();
    let made_up = made_up();
    assert!(made_up.len() > 50, "the cases are not read right: {made_up:?}");
    for (name, labels) in made_up {
        let wanted = labels.iter().map(|(label, value)| {
            let named = WITH_VALUES.contains(&label.as_str());
            if named { format!("{label}={value:?}") } else { format!("{label}!=\"\"") }
        });
        let expression = format!("{name}{{{}}}", wanted.collect::<Vec<_>>().join(","));
        let real = told(&cluster, &expression).await;
        let more =
            real.keys().find(|label| !labels.contains_key(*label) && !COMMON.contains(&label.as_str()));
        assert_eq!(more, None, "a label that the case of {name} has not: {real:?}");
    }
    load.stop().await.unwrap();

    // An agent that stands still renews nothing; when it goes on it says what became of the lease.
    let agent = cluster.processes(&Kind::Agent, Some(&dc(0))).unwrap().remove(0);
    agent.signal(Signal::SIGSTOP).unwrap();
    let deadline = Instant::now() + PATIENCE;
    while cluster.serving().await.unwrap().units[&unit(1)].unit.status.home == dc(0) {
        assert!(Instant::now() < deadline, "the unit stays with an agent that stands still");
    }
    agent.signal(Signal::SIGCONT).unwrap();
    // The witness is switched off, where nobody else would say so.
    std::fs::write(cluster.data().join("run/power-off").join(WITNESS), "").unwrap();
    told(&cluster, &format!("ALERTS{{alertname=\"LeaseLost\",dc=\"{}\",unit=\"unit-1\"}}", dc(0))).await;
    told(&cluster, &format!("ALERTS{{alertname=\"StoreMemberSilent\",site=\"{WITNESS}\"}}")).await;
}
