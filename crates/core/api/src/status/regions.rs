//! What the loss of a region would cost, for everything that would not continue by itself.

use dujiang_types::{RegionId, Scope};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One thing that the loss of a region would stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RegionRisk {
    /// The region whose loss is assumed.
    pub region: RegionId,
    /// What would stop.
    pub subject: RiskSubject,
    /// The id of the unit, or of the application or service that has the data. Empty for the control plane.
    pub id: String,
    /// The name by which users know that resource.
    pub name: String,
    /// The scope of that resource.
    #[schema(value_type = String)]
    pub scope: Scope,
    /// How the resource would return, and what it could lose.
    pub cost: RegionCost,
}

/// A kind of state that a region's loss can stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RiskSubject {
    /// The control store, without which no unit fails over.
    ControlPlane,
    /// A unit's database.
    Unit,
    /// A service of the catalog, or an application's own members.
    Service,
    /// An application's volume.
    Volume,
    /// An application's bucket.
    Bucket,
}

/// How something returns after the loss of a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RegionCost {
    /// Two operators recover it from the other region, and give up the last writes.
    LastWrites,
    /// Two operators restore it in the other region, and give up the changes since its last backup.
    SinceBackup,
    /// It waits for the region. If the region is destroyed, only a backup is left.
    UntilReturn,
}
