//! Compares the verdicts of the flow check with real packets, on OVN networks that span two members.

use std::collections::BTreeMap;
use std::fs::{File, read_to_string};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use dujiang_harness::tenants::id;
use futures_util::future::join_all;
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::time::timeout;

use crate::cloud::incus::{Cloud, run, with_cluster};

const WEB: &str = "emei/web/dev/web";
/// The only machine without a floating address.
const SIBLING: &str = "emei/web/dev/sibling";
const LEFT: &str = "emei/web/prod/left";
const RIGHT: &str = "emei/web/prod/right";
const STRANGER: &str = "emeishan/web/dev/web";
/// Three environments with the same subnet, in two tenants and two zones.
const MACHINES: [&str; 5] = [WEB, SIBLING, LEFT, RIGHT, STRANGER];
const BALANCER: &str = "emei/web/prod/balancer";
/// An external system, which is the test itself.
const LEGACY: &str = "emeishan/web/dev/legacy";
const LEGACY_ADDRESS: &str = "10.201.0.1";

type Service = (&'static str, u16);

const SERVICES: [Service; 3] = [("tcp", 7001), ("tcp", 7002), ("udp", 7001)];
/// A port that no flow rule names, so connections to it must be denied.
const CLOSED_PORT: u16 = 7009;
const ROUNDS: usize = 2;
const RULES_PER_ROUND: usize = 12;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// A network namespace, in which the test opens its own sockets.
struct Namespace(File);

impl Namespace {
    fn of_machine(cloud: &Cloud, name: &str) -> Self {
        let instance = cloud.query(&format!("/1.0/instances/{}?recursion=1", id(name)));
        let root = |file: &str| {
            format!(
                "/proc/{}/root",
                read_to_string(cloud.dir.join(file)).unwrap().trim()
            )
        };

        // The PID namespace of the second member lies within that of the first.
        let mut host = root("pid");
        if instance["location"] == "node2" {
            host.push_str(&root("node2.pid"));
        }
        Self(File::open(format!("{host}/proc/{}/ns/net", instance["state"]["pid"])).unwrap())
    }

    fn enter<T: Send>(&self, open: impl FnOnce() -> io::Result<T> + Send) -> T {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                setns(&self.0, CloneFlags::CLONE_NEWNET).unwrap();
                open().unwrap()
            });
            thread.join().unwrap()
        })
    }

    fn udp(&self, port: u16) -> UdpSocket {
        let socket = self.enter(|| std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)));
        socket.set_nonblocking(true).unwrap();
        UdpSocket::from_std(socket).unwrap()
    }

    /// A socket that sends transport headers as given, and receives every packet of its protocol.
    fn raw(&self, protocol: SockProtocol) -> UdpSocket {
        let descriptor = self.enter(|| {
            socket(
                AddressFamily::Inet,
                SockType::Raw,
                SockFlag::SOCK_NONBLOCK,
                protocol,
            )
            .map_err(io::Error::from)
        });
        UdpSocket::from_std(descriptor.into()).unwrap()
    }

    /// Starts a server in this namespace that answers every request on the service's port with `name`.
    fn serve(&self, name: &'static str, (protocol, port): Service) {
        if protocol == "udp" {
            let socket = self.udp(port);
            tokio::spawn(async move {
                while let Ok((_, client)) = socket.recv_from(&mut [0]).await {
                    let _ = socket.send_to(name.as_bytes(), client).await;
                }
            });
            return;
        }

        let socket = self.enter(TcpSocket::new_v4);
        socket.bind((Ipv4Addr::UNSPECIFIED, port).into()).unwrap();
        let listener = socket.listen(64).unwrap();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let _ = client.write_all(name.as_bytes()).await;
            }
        });
    }

    /// Connects to a service at `address` from this namespace, and returns the name with which the server answers.
    async fn ask(&self, address: &str, (protocol, port): Service) -> io::Result<String> {
        let address = SocketAddr::new(address.parse().unwrap(), port);
        let mut reply: Vec<u8> = Vec::with_capacity(64);
        if protocol == "udp" {
            let socket = self.udp(0);
            socket.connect(address).await?;
            socket.send(b"?").await?;
            socket.recv_buf(&mut reply).await?;
        } else {
            let mut stream = self.enter(TcpSocket::new_v4).connect(address).await?;
            stream.read_to_end(&mut reply).await?;
        }

        Ok(String::from_utf8(reply).unwrap())
    }
}

