//! Closes a unit to its application, and reopens it. Unlike a handover, a closure has no timeout and survives failovers.

use dujiang_api::unit::{Closure, UnitStatus};

/// Makes gateways reject the unit's requests, and its fence admit no slot. A closed unit keeps its earlier closure.
pub fn close(status: &mut UnitStatus, closure: Closure) {
    if status.closed.is_none() {
        status.closed = Some(closure);
        status.ownership.get_or_insert_default().generation += 1;
    }
}

/// Makes the fence admit the unit's slots again.
pub fn reopen(status: &mut UnitStatus) {
    if status.closed.take().is_some() {
        status.ownership.get_or_insert_default().generation += 1;
    }
}
