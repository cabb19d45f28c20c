//! The kinds that decide which requests reach an application: domains, APIs, policies and certificates.

pub mod backend;
pub mod domain;
pub mod policy;
pub mod publication;
pub mod tls_certificate;