/// A kind of packet that comes from the DNS port and belongs to no connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stray {
    Reset,
    Datagram,
    FragmentedDatagram,
}

/// The transport header and the payload, which ends with `data`.
fn stray_packet(addresses: [&str; 2], (kind, port): (Stray, u16), data: [u16; 4]) -> Vec<u8> {
    let mut words: Vec<u16> = match kind {
        Stray::Reset => vec![53, port, 0, 1, 0, 1, 0x5014, 0, 0, 0],
        Stray::Datagram => vec![53, port, 16, 0],
        Stray::FragmentedDatagram => [vec![53, port, 2016, 0], vec![0; 1000]].concat(),
    };
    words.extend(data);

    // The checksum of RFC 9293 is a sum modulo 0xffff. It includes the addresses, the protocol's number and the length.
    if kind == Stray::Reset {
        let addresses =
            addresses.map(|address| u64::from(address.parse::<Ipv4Addr>().unwrap().to_bits()));
        let sum: u64 = words
            .iter()
            .copied()
            .map(u64::from)
            .chain(addresses)
            .chain([6, 28])
            .sum();
        words[8] = !u16::try_from(sum % 0xffff).unwrap();
    }
    words.into_iter().flat_map(u16::to_be_bytes).collect()
}

struct Testbed {
    cloud: Cloud,
    namespaces: BTreeMap<&'static str, Namespace>,
    /// All addresses of each destination, with the external address first.
    addresses: BTreeMap<&'static str, Vec<String>>,
}

fn status(resource: &Value, field: &str) -> String {
    resource["status"][field].as_str().unwrap().to_owned()
}

fn environment(path: &str) -> &str {
    path.rsplit_once('/').unwrap().0
}

fn check_path(from: &str, to: &str, (protocol, port): Service) -> String {
    format!("/v1/flows/check?from={from}&to={to}&protocol={protocol}&port={port}")
}

impl Testbed {
    async fn new(cloud: Cloud) -> Self {
        run(&mut Command::new(cloud.dir.join("join")));
        for pool in ["pools/dev-test", "pools/internal"] {
            cloud.wait(pool, "/status/members/node2", "online").await;
        }

        let prod = json!({"spec": {"zone": "internal"}});
        cloud
            .server
            .put("/v1/environments/prod?scope=emei/web", &prod)
            .await;

        let mut namespaces = BTreeMap::from([(
            LEGACY,
            Namespace(File::open("/proc/thread-self/ns/net").unwrap()),
        )]);
        let mut addresses = BTreeMap::from([(LEGACY, vec![LEGACY_ADDRESS.to_owned()])]);
        for name in MACHINES {
            let spec = json!({"flavor": "small", "image": "linux", "anti_affinity": "spread"});
            let machine = cloud.apply(&format!("machines/{}", id(name)), spec).await;
            let mut own = vec![status(&machine, "address")];
            if name != SIBLING {
                let key = format!("floatingaddresses/{}", id(name));
                let floating = cloud.apply(&key, json!({"machine": id(name)})).await;
                own.insert(0, status(&floating, "external_address"));
            }

            addresses.insert(name, own);
            namespaces.insert(name, Namespace::of_machine(&cloud, name));
        }

        join_all(MACHINES.map(|name| cloud.wait_for_address(name))).await;
        for (name, namespace) in &namespaces {
            for service in SERVICES {
                namespace.serve(name, service);
            }
        }

        let system = json!({"address": LEGACY_ADDRESS, "health_port": 7001});
        cloud
            .apply(&format!("externalsystems/{}", id(LEGACY)), system)
            .await;
        let spec = json!({"machines": ["left", "right"], "ports": [7001]});
        let balancer = cloud
            .apply(&format!("loadbalancers/{}", id(BALANCER)), spec)
            .await;
        for name in [BALANCER, LEFT, RIGHT] {
            addresses
                .entry(name)
                .or_default()
                .push(status(&balancer, "external_address"));
        }

        Self {
            cloud,
            namespaces,
            addresses,
        }
    }

    /// Creates a rule in the environment `scope`, and returns its key.
    async fn allow(
        &self,
        name: &str,
        scope: &str,
        from: &str,
        to: &str,
        (protocol, port): Service,
    ) -> String {
        let key = format!("flowrules/{name}?scope={scope}");
        let rule = json!({"spec": {"from": from, "to": to, "protocol": protocol, "ports": [port], "reason": "test"}});
        self.cloud.server.put(&format!("/v1/{key}"), &rule).await;
        key
    }

