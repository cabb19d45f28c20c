//! The applications' own TLS certificates, which the gateway holds only in memory.
//!
//! The routing table says which revision of a certificate serves which hostnames, and the gateway requests the revisions
//! that it lacks. For example, a team replaces revision 7 by revision 9. The gateway presents revision 7 until revision 9
//! has arrived. In contrast, a hostname that an application loses stops getting that application's certificate at once.

use std::collections::BTreeMap;
use std::sync::Mutex;

use dujiang_api::traffic::tls_certificate::GatewayCertificate;
use dujiang_pki::{PublicAcceptor, ServerCertificate};
use dujiang_routing::{CompiledTable, RoutingTable};
use dujiang_service::lock;

struct Loaded {
    received: GatewayCertificate,
    parsed: ServerCertificate,
}

/// The certificates that the gateway has received, and the acceptor that presents them to clients.
pub(crate) struct ApplicationCertificates {
    acceptor: PublicAcceptor,
    /// The certificates by the UID of their resource, so that a later application with the same name inherits nothing.
    loaded: Mutex<BTreeMap<String, Loaded>>,
}

impl ApplicationCertificates {
    pub(crate) fn new(acceptor: PublicAcceptor) -> Self {
        Self {
            acceptor,
            loaded: Mutex::default(),
        }
    }

    /// Whether the gateway has every certificate in the revision that `table` names.
    pub(crate) fn is_current(&self, table: &CompiledTable) -> bool {
        let loaded = lock(&self.loaded);
        let mut wanted = table
            .applications
            .iter()
            .filter_map(|application| application.certificate.as_ref());

        wanted.all(|route| {
            loaded
                .get(&route.uid)
                .is_some_and(|certificate| certificate.received.revision == route.revision)
        })
    }

    /// Keeps the received certificates whose revisions `table` names, and presents them on new connections.
    pub(crate) fn load(&self, table: &CompiledTable, certificates: Vec<GatewayCertificate>) {
        for received in certificates {
            let route = table
                .application(received.application.as_str())
                .and_then(|index| table.applications[index].certificate.as_ref());
            let Some(route) = route.filter(|route| route.revision == received.revision) else {
                continue;
            };

            match ServerCertificate::from_pem(&received.pem.0) {
                Ok(parsed) => {
                    lock(&self.loaded).insert(route.uid.clone(), Loaded { received, parsed });
                }
                Err(error) => {
                    tracing::error!(application = %received.application, %error, "cannot load the TLS certificate");
                }
            }
        }

        self.assign(table);
    }

    /// Assigns each certificate to the hostnames that its application owns in `table`, and forgets the certificates
    /// that `table` does not name.
    pub(crate) fn assign(&self, table: &CompiledTable) {
        let mut loaded = lock(&self.loaded);
        let mut previous = std::mem::take(&mut *loaded);
        let mut by_hostname = BTreeMap::new();

        for (index, application) in table.applications.iter().enumerate() {
            if let Some(route) = &application.certificate
                && let Some(certificate) = previous.remove(&route.uid)
            {
                for hostname in &route.hostnames {
                    if table
                        .owner(hostname)
                        .is_some_and(|(owner, _)| owner == index)
                    {
                        by_hostname.insert(hostname.clone(), certificate.parsed.clone());
                    }
                }
                loaded.insert(route.uid.clone(), certificate);
            }
        }

        self.acceptor.assign_certificates(by_hostname);
    }

    /// The certificates, with their private keys, that the table of a DMZ gateway names.
    pub(crate) fn named_in(&self, dmz_table: &RoutingTable) -> Vec<GatewayCertificate> {
        let loaded = lock(&self.loaded);
        dmz_table
            .applications
            .values()
            .filter_map(|route| loaded.get(&route.certificate.as_ref()?.uid))
            .map(|certificate| certificate.received.clone())
            .collect()
    }
}
