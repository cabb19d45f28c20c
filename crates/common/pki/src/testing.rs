//! Test fixtures: an in-memory CA and an OIDC provider.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use dujiang_types::keys::KeyName;
use dujiang_types::{AppId, DcId, PlatformId};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use crate::bundle::Bundle;
use crate::ca::{CertificateAuthority, IssuancePolicy};
use crate::identity::Identity;
use crate::issuer::TokenIssuer;
use crate::key_store::KeyStore;
use crate::spiffe::{Role, SpiffeId};

/// A certificate authority for tests, which issues a certificate for any identity with the address 127.0.0.1.
#[derive(Debug, Clone)]
pub struct TestCa(KeyStore);

impl Default for TestCa {
    fn default() -> Self {
        Self::new("test")
    }
}

impl TestCa {
    /// Creates a test CA for the named platform, with new keys that are kept only in memory.
    pub fn new(platform: &str) -> Self {
        let platform = PlatformId::new(platform).expect("valid platform name");
        let generated = KeyStore::in_memory(&platform, IssuancePolicy::default());
        Self(generated.expect("generate the CA"))
    }

    /// A CA whose certificates expire after `lifetime_s` seconds.
    pub fn with_lifetime(lifetime_s: u64) -> Self {
        let platform = PlatformId::new("test").expect("valid platform name");
        let generated = KeyStore::in_memory(&platform, IssuancePolicy { lifetime_s });
        Self(generated.expect("generate the CA"))
    }

    /// A CA stored in `dir`, for tests with several processes.
    pub fn persisted_in(dir: &Path) -> Self {
        let platform = PlatformId::new("test").expect("valid platform name");
        Self(KeyStore::create(dir, &platform, IssuancePolicy::default()).expect("generate the CA"))
    }

    /// The key store that holds this test CA as its platform CA.
    pub fn keys(&self) -> &KeyStore {
        &self.0
    }

    /// The certificate authority that signs this fixture's test certificates.
    pub fn ca(&self) -> Arc<CertificateAuthority> {
        self.0.platform_ca()
    }

    /// An identity for a SPIFFE path such as `dc/a/agent`.
    pub fn identity(&self, path: &str) -> Identity {
        let name = self.name(path);
        let issued = Identity::from_keys(&self.0, KeyName::PlatformCa, &name, &addresses());
        issued.expect("issue the certificate")
    }

    /// Issues a test certificate with its key for a SPIFFE path such as `dc/a/agent`.
    pub fn bundle(&self, path: &str) -> Bundle {
        self.ca()
            .issue(&self.name(path), &addresses())
            .expect("issue the certificate")
    }

    /// Builds the SPIFFE ID in this test CA's platform for a path such as `dc/a/agent`. Panics if the path is invalid.
    pub fn name(&self, path: &str) -> SpiffeId {
        let text = format!("spiffe://{}/{path}", self.ca().platform());
        text.parse().expect("valid SPIFFE path")
    }

    /// Issues a test TLS identity for the process with `role` in the data center `dc`, valid for 127.0.0.1.
    pub fn in_dc(&self, dc: &DcId, role: Role) -> Identity {
        self.identity(&format!("dc/{dc}/{role}"))
    }

    /// Issues a test TLS identity for the instances of `application` in the data center `dc`, valid for 127.0.0.1.
    pub fn application(&self, dc: &DcId, application: &AppId) -> Identity {
        self.identity(&format!("dc/{dc}/application/{application}"))
    }

    /// Issues a server certificate for DNS names. Returns the certificate and its private key, both in PEM.
    pub fn server_certificate(&self, dns_names: &[&str]) -> [String; 2] {
        let key = crate::crypto::new_key_pair().expect("a key can be generated");
        let request = rcgen::CertificateParams::default()
            .serialize_request(&key)
            .and_then(|request| request.pem())
            .expect("a request can be encoded");
        let dns_names: Vec<String> = dns_names.iter().map(|name| (*name).to_owned()).collect();
        let certificate = self
            .ca()
            .sign_with_dns_names(&request, &self.name("dc/a/gateway"), &[], &dns_names)
            .expect("the request is valid");

        [certificate, key.serialize_pem()]
    }
}

fn addresses() -> [IpAddr; 1] {
    [Ipv4Addr::LOCALHOST.into()]
}

/// An OIDC provider on a loopback port that serves discovery and keys until it is dropped.
#[derive(Debug)]
pub struct TestProvider {
    /// The base URL at which this test provider listens, which is also the `iss` claim of its tokens.
    pub url: String,
    /// Issues access tokens that can be verified with the key that this test provider publishes.
    pub issuer: TokenIssuer,
    _server: tokio::task::JoinSet<()>,
}

impl TestProvider {
    /// Starts an OIDC provider for tests on a free loopback port, with a new signing key.
    pub async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port is free");
        let url = format!(
            "http://{}",
            listener.local_addr().expect("the listener is bound")
        );
        let issuer = TokenIssuer::generate(url.clone()).expect("a key can be generated");
        let discovery =
            serde_json::json!({"issuer": url, "jwks_uri": format!("{url}/keys")}).to_string();
        let keys = serde_json::json!(issuer.jwks()).to_string();
        let mut server = tokio::task::JoinSet::new();

        server.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let mut head = String::new();
                while stream
                    .read_line(&mut head)
                    .await
                    .is_ok_and(|length| length > 2)
                {}

                let body = match head.split(' ').nth(1) {
                    Some("/.well-known/openid-configuration") => &discovery,
                    Some("/keys") => &keys,
                    _ => continue,
                };
                let _ = stream
                    .write_all(format!("HTTP/1.0 200 OK\r\n\r\n{body}").as_bytes())
                    .await;
            }
        });

        Self {
            url,
            issuer,
            _server: server,
        }
    }
}
