//! A server of the bank's own gets the figures and answers for them: Debian's Prometheus, and its VictoriaMetrics.

use std::net::SocketAddr;
use std::process::{Child, Command};

use dujiang_identity::testing::TestAuthority;
use dujiang_identity::{client_of_others, plain_http_client};
use serde_json::json;
use tempfile::TempDir;

use crate::world::{World, ask};

/// What such a server collects of itself, and nobody else has.
const THEIRS: &str = r#"{job="theirs"}"#;

/// Killed when the test is done with it.
struct Server(Child);

impl Server {
    fn start(program: &str, args: &[String]) -> Self {
        let started = Command::new(program).args(args).spawn();
        Self(started.unwrap_or_else(|error| panic!("{program}: {error}: scripts/install-deps test")))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Beside the observer, where no other test is.
fn address(world: &World) -> SocketAddr {
    SocketAddr::new(world.address(0).ip(), 9090)
}

/// The server gets what is collected, and is asked as long as it answers.
async fn gets_and_answers(
    world: &World,
    server: Server,
    url: &str,
    client: reqwest::Client,
    authority: Option<&str>,
) {
    let observer = world.start(0);
    world.until(0, "node_load1").await;
    assert!(world.query(0, THEIRS).await.is_empty());
    let write = format!("{url}/api/v1/write");
    world.name_metrics(0, &json!({"remote_write": write, "query": url, "authority": authority}));
    let come = async || {
        let found = ask(&client, url, "query", &[("query", r#"node_load1{dc="a"}"#)]).await;
        (!found.is_empty()).then_some(())
    };
    world.until_some("figures at the bank's server", come).await;
    world.until(0, THEIRS).await;
    drop(server);
    let own = async || {
        let (theirs, ours) = (world.query(0, THEIRS).await, world.query(0, "node_load1").await);
        (theirs.is_empty() && !ours.is_empty()).then_some(())
    };
    world.until_some("an answer without that server", own).await;
    observer.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prometheus_of_the_banks_gets_the_figures_and_answers() {
    let world = World::new().await;
    let (folder, address) = (TempDir::new().unwrap(), address(&world));
    let path = |name: &str| folder.path().join(name).display().to_string();
    // The bank has an authority of its own.
    let bank = TestAuthority::new("bank");
    let bundle = bank.authority().issue(&bank.name("control"), &[address.ip()]).unwrap();
    bundle.write(&folder.path().join("server.pem")).unwrap();
    std::fs::write(path("authority.pem"), bundle.authority()).unwrap();
    let web = json!({"tls_server_config": {"cert_file": path("server.pem"), "key_file": path("server.pem")}});
    let looks =
        json!({"job_name": "theirs", "scrape_interval": "1s", "static_configs": [{"targets": [address]}]});
    std::fs::write(path("web.yml"), web.to_string()).unwrap();
    std::fs::write(path("config.yml"), json!({"scrape_configs": [looks]}).to_string()).unwrap();
    let server = Server::start(
        "prometheus",
        &[
            format!("--config.file={}", path("config.yml")),
            format!("--web.config.file={}", path("web.yml")),
            format!("--storage.tsdb.path={}", path("data")),
            format!("--web.listen-address={address}"),
            "--web.enable-remote-write-receiver".to_owned(),
        ],
    );
    let client = client_of_others(&bank.identity("control"), Some(bundle.authority())).unwrap();
    let (url, authority) = (format!("https://{address}"), path("authority.pem"));
    gets_and_answers(&world, server, &url, client.build().unwrap(), Some(&authority)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full: waits for several scrape intervals"]
async fn a_victoria_metrics_of_the_banks_gets_the_figures_and_answers() {
    let world = World::new().await;
    let (folder, address) = (TempDir::new().unwrap(), address(&world));
    let server = Server::start(
        "victoria-metrics",
        &[
            format!("-storageDataPath={}", folder.path().display()),
            format!("-httpListenAddr={address}"),
            "-selfScrapeInterval=1s".to_owned(),
            "-selfScrapeJob=theirs".to_owned(),
            // What has come is shown at once.
            "-search.latencyOffset=0s".to_owned(),
        ],
    );
    let client = plain_http_client().build().unwrap();
    gets_and_answers(&world, server, &format!("http://{address}"), client, None).await;
}
