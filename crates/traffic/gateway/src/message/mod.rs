//! The parts of HTTP messages: request heads and bodies, response heads, and the chunked coding.

pub(crate) mod chunked;
pub(crate) mod payload;
pub(crate) mod response_head;
pub(crate) mod sanitize;
mod spool;
