//! Runs the decisions against a model of three servers, whose data is a list of writes.

use dujiang_api::storage::cache::EpochMarker;
use proptest::prelude::*;

use super::*;

const NAMES: [&str; 3] = ["a", "b", "c"];

#[derive(Debug, Default, Clone)]
struct Server {
    report: CacheReport,
    writes: Vec<u64>,
    /// The sync set in the server's data.
    sync: BTreeSet<HostId>,
    is_down: bool,
    is_drained: bool,
}

#[derive(Debug, Default)]
struct Model {
    servers: [Server; 3],
    status: CacheStatus,
    timer: ElectionTimer,
    /// The writes that any primary has executed.
    executed: Vec<u64>,
    acknowledged: BTreeSet<u64>,
    unclean_failover: bool,
    now_ms: u64,
}

fn host(index: usize) -> HostId {
    NAMES[index].parse().unwrap()
}

impl Model {
    fn serving() -> Self {
        let mut model = Self::default();
        model.settle();
        model.write();
        model.settle();

        assert_eq!(model.primary(), 0);
        model
    }

    fn primary(&self) -> usize {
        (0..3)
            .find(|index| self.status.is_primary(&host(*index)))
            .unwrap()
    }

    fn decide(&mut self) {
        self.now_ms += 1_000;
        let hosts = self.servers.iter().enumerate().map(|(index, server)| {
            let state = CacheHost {
                dc: NAMES[index].parse().unwrap(),
                address: ([127, 0, 0, 1], 1).into(),
                is_leaving: false,
                is_drained: server.is_drained,
                report: (!server.is_down).then(|| server.report.clone()),
            };
            (host(index), state)
        });

        let view = CacheView {
            data_centers: NAMES.iter().map(|name| name.parse().unwrap()).collect(),
            hosts: hosts.collect(),
            unclean_failover: self.unclean_failover,
            failover_after_ms: 3_000,
            now_ms: self.now_ms,
            now: Timestamp::UNIX_EPOCH,
        };
        self.status = view.decide(&self.status, &mut self.timer);
    }

    /// Promotes or seals the elected server, or copies its data to a replica.
    fn run_agent(&mut self, index: usize) {
        let primary = self.primary();
        let source = self.servers[primary].clone();
        if self.servers[index].is_down
            || source.is_down
            || source.report.run_id != self.status.run_id
        {
            return;
        }

        let server = &mut self.servers[index];
        if index == primary {
            server.report.is_open = !self.status.sealing;
            server.report.marker = EpochMarker {
                epoch: self.status.epoch,
                is_sealed: self.status.sealing,
            };
            server.report.sync_version = self.status.sync.version;
            server.report.is_streaming = false;
            server.sync.clone_from(&self.status.sync.replicas);
        } else if source.report.marker.epoch == self.status.epoch {
            server.report.marker = source.report.marker;
            server.report.offset = source.writes.len() as u64 + 1;
            server.report.sync_version = source.report.sync_version;
            server.report.position = source.report.position;
            server.report.is_open = false;
            server.report.is_streaming = true;
            server.writes = source.writes;
            self.servers[primary].report.lag_ms.insert(host(index), 0);
        }
        self.acknowledge();
    }

    /// Acknowledges, as a sidecar does, the writes that an open server and its whole sync set have.
    fn acknowledge(&mut self) {
        for server in self.servers.iter().filter(|server| server.report.is_open) {
            let is_replicated = |write: &&u64| {
                (0..3).all(|index| {
                    !server.sync.contains(&host(index))
                        || self.servers[index].writes.contains(write)
                })
            };
            self.acknowledged
                .extend(server.writes.iter().filter(is_replicated));
        }
    }

    /// Restarts a server from a file that lacks its last write.
    fn shorten(&mut self, index: usize) {
        self.restart(index);
        let server = &mut self.servers[index];
        if server.writes.pop().is_some() {
            server.report.marker.is_sealed = false;
            server.report.position = server.writes.len() as u64;
        }
    }

    /// Restarts a server without its directory.
    fn erase(&mut self, index: usize) {
        self.restart(index);
        let server = &mut self.servers[index];
        server.writes.clear();
        server.report = CacheReport {
            run_id: server.report.run_id.clone(),
            ..CacheReport::default()
        };
    }

    fn has_acknowledged_writes(&self, index: usize) -> bool {
        let writes = &self.servers[index].writes;
        self.acknowledged.iter().all(|write| writes.contains(write))
    }

    fn write(&mut self) {
        for server in self
            .servers
            .iter_mut()
            .filter(|server| server.report.is_open)
        {
            let value = self.executed.len() as u64;
            server.writes.push(value);
            server.report.position = server.writes.len() as u64;
            self.executed.push(value);
        }
        self.acknowledge();
    }

    fn restart(&mut self, index: usize) {
        let report = &mut self.servers[index].report;
        *report = CacheReport {
            run_id: format!("{}+", report.run_id),
            marker: report.marker,
            sync_version: report.sync_version,
            position: report.position,
            ..CacheReport::default()
        };

        let was_primary = self.status.is_primary(&host(index));
        for server in &mut self.servers {
            server.report.lag_ms.remove(&host(index));
            server.report.is_streaming &= !was_primary;
        }
    }

    fn stop(&mut self, index: usize) {
        self.restart(index);
        self.servers[index].is_down = true;
    }

    fn settle(&mut self) {
        for _ in 0..20 {
            self.decide();
            for index in 0..3 {
                self.run_agent(index);
            }
        }
    }
}