    async fn enforced_verdict(&self, from: &str, to: &str, service: Service) -> Value {
        let path = check_path(from, to, service);
        self.cloud
            .server
            .wait_for(&path, |verdict| verdict["enforced"] == true)
            .await
    }

    /// Whether `to` answers at an address. The check is repeated, because a router drops packets while it resolves a
    /// neighbor.
    async fn answers(
        &self,
        from: &str,
        to: &str,
        address: &str,
        service: Service,
        attempts: u32,
    ) -> bool {
        for _ in 0..attempts {
            if let Ok(Ok(name)) =
                timeout(ATTEMPT_TIMEOUT, self.namespaces[from].ask(address, service)).await
                && (name == to || (to == BALANCER && [LEFT, RIGHT].contains(&name.as_str())))
            {
                return true;
            }
        }
        false
    }

    /// Compares the flow check's verdict with real packets. An allowed connection must work at the address that the
    /// verdict gives, and a denied connection must work at no address.
    async fn compare(&self, from: &str, to: &str, service: Service, verdict: Value) {
        let case = format!("{from} -> {to} {service:?}: {verdict}");
        if verdict["allowed"] == true {
            let (address, _) = verdict["addresses"][0]
                .as_str()
                .unwrap()
                .split_once(':')
                .unwrap();
            assert!(self.answers(from, to, address, service, 40).await, "{case}");
            return;
        }

        for address in &self.addresses[to] {
            assert!(!self.answers(from, to, address, service, 2).await, "{case}");
        }
    }

    /// Draws rules, compares every connection, and deletes the rules.
    async fn compare_random_rules(&self, random: &mut StdRng) {
        let mut connections = Vec::new();
        for &from in self.namespaces.keys() {
            for &to in self.addresses.keys().filter(|to| **to != from) {
                connections.extend(SERVICES.map(|service| (from, to, service)));
            }
        }

        let mut rules = Vec::new();
        while rules.len() < RULES_PER_ROUND {
            let (from, to, service) = *connections.choose(random).unwrap();
            // An external system would pass the load balancer to only one of its machines, which has no single verdict.
            let is_partial = environment(from) == environment(LEGACY)
                && [LEFT, RIGHT].contains(&to)
                && service == SERVICES[0];
            if environment(from) == environment(to) || is_partial {
                continue;
            }

            let source = *[from, from, environment(from)].choose(random).unwrap();
            let destination = *[to, to, environment(to)].choose(random).unwrap();
            let name = format!("rule{}", rules.len());
            rules.push(
                self.allow(&name, environment(to), source, destination, service)
                    .await,
            );
        }

        let mut comparisons = Vec::new();
        let mut allowed = 0;
        for batch in connections.chunks(12) {
            let verdicts = batch
                .iter()
                .map(|&(from, to, service)| self.enforced_verdict(from, to, service));
            for (&(from, to, service), verdict) in batch.iter().zip(join_all(verdicts).await) {
                allowed += usize::from(verdict["rule"].is_string());
                comparisons.push(self.compare(from, to, service, verdict));
            }
        }
        join_all(comparisons).await;
        eprintln!(
            "{} verdicts agree; rules allow {allowed}",
            connections.len()
        );

        for key in rules {
            assert_eq!(self.cloud.delete(&key).await, 204);
        }
    }

    async fn resolves_names_only_within_a_network(&self) {
        let machine = self
            .cloud
            .server
            .get(&format!("/v1/machines/{}", id(SIBLING)))
            .await;
        let request = format!(
            "nslookup {0} >/dev/null && wget -q -O - http://{0}/",
            status(&machine, "dns_name")
        );

        assert_eq!(self.cloud.shell(WEB, &request).await, Some(id(SIBLING)));
        assert_eq!(self.cloud.shell(STRANGER, &request).await, None);
    }

    /// Runs a script on the first member, and returns its output.
    fn on_host(&self, script: &str) -> String {
        let pid = read_to_string(self.cloud.dir.join("pid")).unwrap();
        run(Command::new("nsenter")
            .args(["--mount", "--net", "--target", pid.trim()])
            .args(["sh", "-c", script]))
    }

