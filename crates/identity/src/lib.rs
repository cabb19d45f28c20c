//! Who is who on a platform: a certificate authority of its own, short-lived certificates that say platform, data
//! center and role, and TLS 1.3 in which both ends show theirs.
//!
//! Between hosts there is no way to serve or to connect without an identity, and none to accept a peer whose role was not
//! named; within one, processes of the same user may also know each other by what the kernel says. People come with browsers, which are shown a certificate of the bank's own.

mod accept;
mod authority;
mod bundle;
mod clients;
mod error;
mod etcd;
mod expect;
mod identity;
mod issuer;
mod name;
mod near;
mod reload;
mod site;
mod tls;
mod token;

pub mod jwt;
pub mod testing;

pub use accept::{Acceptor, Peer};
pub use authority::{Authority, Folder, LIFETIME, Policy, ca_file};
pub use bundle::{Bundle, KeyRequest};
pub use clients::{Connector, client_of_others, client_of_site, http_client, plain_http_client};
pub use error::Error;
pub use etcd::EtcdFiles;
pub use expect::Expect;
pub use identity::{Identity, Stamp};
pub use issuer::{TokenIssuer, read_token_file};
pub use name::{AGENT_DATABASE_ROLE, Name, REPLICATION_DATABASE_ROLE, Role, STORE_COMMON_NAME};
pub use near::{NearListener, connect_near, welcome};
pub use reload::CertificateReloader;
pub use site::{SiteAcceptor, SiteCertificate};
pub use token::Token;
