//! State of the parts on a request's path other than the databases: gateways, application instances and disk space.

use dujiang_types::liveness::Liveness;
use dujiang_unit::path::Responses;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use crate::topology::{DC_COUNT, Dc};
use crate::trace::Micros;

/// A fault that lasts until the platform has cured it, or until the end of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartFault {
    /// A gateway is frozen. A restart cures it.
    HungGateway(Dc),
    /// The instances in one data center have exited, and cannot start again.
    BrokenInstances(Dc),
    /// The disk of one data center is full.
    FullDisk(Dc),
    /// The instances have exited in every data center.
    BadRelease,
    /// The disks of all data centers are full.
    FullDisks,
    /// The instances in one data center miss their readiness probes, but still serve.
    Overload(Dc),
}

impl PartFault {
    /// Draws a fault.
    pub fn draw(rng: &mut ChaCha8Rng) -> Self {
        let dc = rng.random_range(0..DC_COUNT);
        match rng.random_range(0..9) {
            0..=1 => Self::HungGateway(dc),
            2..=3 => Self::BrokenInstances(dc),
            4..=5 => Self::FullDisk(dc),
            6 => Self::BadRelease,
            7 => Self::FullDisks,
            _ => Self::Overload(dc),
        }
    }

    /// Whether the platform can make requests commit again while the fault lasts.
    pub fn is_curable(self) -> bool {
        !matches!(self, Self::BadRelease | Self::FullDisks)
    }

    /// Whether curing the fault may require a move of the unit to another data center.
    pub fn needs_move(self) -> bool {
        matches!(self, Self::BrokenInstances(_) | Self::FullDisk(_))
    }
}

/// The parts of all data centers, and what the clients have seen.
#[derive(Debug)]
pub struct Parts {
    /// The faults in effect.
    pub(crate) faults: Vec<PartFault>,
    /// The supervisor's record of failed liveness probes for each data center's gateway.
    pub(crate) liveness: [Liveness; DC_COUNT],
    /// The responses to each unit's clients, as the control plane counts them.
    pub(crate) responses: Vec<Responses>,
    /// When each unit last acknowledged a write to a client.
    pub(crate) committed_at: Vec<Micros>,
    /// When each unit's verdict last said that requests cannot commit.
    pub(crate) unavailable_at: Vec<Micros>,
    /// When each unit last had WAL left to replay in every data center that could take it over.
    pub(crate) replaying_at: Vec<Micros>,
}

impl Parts {
    /// Parts without faults.
    pub fn new(units: usize) -> Self {
        Self {
            faults: Vec::new(),
            liveness: Default::default(),
            responses: vec![Responses::default(); units],
            committed_at: vec![0; units],
            unavailable_at: vec![0; units],
            replaying_at: vec![0; units],
        }
    }

    pub(crate) fn has(&self, fault: PartFault) -> bool {
        self.faults.contains(&fault)
    }

    pub(crate) fn has_instances(&self, dc: Dc) -> bool {
        !self.has(PartFault::BrokenInstances(dc)) && !self.has(PartFault::BadRelease)
    }

    pub(crate) fn has_disk_space(&self, dc: Dc) -> bool {
        !self.has(PartFault::FullDisk(dc)) && !self.has(PartFault::FullDisks)
    }
}
