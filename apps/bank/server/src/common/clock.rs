//! Civil time in China, which determines cut-offs and message dates.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};

/// The offset of China Standard Time from UTC. The offset is constant, because China has no daylight saving time.
const UTC_OFFSET_HOURS: i8 = 8;

/// The current civil time in China.
pub(crate) fn now_in_china() -> DateTime {
    in_china(Timestamp::now())
}

pub(crate) fn in_china(at: Timestamp) -> DateTime {
    at.to_zoned_datetime(TimeZone::fixed(Offset::constant(UTC_OFFSET_HOURS)))
        .datetime()
}