    /// Checks that a rule counts as enforced only after OVN has applied it. While ovn-northd is paused, Incus accepts
    /// the rule, but no host gets it.
    async fn is_enforced_only_once_ovn_has_applied_it(&self) {
        let northd = |command: &str| {
            self.on_host(&format!(
                "ovn-appctl -t /run/ovn/ovn-northd.*.ctl {command}"
            ));
        };

        northd("pause");
        let scope = environment(RIGHT);
        self.allow("prod", scope, WEB, scope, SERVICES[0]).await;
        let path = check_path(WEB, RIGHT, SERVICES[0]);
        let is_waiting_for_ovn = |verdict: &Value| {
            assert_eq!(verdict["enforced"], false);
            verdict["reason"].as_str().unwrap().contains("ovn-northd")
        };
        self.cloud.server.wait_for(&path, is_waiting_for_ovn).await;

        northd("resume");
        assert_eq!(
            self.enforced_verdict(WEB, RIGHT, SERVICES[0]).await["allowed"],
            true
        );
    }

    async fn balances_and_moves_addresses(&self) {
        for backend in [LEFT, RIGHT] {
            assert!(
                self.answers(WEB, backend, &self.addresses[BALANCER][0], SERVICES[0], 40)
                    .await
            );
        }

        // Its machine has the same private address and port as one of the first load balancer's.
        let twin = format!("loadbalancers/{}", id("emeishan/web/dev/twin"));
        self.cloud
            .apply(&twin, json!({"machines": ["web"], "ports": [7001]}))
            .await;

        let key = format!("floatingaddresses/{}", id(LEFT));
        self.cloud.apply(&key, json!({"machine": "right"})).await;
        self.enforced_verdict(WEB, RIGHT, SERVICES[0]).await;
        assert!(
            self.answers(WEB, RIGHT, &self.addresses[LEFT][0], SERVICES[0], 15)
                .await
        );
    }

