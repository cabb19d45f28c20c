//! The lab's topology: one network namespace each for the data centers, the witness and the clients, connected by the router.

use std::fs::File;
use std::io;
use std::process::Command;
use std::sync::mpsc;
use std::thread;

use dujiang_platform::cluster::{DATA_CENTERS, Networks};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::gettid;
use tokio::runtime::{Builder, Handle};
use tokio_tun::Tun;

use crate::link::Link;
use crate::router::{self, Links};

/// First two octets of all addresses.
const PREFIX: [u8; 2] = [10, 77];
/// Name of the TUN device in each namespace.
const DEVICE: &str = "wire0";
/// The full path of the `ip` program, because iproute2 is not in every user's `PATH`.
const IP: &str = "/usr/sbin/ip";
/// Third octet of the client network, of each data center and of the witness.
const SUBNETS: [u8; 5] = [1, 11, 12, 13, 14];
/// Index of the network of clients, operators and tests.
pub const CLIENTS: usize = 0;
/// Index of the witness's network.
pub const WITNESS: usize = 4;
/// The networks of each region.
pub const CHENGDU: &[usize] = &[1, 2];
/// See [`CHENGDU`].
pub const GUIYANG: &[usize] = &[3];
/// The one-way latency between two networks in the same region, in microseconds.
const INTRA_REGION_US: u64 = 1_000;
const INTER_REGION_US: u64 = 6_000;
const MTU: i32 = 1_500;

/// The lab cannot be set up.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum LabError {
    /// A system call or command failed.
    #[error("cannot {action}")]
    System {
        /// What was attempted.
        action: String,
        #[source]
        source: io::Error,
    },
    /// A TUN device cannot be created.
    #[error("cannot create a TUN device: {0}")]
    Device(#[from] tokio_tun::Error),
}

impl LabError {
    fn system<E: Into<io::Error>>(action: impl Into<String>) -> impl FnOnce(E) -> Self {
        let action = action.into();
        move |source| Self::System {
            action,
            source: source.into(),
        }
    }
}

/// Handle to the lab, which exists until the process exits.
#[derive(Debug, Clone)]
pub struct Lab {
    links: Links,
    /// The path of each network namespace, by network index. The clients' network is the namespace of this process.
    paths: Vec<String>,
}

impl Lab {
    /// Creates the networks. `seed` determines packet loss and jitter.
    pub fn set_up(seed: u64) -> Result<Self, LabError> {
        let (sender, receiver) = mpsc::channel();
        let links = Links::new(SUBNETS.len());
        let shared = links.clone();

        // The router gets a dedicated runtime.
        thread::spawn(move || {
            let runtime = match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => {
                    let _ = sender.send(Err(LabError::system::<io::Error>("start the router")(
                        error,
                    )));
                    return;
                }
            };

            let networks =
                (0..SUBNETS.len()).map(|network| create_network(network, runtime.handle()));
            match networks.collect::<Result<Vec<_>, _>>() {
                Ok(networks) => {
                    let (devices, paths): (Vec<_>, Vec<_>) = networks.into_iter().unzip();
                    let _ = sender.send(Ok(paths));
                    // A real network does not compete with its hosts for CPU. Without priority, late packets
                    // cause retransmissions and congestion collapse. A nice value would count only within this
                    // session (`sched(7)`, autogroups), so the priority is real-time. Only root can set it.
                    let _ = Command::new("chrt")
                        .args(["--rr", "--pid", "1", &gettid().to_string()])
                        .output();
                    runtime.block_on(router::forward(devices, shared, seed, route));
                }
                Err(error) => drop(sender.send(Err(error))),
            }
        });

        let ended =
            |_| LabError::system::<io::Error>("start the router")(io::ErrorKind::BrokenPipe.into());
        let paths = receiver.recv().map_err(ended)??;
        let lab = Self { links, paths };
        lab.heal();
        Ok(lab)
    }

    /// The networks for a test platform's manifest.
    pub fn networks(&self) -> Networks {
        let enter = |path: &String| vec!["nsenter".to_owned(), format!("--net={path}")];
        Networks {
            prefix: format!("{}.{}", PREFIX[0], PREFIX[1]),
            launchers: self.paths[1..].iter().map(enter).collect(),
            claim: None,
        }
    }

    /// Network index of a data center.
    pub fn network_of(name: &str) -> usize {
        DATA_CENTERS
            .iter()
            .position(|dc| *dc == name)
            .map_or(CLIENTS, |number| number + 1)
    }

    /// Resets all links to their baseline.
    pub fn heal(&self) {
        for from in 0..SUBNETS.len() {
            for to in 0..SUBNETS.len() {
                self.links
                    .change(from, to, |link| *link = baseline(from, to));
            }
        }
    }

    /// Changes one direction of a link.
    pub fn change(&self, from: usize, to: usize, change: impl FnOnce(&mut Link)) {
        self.links.change(from, to, change);
    }

    /// Changes every direction of every link.
    pub fn change_all(&self, change: impl Fn(&mut Link)) {
        for from in 0..SUBNETS.len() {
            self.change_out(from, &change);
        }
    }

    /// Changes a network's outbound links.
    pub fn change_out(&self, from: usize, change: impl Fn(&mut Link)) {
        for to in (0..SUBNETS.len()).filter(|to| *to != from) {
            self.links.change(from, to, &change);
        }
    }

    /// Changes a network's inbound links.
    pub fn change_in(&self, to: usize, change: impl Fn(&mut Link)) {
        for from in (0..SUBNETS.len()).filter(|from| *from != to) {
            self.links.change(from, to, &change);
        }
    }

    /// Changes both directions of each link between two groups of networks.
    pub fn change_between(&self, one: &[usize], other: &[usize], change: impl Fn(&mut Link)) {
        for (&a, &b) in one.iter().flat_map(|a| other.iter().map(move |b| (a, b))) {
            self.links.change(a, b, &change);
            self.links.change(b, a, &change);
        }
    }

    /// Resets all links, and gives the regions and the witness a round trip of 15 ms to each other.
    pub fn separate_regions(&self) {
        self.heal();
        let far = |link: &mut Link| link.delay_us = 7_500;
        self.change_between(CHENGDU, GUIYANG, far);
        self.change_between(&[CHENGDU, GUIYANG].concat(), &[WITNESS], far);
    }

    /// Partitions a network from all others.
    pub fn isolate(&self, network: usize) {
        self.change_out(network, |link| link.cut = true);
        self.change_in(network, |link| link.cut = true);
    }

    /// Runs `body` on a new thread in a network's namespace.
    pub fn inside<T: Send + 'static>(
        &self,
        network: usize,
        body: impl FnOnce() -> T + Send + 'static,
    ) -> thread::JoinHandle<Result<T, LabError>> {
        let path = self.paths[network].clone();
        thread::spawn(move || {
            let namespace = File::open(&path).map_err(LabError::system(format!("open {path}")))?;
            setns(namespace, CloneFlags::CLONE_NEWNET)
                .map_err(LabError::system("enter a network"))?;
            Ok(body())
        })
    }
}

