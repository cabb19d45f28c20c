//! The platform's public key infrastructure: root keys, short-lived certificates with SPIFFE IDs, mutual TLS 1.3,
//! join tokens, JWTs and derived database passwords.
//!
//! Every connection between hosts authenticates both ends and restricts the peer's role. Processes of one
//! user on one host may use Unix domain sockets instead. Browsers and customers use TLS without a client
//! certificate.

mod acceptor;
mod allowed_peers;
mod application_key;
mod bundle;
mod ca;
mod ca_key;
mod clients;
mod crypto;
mod engine;
mod error;
mod etcd;
mod host_key;
mod hsm;
mod identity;
mod issuer;
mod join_token;
mod key_store;
mod key_usage;
mod keyring;
mod listener;
mod peer;
mod pem;
mod public;
mod release_key;
mod reload;
mod revocation;
mod root_keys;
mod sealing;
mod spiffe;
mod storage_key;
mod tls;
mod trust_anchor;
mod uds;

pub mod jwt;
pub mod postgres;
mod postgres_frames;
pub mod testing;

pub use acceptor::Acceptor;
pub use allowed_peers::AllowedPeers;
pub use application_key::{ApplicationKey, ApplicationKeys};
pub use bundle::{Bundle, SigningRequest};
pub use ca::{CertificateAuthority, IssuancePolicy, LIFETIME, ca_file, write_ca_file};
pub use clients::{
    Connector, LimitedBody, anonymous_http_client, external_http_client, http_client,
    plain_http_client, read_limited,
};
pub use crypto::Fingerprint;
pub use dujiang_types::keys::{KeyName, Recipient};
pub use engine::{EngineCertificate, EngineIdentity};
pub use error::Error;
pub use etcd::{EtcdFiles, LoadedTrust};
pub use host_key::HostKey;
pub use hsm::{Hsm, HsmAlgorithm};
pub use identity::Identity;
pub use issuer::{TokenIssuer, read_token_credential, read_token_file};
pub use join_token::JoinToken;
pub use key_store::{KeyStore, recovery_key_file};
pub use keyring::{Keyring, credential_name};
pub use listener::TlsListener;
pub use peer::Peer;
pub use public::{PublicAcceptor, ServerCertificate, covers_hostname, earliest_validity};
pub use release_key::ReleaseKey;
pub use reload::CertificateReloader;
pub use revocation::{revoked_serial_numbers, serial_number_of};
pub use root_keys::{KeyMaterial, RootKeys};
pub use sealing::{SealingKey, seal};
pub use spiffe::{
    AGENT_DATABASE_ROLE, DBA_DATABASE_ROLE, MAINTENANCE_DATABASE_ROLE, READ_ONLY_DATABASE_ROLE,
    REPLICATION_DATABASE_ROLE, Role, STORE_COMMON_NAME, SpiffeId, application_dns_name,
};
pub use storage_key::StorageKey;
pub use tls::HostKeyCheck;
pub use trust_anchor::anchor_without_applications;
pub use uds::{UdsListener, accept_uds, connect_uds};
