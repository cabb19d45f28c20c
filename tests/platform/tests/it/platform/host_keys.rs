//! A control host that has missed a rotation of both CAs returns by itself.

use dujiang_api::host::etcd_member::MemberReport;
use dujiang_api::status::Status;
use dujiang_drill::health::{ClientExt as _, Goal};
use dujiang_local::data_dir::control_urls;
use dujiang_local::processes;
use dujiang_platform::cluster::{Cluster, TIMEOUT};
use dujiang_platform::sharing::Fixture;
use dujiang_types::HostId;

use super::support::{dc, expire_certificates, json_of};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn control_host_returns_after_missing_a_rotation() {
    let cluster = Cluster::shared(Fixture::Replicated).await.unwrap();
    let control = cluster.control().unwrap();
    let off = dc(2);
    let host = HostId::from(&off);
    cluster.set_power(&off, false).unwrap();
    processes::kill_all(cluster.data(), Some(&off)).unwrap();
    expire_certificates(&cluster, &off);

    let until_noticed = |status: &Status| {
        let is_noticed =
            !status.hosts[&host].reporting && !["", off.as_str()].contains(&status.leader.as_str());
        (!is_noticed)
            .then(|| format!("{off} to be missed"))
            .or_else(|| Goal::Serving.unmet(status))
    };
    control.wait_for(TIMEOUT, until_noticed).await.unwrap();
    json_of(
        &cluster,
        &format!("keys rotate platform-ca store-ca --without {off} --timeout 3m"),
    )
    .await;

    cluster.set_power(&off, true).unwrap();
    cluster.wait_healthy().await.unwrap();

    // The host's own control server answers, so the host has the new root keys.
    let own = control.only(
        control_urls(&cluster.data().join(format!("dc/{off}")))
            .unwrap()
            .remove(0),
    );
    let until_voting = |status: &Status| {
        let member = status.hosts[&host].member.as_ref();
        (!member.is_some_and(MemberReport::is_voting))
            .then(|| format!("the member to vote: {member:?}"))
    };
    own.wait_for(TIMEOUT, until_voting).await.unwrap();
    cluster.hand_over().await;
}