    async fn delivers_stray_packet(
        &self,
        from: &str,
        to: &str,
        stray: (Stray, u16),
        attempts: u32,
    ) -> bool {
        let protocol = if stray.0 == Stray::Reset {
            SockProtocol::Tcp
        } else {
            SockProtocol::Udp
        };
        let receiver = self.namespaces[to].raw(protocol);
        let sender = self.namespaces[from].raw(protocol);
        let source = self.addresses[from].last().unwrap().as_str();
        let destination = self.addresses[to][0].as_str();
        let packet = stray_packet([source, destination], stray, rand::random());

        for _ in 0..attempts {
            sender.send_to(&packet, (destination, 0)).await.unwrap();
            let arrival = async {
                let mut buffer: Vec<u8> = Vec::with_capacity(4096);
                while !buffer.ends_with(&packet[packet.len() - 8..]) {
                    buffer.clear();
                    receiver.recv_buf(&mut buffer).await.unwrap();
                }
            };
            if timeout(ATTEMPT_TIMEOUT, arrival).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Checks that packets which belong to no connection are dropped, although Incus and OVN exempt such packets from
    /// their ACLs.
    async fn drops_stray_packets(&self) {
        let allowed = (Stray::Reset, SERVICES[0].1);
        assert!(self.delivers_stray_packet(WEB, RIGHT, allowed, 15).await);

        // Fragments of the uplink's size would not fit into a tunnel.
        self.on_host(&format!(
            "ip route add {} dev dujiang-up mtu 1400",
            self.addresses[RIGHT][0]
        ));

        let mut checks = Vec::new();
        for (from, to) in [
            (WEB, RIGHT),
            (WEB, STRANGER),
            (WEB, LEGACY),
            (LEGACY, RIGHT),
        ] {
            for kind in [Stray::Reset, Stray::Datagram, Stray::FragmentedDatagram] {
                checks.push(async move {
                    assert!(
                        !self
                            .delivers_stray_packet(from, to, (kind, CLOSED_PORT), 3)
                            .await,
                        "{from} -> {to} {kind:?}"
                    );
                });
            }
        }
        join_all(checks).await;
    }

    /// Checks that a machine can use only its own MAC address. Above all, it cannot imitate OVN's health checks, whose
    /// MAC address is exempt from the ACLs. [`WEB`] keeps that address after the test.
    async fn drops_forged_health_checks(&self) {
        let mac = self
            .cloud
            .shell(WEB, "cat /sys/class/net/eth0/address")
            .await;
        let own = format!("{} {}", mac.unwrap().trim(), self.addresses[WEB][1]);
        let pinned =
            self.on_host("ovn-nbctl --bare --columns=port_security list Logical_Switch_Port");
        assert!(pinned.lines().any(|line| line == own), "{own}: {pinned}");

        // The drop rules cover the time after a start, so they must name the port as Incus does.
        let port = self.on_host(&format!(
            r#"ovn-nbctl --bare --columns=name find Logical_Switch_Port 'addresses="{own}"'"#
        ));
        let rule = format!(r#"inport == "{}" && eth.src != "#, port.trim());
        let rules = self.on_host("ovn-nbctl --bare --columns=match list ACL");
        assert!(rules.contains(&rule), "{rule}: {rules}");

        let allowed = (Stray::Reset, SERVICES[0].1);
        assert!(self.delivers_stray_packet(WEB, RIGHT, allowed, 15).await);

        // A new address empties the ARP cache, and must not depend on a reply to refill it.
        let forge = async |mac: &str| {
            let script = format!(
                "set -- $(ip route | grep default) && set -- $(grep -w $3 /proc/net/arp) && \
                 ip link set eth0 address {mac} && arp -s $1 $4"
            );
            self.cloud.shell(WEB, &script).await.unwrap();
        };

        forge("02:00:00:00:00:01").await;
        assert!(!self.delivers_stray_packet(WEB, RIGHT, allowed, 3).await);

        let monitor = self.on_host("ovn-nbctl get NB_Global . options:svc_monitor_mac");
        forge(monitor.trim()).await;
        let denied = (Stray::Reset, CLOSED_PORT);
        assert!(!self.delivers_stray_packet(WEB, LEGACY, denied, 3).await);
    }

    async fn has_no_way_around_the_rules(&self) {
        assert!(!self.cloud.connects(WEB, "10.200.0.1", 8443).await);

        // With the address of the machine that a rule names, its neighbor gets no datagram out. Nor does one that poses as DHCP.
        for port in [67, 7003] {
            let server = self.namespaces[LEGACY].udp(port);
            let mut address = &self.addresses[SIBLING][0];
            if port != 67 {
                self.allow("forged", environment(LEGACY), WEB, LEGACY, ("udp", port))
                    .await;
                self.enforced_verdict(WEB, LEGACY, ("udp", port)).await;
                address = &self.addresses[WEB][1];
                self.cloud
                    .shell(SIBLING, &format!("ip address add {address}/32 dev eth0"))
                    .await
                    .unwrap();
            }

            let client =
                self.namespaces[SIBLING].enter(|| std::net::UdpSocket::bind((address.as_str(), 0)));
            client.send_to(b"?", (LEGACY_ADDRESS, port)).unwrap();
            assert!(
                timeout(ATTEMPT_TIMEOUT, server.recv_from(&mut [0]))
                    .await
                    .is_err()
            );
        }
    }

    async fn retains_a_deleted_machine(&self) {
        let cloud = &self.cloud;
        let key = format!("machines/{}", id(LEFT));
        cloud.shell(LEFT, "echo kept >/file").await.unwrap();
        assert_eq!(cloud.delete(&key).await, 200);
        cloud.wait(&key, "/status/state", "deleted").await;

        let remaining = format!("{}:7001", self.addresses[RIGHT][1]);
        cloud
            .wait(
                &format!("loadbalancers/{}", id(BALANCER)),
                "/status/targets/0",
                &remaining,
            )
            .await;

        let undelete = json!({"kind": "machines", "object": id(LEFT)});
        cloud
            .finish(cloud.request("undelete", undelete).await)
            .await;
        cloud.wait(&key, "/status/state", "running").await;
        assert_eq!(cloud.shell(LEFT, "cat /file").await.unwrap(), "kept");
    }
}

/// Set the environment variable `SEED` to repeat the random rules of an earlier run.
#[test]
#[ignore = "engines: needs root to run Incus"]
fn incus_flow_verdicts_match_packets() {
    let seed: u64 =
        std::env::var("SEED").map_or_else(|_| rand::random(), |seed| seed.parse().unwrap());
    eprintln!("SEED={seed}");

    with_cluster(async move |cloud| {
        let testbed = Box::pin(Testbed::new(cloud)).await;
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..ROUNDS {
            testbed.compare_random_rules(&mut random).await;
        }

        testbed.resolves_names_only_within_a_network().await;
        testbed.is_enforced_only_once_ovn_has_applied_it().await;
        testbed.balances_and_moves_addresses().await;
        testbed.drops_stray_packets().await;
        testbed.has_no_way_around_the_rules().await;
        testbed.drops_forged_health_checks().await;
        testbed.retains_a_deleted_machine().await;
    });
}