/// The settings of a link without faults. Only the latency varies: clients and the first two data centers share a
/// region, and the third data center is farther away.
fn baseline(from: usize, to: usize) -> Link {
    let third = DATA_CENTERS.len();
    let far = (from == third) != (to == third);
    Link {
        delay_us: if far {
            INTER_REGION_US
        } else {
            INTRA_REGION_US
        },
        ..Link::default()
    }
}

fn route(address: [u8; 4]) -> Option<usize> {
    (address[..2] == PREFIX).then_some(())?;
    SUBNETS.iter().position(|third| *third == address[2])
}

/// Creates a network and returns its device and namespace path.
fn create_network(network: usize, runtime: &Handle) -> Result<(Tun, String), LabError> {
    let (sender, receiver) = mpsc::channel();
    let runtime = runtime.clone();
    thread::spawn(move || {
        let _runtime = runtime.enter();
        let _ = sender.send(configure_network(network));
        // The namespace path is valid only while this thread lives.
        loop {
            thread::park();
        }
    });

    let ended =
        |_| LabError::system::<io::Error>("make a network")(io::ErrorKind::BrokenPipe.into());
    receiver.recv().map_err(ended)?
}

fn configure_network(network: usize) -> Result<(Tun, String), LabError> {
    if network != CLIENTS {
        unshare(CloneFlags::CLONE_NEWNET).map_err(LabError::system("make a network namespace"))?;
    }

    let mut devices = Tun::builder().name(DEVICE).mtu(MTU).build()?;
    let net = format!("{}.{}.{}", PREFIX[0], PREFIX[1], SUBNETS[network]);

    // Agent, gateway and databases use .1; application instances use .10.
    ip(&["link", "set", "lo", "up"])?;
    ip(&["addr", "add", &format!("{net}.1/32"), "dev", DEVICE])?;
    ip(&["link", "set", DEVICE, "up"])?;

    let all = format!("{}.{}.0.0/16", PREFIX[0], PREFIX[1]);
    ip(&[
        "route",
        "add",
        &all,
        "dev",
        DEVICE,
        "src",
        &format!("{net}.1"),
    ])?;

    let device = devices.pop().ok_or_else(|| {
        LabError::system::<io::Error>("make a network device")(io::ErrorKind::NotFound.into())
    })?;
    Ok((
        device,
        format!("/proc/{}/task/{}/ns/net", std::process::id(), gettid()),
    ))
}

fn ip(args: &[&str]) -> Result<(), LabError> {
    let action = format!("run ip {}", args.join(" "));
    let output = Command::new(IP)
        .args(args)
        .output()
        .map_err(LabError::system(action.clone()))?;
    if output.status.success() {
        return Ok(());
    }

    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(LabError::System {
        action,
        source: io::Error::other(stderr),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assigns_latencies_and_addresses() {
        let chengdu_1 = Lab::network_of("chengdu-1");
        let chengdu_2 = Lab::network_of("chengdu-2");
        let guiyang_1 = Lab::network_of("guiyang-1");
        assert_eq!((chengdu_1, chengdu_2, guiyang_1), (1, 2, 3));
        assert_eq!(baseline(chengdu_1, chengdu_2).delay_us, INTRA_REGION_US);
        assert_eq!(baseline(chengdu_2, guiyang_1).delay_us, INTER_REGION_US);
        assert_eq!(baseline(guiyang_1, CLIENTS).delay_us, INTER_REGION_US);
        assert_eq!(route([10, 77, 13, 10]), Some(guiyang_1));
        assert_eq!(route([10, 78, 13, 10]), None);
        assert_eq!(route([10, 77, 15, 1]), None);
    }
}
