//! Addresses, DNS and rate limits: the network settings that several kinds share.

pub mod cidr;
pub mod dns;
pub mod proxies;
pub mod rate_limit;
pub mod s3_addressing;
