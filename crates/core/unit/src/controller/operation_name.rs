//! Names the operations that the unit controller creates.
//!
//! People read and type these names, so a name contains the unit's name and not its internal id. A name is also the
//! operation's key on the whole platform, although units in different scopes may have the same name. Outside the
//! built-in environment, the name therefore ends with a suffix, like the names of requested operations. For example,
//! the election of epoch 4 is `election-unit-1-4` for the built-in unit-1, and `election-web-4-5be07c19a2d3` for a
//! tenant's unit web.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use dujiang_api::unit::Unit;
use dujiang_types::scope::name_of;
use dujiang_types::{Epoch, OperationId};

/// The name prefix of a move that the controller has started to remedy a fault. The name of a move that an operator
/// requested starts with `move-` instead.
const RELOCATION_PREFIX: &str = "remedy-";
/// The maximum length of an operation's name, which is a DNS label.
const LEN_MAX: usize = 63;

/// The name of the operation that records the election of `epoch`. The name does not say "failover", because the winner
/// is not known yet.
pub(super) fn election(unit: &Unit, epoch: Epoch) -> Option<OperationId> {
    name("election-", unit, &epoch.to_string())
}

/// The name of an automatic move that starts now. An aborted move leaves the epoch unchanged, so the revision of the
/// unit's record makes the name unique.
pub(super) fn relocation(unit: &Unit) -> Option<OperationId> {
    let revision = unit.metadata.revision.0;
    name(RELOCATION_PREFIX, unit, &format!("{revision:x}"))
}

/// Whether `operation` is a move that the controller has started to remedy a fault.
pub(super) fn is_relocation(operation: &OperationId) -> bool {
    operation.as_str().starts_with(RELOCATION_PREFIX)
}

/// Builds `PREFIX NAME-SERIAL`, where `serial` distinguishes the operations of one unit. A suffix follows if the unit's
/// name alone does not identify the unit, or must be shortened.
fn name(prefix: &str, unit: &Unit, serial: &str) -> Option<OperationId> {
    let unit_name = name_of(unit.id());
    let plain = format!("{prefix}{unit_name}-{serial}");
    if unit_name == unit.id() && plain.len() <= LEN_MAX {
        return OperationId::new(plain).ok();
    }

    // The server draws the uid at random, so a tenant cannot choose a unit whose suffix is that of another tenant's
    // unit. The hash may change between releases, because a name is computed once and then stored.
    let mut hasher = DefaultHasher::new();
    (unit.id(), &unit.metadata.uid).hash(&mut hasher);
    let ending = format!("-{serial}-{:012x}", hasher.finish() >> 16);

    let room = LEN_MAX.saturating_sub(prefix.len() + ending.len());
    let shortened = unit_name.get(..room).unwrap_or(unit_name);
    let shortened = shortened.trim_end_matches('-');
    OperationId::new(format!("{prefix}{shortened}{ending}")).ok()
}
