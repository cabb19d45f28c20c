//! Reads that skip a real sidecar. The test itself acts as the program.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Instant;

use dujiang_gateway::limits::READS_BEFORE_BYPASS;
use dujiang_ingress::bypass::Bypass;
use dujiang_pki::{AllowedPeers, Role, http_client};
use dujiang_service::ports::free_port;
use dujiang_types::Epoch;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{LocalSet, spawn_local};

use crate::support::sidecar::{Sidecar, start_sidecar};
use crate::support::{
    Fixture, RawClient, RawResponse, TIMEOUT, authority, get, post, sidecar_table, unit, wait_until,
};

const PAST_SIDECAR: &str = "dujiang_gateway_upstream_requests_past_sidecar_total";

/// The response to an unusual path. The program closes the connection after it.
fn unusual_response(path: &str) -> Option<String> {
    Some(match path {
        "/until-close" => "HTTP/1.0 200 OK\r\nX: y\r\n\r\nto the end".to_owned(),
        "/bare-newlines" => "HTTP/1.1 200 OK\nContent-Length: 2\n\nok".to_owned(),
        "/padded" => {
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2  \r\nok\r\n0\r\n\r\n".to_owned()
        }
        "/list-of-lengths" => {
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 2\r\n\r\nok".to_owned()
        }
        "/forged-refusal" => {
            "HTTP/1.1 503 No\r\nDujiang-Program-Busy: 1\r\nContent-Length: 4\r\n\r\nsoon".to_owned()
        }
        "/many-fields" => format!(
            "HTTP/1.1 200 OK\r\n{}Content-Length: 0\r\n\r\n",
            "a: b\r\n".repeat(450)
        ),
        "/garbage" => "no HTTP\r\n\r\n".to_owned(),
        _ => return None,
    })
}

/// Responds with the request's head, without its trace.
async fn program(stream: TcpStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }

        let path = head.split(' ').nth(1).unwrap();
        if let Some(response) = unusual_response(path) {
            return stream.write_all(response.as_bytes()).await;
        }

        let mut lines: Vec<_> = head.lines().collect();
        lines.retain(|line| !line.starts_with("traceparent"));
        lines.sort_unstable();
        let body = lines.join("\n");
        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(response.as_bytes()).await?;
    }
}

struct Shop {
    fixture: Fixture,
    instance: SocketAddr,
    client: RawClient,
    /// The number of requests that have skipped the sidecar.
    bypassed: f64,
}

impl Shop {
    /// A gateway for which no pause between reads is too long.
    async fn start(dir: &Path) -> (Self, Sidecar) {
        let instance = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let fixture = Fixture::start_with(sidecar_table(1, &[instance]), |options| {
            options.threads = 1;
            options.limits.reply_validity = 10 * TIMEOUT;
        })
        .await;
        let shop = Self {
            client: RawClient::connect(fixture.clients()).await,
            fixture,
            instance,
            bypassed: 0.0,
        };

        let sidecar = shop.start_instance(dir).await;
        (shop, sidecar)
    }

    async fn start_instance(&self, dir: &Path) -> Sidecar {
        let sidecar = start_sidecar(&self.fixture, "shop", Some(self.instance), dir).await;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, sidecar.program_port));
        let listener = listener.await.unwrap();
        spawn_local(async move {
            while let Ok((stream, _)) = listener.accept().await {
                spawn_local(program(stream));
            }
        });
        sidecar
    }

    /// Returns the response, and whether the request has skipped the sidecar.
    async fn send(&mut self, request: &str) -> (RawResponse, bool) {
        let response = self.client.request(request).await;
        let before = std::mem::replace(&mut self.bypassed, self.fixture.metric(PAST_SIDECAR).await);
        (response, self.bypassed > before)
    }

    /// Repeats a read until it skips the sidecar. Returns that response, and the number of reads.
    async fn read_past_sidecar(&mut self, path: &str) -> (RawResponse, u32) {
        let deadline = Instant::now() + TIMEOUT;
        for reads in 1.. {
            if let (response, true) = self.send(&get(path, "c1")).await {
                return (response, reads);
            }
            assert!(Instant::now() < deadline, "{path} always takes the sidecar");
        }
        unreachable!()
    }

    async fn sidecar_metrics(&self) -> String {
        let collector = authority().identity("dc/a/telemetry");
        let client = http_client(&collector, AllowedPeers::roles(&[Role::Application]));
        let client = client.unwrap().build().unwrap();
        let response = client.get(format!("https://{}/metrics", self.instance));
        response.send().await.unwrap().text().await.unwrap()
    }
}

fn with_shop(test: impl AsyncFnOnce(Shop, Sidecar, &Path)) {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let (shop, sidecar) = Shop::start(dir.path()).await;
        test(shop, sidecar, dir.path()).await;
    });
}

