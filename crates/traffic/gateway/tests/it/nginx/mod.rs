//! Compares a gateway and a sidecar, without and with a DMZ gateway, with nginx. The cases are in `differential.py`.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::application::process::ProcessType;
use dujiang_api::application::route::{RouteLimits, RouteRule};
use dujiang_routing::RoutingTable;
use dujiang_sidecar::{Launch, Options};
use serde_json::json;
use tokio::process::Command;
use tokio::sync::oneshot;

use crate::support::{Fixture, authority, plain_rule, shop, sidecar_table};

const PYTHON: &str = "/usr/bin/python3";
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/nginx");

fn table(instance: SocketAddr, is_in_dmz: bool) -> RoutingTable {
    let rule = |prefix, timeout_s| RouteRule {
        limits: Some(RouteLimits {
            timeout_s,
            idle_timeout_s: None,
            body_bytes: is_in_dmz.then_some(RouteLimits::BODY_BYTES),
        }),
        ..plain_rule(prefix)
    };

    let mut table = sidecar_table(1, &[instance]);
    let route = shop(&mut table);
    route.routes = vec![rule("/slow", Some(1)), rule("/", None)];
    route.hostnames = vec!["shop.example".to_owned()];
    route.is_private = true;
    route.is_in_dmz = is_in_dmz;
    table
}

fn sidecar_options(fixture: &Fixture, listen: SocketAddr, dir: &Path) -> Options {
    let gateway = fixture.gateway().addresses();
    let bindings = dir.join("bindings.json");
    let content = json!({"key": "00".repeat(32), "passwords": {}, "jobs": [], "gateway": gateway.admin, "mesh": gateway.mesh});
    std::fs::write(&bindings, content.to_string()).unwrap();

    Options {
        listen: Some(listen),
        identity: authority().identity("dc/a/application/shop"),
        bindings,
        template: InstanceTemplate {
            command: PYTHON.to_owned(),
            args: vec![format!("{SCRIPTS}/program.py")],
            ..InstanceTemplate::default()
        },
        process_type: ProcessType::Web,
        member_volume: None,
        singleton: None,
        launch: Some(Launch {
            workdir: dir.to_owned(),
            settings: dir.to_owned(),
            sandbox: None,
        }),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "engines: needs nginx"]
async fn differs_from_nginx_only_as_documented() {
    let dir = tempfile::tempdir().unwrap();
    let certificate = dir.path().join("gateway.pem");
    authority()
        .bundle("dc/a/gateway")
        .write(&certificate)
        .unwrap();

    let instance = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = instance.local_addr().unwrap();
    let with_tls =
        |options: &mut dujiang_gateway::Options| options.certificates = vec![certificate.clone()];
    let direct = Fixture::start_with(table(address, false), with_tls).await;
    let behind_dmz = Fixture::start_with(table(address, true), with_tls).await;
    let dmz = behind_dmz.start_dmz_gateway().await;
    drop(instance);

    let (started, program_port) = oneshot::channel();
    let sidecar = dujiang_sidecar::run(
        sidecar_options(&direct, address, dir.path()),
        Box::new(move |port| started.send(port).unwrap()),
        Box::pin(std::future::pending()),
    );
    let comparison = async {
        let ports: [u16; 3] = [
            program_port.await.unwrap(),
            direct.clients().port(),
            dmz.addresses().clients.port(),
        ];
        let mut script = Command::new(PYTHON);
        script
            .arg(format!("{SCRIPTS}/differential.py"))
            .arg(&certificate)
            .args(ports.map(|port| port.to_string()));

        script.status().await.unwrap()
    };

    tokio::select! {
        result = sidecar => panic!("the sidecar has ended: {result:?}"),
        status = comparison => assert!(status.success()),
    }
}
