//! What tells an instance apart from the other instances of its application: a host name, addresses and variables, all
//! derived from the instance's number.
//!
//! A Snowflake id holds a *data center* and a *worker* of five bits each, and two generators with the same pair produce
//! duplicates. MyBatis-Plus and Hutool take the data center from the last two bytes of the MAC address, and the worker
//! from the process ID or at random. The MAC address therefore carries the number's lowest five bits.

use std::net::Ipv4Addr;

use crate::variables::Variables;

/// The variable that holds an instance's number.
pub const NUMBER_VARIABLE: &str = "INSTANCE_NUMBER";

/// RFC 2544 reserves this range for benchmarks, so no destination has such an address.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
/// Leaves room for the number within the 63 characters of a DNS label.
const NAME_CHARS_MAX: usize = 57;
const SNOWFLAKE_VALUES: u16 = 32;

/// A number that no other live instance of the same application has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstanceNumber(pub u16);

impl InstanceNumber {
    /// The instance's host name, such as `shop-3`.
    pub fn host_name(self, application: &str) -> String {
        format!("{application:.NAME_CHARS_MAX$}-{}", self.0)
    }

    /// The address of the instance's host name.
    pub fn address(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + u32::from(self.0))
    }

    /// A locally administered MAC address.
    pub fn mac(self) -> [u8; 6] {
        let [high, low] = self.0.to_be_bytes();
        // The libraries use the bits 6 to 10 of the last two bytes. Equal bytes make the result independent of the order
        // in which a library reads them.
        let data_center = (low & 0b11) << 6 | (low >> 2) & 0b111;
        [0x02, 0x00, high, low, data_center, data_center]
    }

    /// The variables that tell the program its number.
    pub fn variables(self) -> Variables {
        [
            (NUMBER_VARIABLE, self.0),
            ("SNOWFLAKE_DATACENTER_ID", self.0 % SNOWFLAKE_VALUES),
            (
                "SNOWFLAKE_WORKER_ID",
                self.0 / SNOWFLAKE_VALUES % SNOWFLAKE_VALUES,
            ),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_string()))
        .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_address_selects_the_snowflake_data_center() {
        for number in 0..1_024 {
            let [.., low, high] = InstanceNumber(number).mac();
            assert_eq!((u16::from_le_bytes([low, high]) >> 6) % 32, number % 32);
        }
    }

    #[test]
    fn long_name_keeps_its_number() {
        let name = InstanceNumber(u16::MAX).host_name(&"a".repeat(100));
        assert!(name.len() == 63 && name.ends_with("a-65535"), "{name}");
    }
}