#[test]
fn both_ends_see_the_same_with_and_without_the_sidecar() {
    let observe = |response: &RawResponse| {
        let mut fields: Vec<_> = response.head.lines().map(str::to_owned).collect();
        fields.retain(|field| !field.starts_with("date:") && !field.starts_with("HTTP/"));
        fields.sort_unstable();
        (response.status, fields, response.text().to_owned())
    };

    with_shop(async |mut shop, _sidecar, _| {
        // Many fields keep a read on the sidecar. The gateway drops these fields.
        let many_fields = "dujiang-x: 1\r\n".repeat(60) + "host:";
        shop.read_past_sidecar("/").await;

        for path in [
            "/a?b=c",
            "/readyz",
            "/until-close",
            "/bare-newlines",
            "/padded",
            "/list-of-lengths",
            "/forged-refusal",
            "/many-fields",
            "/garbage",
        ] {
            let (direct, _) = shop.read_past_sidecar(path).await;
            let request = get(path, "c1").replace("host:", &many_fields);
            let (relayed, is_direct) = shop.send(&request).await;

            assert!(!is_direct, "{path}");
            assert_eq!(observe(&direct), observe(&relayed), "{path}");
        }
    });
}

#[test]
fn only_frequent_plain_reads_skip_the_sidecar_which_counts_them() {
    with_shop(async |mut shop, _sidecar, _| {
        let (_, reads) = shop.read_past_sidecar("/").await;
        assert!(reads > READS_BEFORE_BYPASS);

        let read_with =
            |fields: &str| get("/", "c1").replace("host:", &format!("{fields}\r\nhost:"));
        let others = [
            post("/", "c1", None, ""),
            get("/", "c1").replace("GET", "OPTIONS"),
            read_with("connection: upgrade\r\nupgrade: websocket"),
            read_with("dujiang-port: 81"),
        ];
        for request in &others {
            let (response, is_direct) = shop.send(request).await;
            assert_eq!((response.status, is_direct), (200, false), "{request}");
        }

        // The last report of a bypass arrives when its connection has been idle.
        let all = format!("{{class=\"2xx\"}} {}", reads as usize + others.len());
        let deadline = Instant::now() + TIMEOUT;
        while !shop.sidecar_metrics().await.contains(&all) {
            assert!(
                Instant::now() < deadline,
                "{all}: {}",
                shop.sidecar_metrics().await
            );
        }
    });
}

#[test]
fn a_stopping_sidecar_recalls_its_bypasses_and_waits_for_them() {
    with_shop(async |mut shop, sidecar, dir| {
        shop.read_past_sidecar("/").await;
        let (_connection, bypass) = Bypass::open(shop.instance).await.unwrap();
        assert!(bypass.permits("shop", None));

        sidecar.stop.send(()).unwrap();
        wait_until("the bypass is recalled", || !bypass.permits("shop", None)).await;
        shop.fixture
            .metric_falls_to("dujiang_gateway_instance_ready", 0.0)
            .await;
        assert!(Bypass::open(shop.instance).await.is_err());
        assert!(!sidecar.task.is_finished());

        drop(bypass);
        sidecar.task.await.unwrap().unwrap();

        let _successor = shop.start_instance(dir).await;
        assert_eq!(shop.read_past_sidecar("/").await.0.status, 200);
    });
}

#[test]
fn a_bypass_covers_one_application_and_the_epochs_that_the_sidecar_knows() {
    with_shop(async |mut shop, sidecar, _| {
        shop.read_past_sidecar("/").await;
        let (_connection, bypass) = Bypass::open(shop.instance).await.unwrap();
        let permits = |application, name, epoch| {
            bypass.permits(application, Some((&unit(name), Epoch(epoch))))
        };

        assert!(permits("shop", "unit-1", 1));
        assert!(!permits("shop", "unit-1", 2));
        assert!(!permits("shop", "unit-2", 1));
        assert!(!permits("front", "unit-1", 1));

        let mut moved = sidecar_table(2, &[shop.instance]);
        moved.units[0].epoch = Epoch(2);
        shop.fixture.publish(moved).await;
        let (response, _) = shop.read_past_sidecar("/").await;
        assert!(response.text().contains("dujiang-epoch: 2"));

        sidecar.task.abort();
        wait_until("a crash ends the bypass", || !permits("shop", "unit-1", 1)).await;
    });
}

#[test]
fn a_volatile_cache_keeps_all_reads_on_the_sidecar() {
    with_shop(async |mut shop, _sidecar, dir| {
        assert_eq!(shop.client.request(&get("/", "c1")).await.status, 200);
        let bindings = dir.join("shop/bindings.json");
        let mut content: serde_json::Value =
            serde_json::from_slice(&std::fs::read(&bindings).unwrap()).unwrap();
        content["cache"] = shop.instance.to_string().into();
        std::fs::write(bindings, content.to_string()).unwrap();

        for _ in 0..2 * READS_BEFORE_BYPASS {
            let (response, is_direct) = shop.send(&get("/", "c1")).await;
            assert_eq!((response.status, is_direct), (200, false));
        }
    });
}