proptest! {
    #[test]
    fn drains_and_restarts_lose_nothing(steps in prop::collection::vec((0..9_u8, 0..3_usize), 0..80)) {
        let mut model = Model::serving();
        for (step, index) in steps {
            match step {
                0 => model.restart(index),
                1 => model.servers[index].is_drained ^= true,
                2 | 3 => model.write(),
                4 | 5 => model.decide(),
                _ => model.run_agent(index),
            }
            prop_assert!(model.servers.iter().filter(|server| server.report.is_open).count() <= 1);
        }

        model.settle();
        prop_assert!(model.status.meets(REPLICATED));
        for (index, server) in model.servers.iter().enumerate() {
            prop_assert!(model.has_acknowledged_writes(index));
            prop_assert!(server.is_drained || !model.servers[model.primary()].is_drained);
        }
    }

    #[test]
    fn acknowledged_writes_survive_any_outages(steps in prop::collection::vec((0..12_u8, 0..3_usize), 0..200)) {
        let mut model = Model::serving();
        for (step, index) in steps {
            match step {
                0 => model.stop(index),
                1 | 2 => model.servers[index].is_down = false,
                3 | 4 => model.write(),
                5..=7 => model.decide(),
                _ => model.run_agent(index),
            }
            prop_assert!(model.has_acknowledged_writes(model.primary()));
        }

        for server in &mut model.servers {
            server.is_down = false;
        }
        model.settle();
        prop_assert!(model.status.meets(REPLICATED));
    }

    #[test]
    fn replicated_write_survives_outages_and_an_erased_disk(
        steps in prop::collection::vec((0..9_u8, 0..3_usize), 0..80),
        erased in 0..3_usize,
    ) {
        let mut model = Model::serving();
        for (step, index) in steps {
            match step {
                0 => model.stop(index),
                1 => model.servers[index].is_down = false,
                2 => model.erase(erased),
                3 => model.now_ms += 60_000,
                4..=6 => model.decide(),
                _ => model.run_agent(index),
            }
        }

        for server in &mut model.servers {
            server.is_down = false;
        }
        model.settle();
        for server in &model.servers {
            prop_assert_eq!(&server.writes, &model.executed);
        }
    }
}

#[test]
fn shortened_data_is_replaced_and_never_copied() {
    for (damaged, is_power_failure) in [(0, false), (0, true), (1, false), (1, true)] {
        let mut model = Model::serving();
        if is_power_failure {
            (0..3).for_each(|index| model.restart(index));
        }
        model.shorten(damaged);
        model.settle();

        assert!((0..3).all(|index| model.servers[index].writes == [0]));
        let repaired = model.status.last_repair.map(|repair| repair.host);
        assert_eq!(repaired, (damaged == 0).then(|| host(0)));
    }
}

#[test]
fn empty_servers_never_replace_data_without_consent() {
    let mut model = Model::serving();
    model.stop(0);
    model.erase(1);
    model.erase(2);
    model.settle();
    assert!(!model.status.meets(READY));

    model.servers[0].is_down = false;
    model.settle();
    assert!(model.servers.iter().all(|server| server.writes == [0]));

    (0..3).for_each(|index| model.erase(index));
    model.settle();
    assert!(!model.status.meets(READY));

    model.unclean_failover = true;
    model.settle();
    assert!(model.status.meets(READY));
}

#[test]
fn one_restarted_server_is_not_trusted_alone() {
    let mut model = Model::serving();
    model.stop(1);
    model.stop(2);
    model.shorten(0);
    model.settle();
    assert!(!model.status.meets(READY));

    model.servers[2].is_down = false;
    model.settle();
    assert_eq!(model.primary(), 2);
    assert_eq!(model.servers[0].writes, [0]);
}

#[test]
fn writes_wait_for_the_last_replica_while_it_runs() {
    let mut model = Model::serving();
    model.servers[0].report.lag_ms.remove(&host(1));
    model.decide();
    assert_eq!(model.status.sync.replicas, [host(2)].into());
    assert!(model.status.meets(REPLICATED));

    model.servers[0].report.lag_ms.clear();
    (0..20).for_each(|_| model.decide());
    assert_eq!(model.status.sync.replicas, [host(2)].into());
    assert!(!model.status.meets(READY));
}

#[test]
fn promotes_the_most_advanced_replica_after_the_fence() {
    let mut model = Model::serving();
    model.write();
    model.run_agent(2);
    model.stop(0);

    model.decide();
    assert_eq!(model.primary(), 0);
    assert!(!model.status.meets(READY) && !model.status.meets(REPLICATED));

    model.settle();
    model.write();
    model.servers[0].is_down = false;
    model.settle();
    assert_eq!(model.primary(), 2);
    assert_eq!(model.servers[0].writes, [0, 1, 2]);
}

#[test]
fn promotes_a_stale_replica_only_with_consent() {
    let mut model = Model::serving();
    model.stop(1);
    model.stop(2);
    model.settle();
    assert!(model.status.meets(READY) && !model.status.meets(REPLICATED));

    model.stop(0);
    model.servers[1].is_down = false;
    model.decide();
    model.settle();
    assert_eq!(model.primary(), 0);

    model.unclean_failover = true;
    model.settle();
    assert_eq!(model.primary(), 1);
}

#[test]
fn keeps_a_primary_that_has_lost_only_its_agent() {
    let mut model = Model::serving();
    model.servers[0].is_down = true;
    model.servers[1].report.is_streaming = true;

    model.settle();
    assert_eq!(model.primary(), 0);
}

#[test]
fn restored_record_yields_to_newer_data() {
    let mut model = Model::serving();
    let backup = model.status.clone();
    model.stop(0);
    model.settle();
    model.write();

    model.servers[0].is_down = false;
    model.status = backup;
    model.settle();
    assert_eq!(model.status.epoch, Epoch(3));
    assert_eq!(model.servers[0].writes, [0, 1]);
}
