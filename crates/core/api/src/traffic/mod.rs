//! The kinds that decide which requests reach an application: APIs, policies and certificates.

pub mod backend;
pub mod policy;
pub mod publication;
pub mod tls_certificate;
