//! Both sides of the protocols that shorten the path from a gateway to the instances on its host.
//!
//! The protocols are optional. If one side does not know a protocol, the gateway sends ordinary HTTP/1.1 to the instance.

pub mod bypass;
pub mod multiplex;
