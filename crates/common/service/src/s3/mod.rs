//! The parts of the S3 protocol that the S3 gateway and the client of backup repositories share.

pub mod signature;
pub mod xml;
