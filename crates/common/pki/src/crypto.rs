//! The TLS versions and the cryptography provider that the platform uses.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub(crate) const VERSIONS: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
