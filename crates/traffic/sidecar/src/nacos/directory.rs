//! Decides which instances a program discovers under a service name. The code here does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dujiang_routing::discovery::{Callee, Callees};
use dujiang_types::{Code, Problem};

use crate::registrations::{
    Instance, Metadata, PROVIDER_PREFIX, Protocol, Provider, application_name,
};

/// 127.0.0.1 as one number. Dubbo replaces every host that starts with "127." by the address of a network interface, where
/// a Pod's sidecar must not listen.
const LOOPBACK_FOR_DUBBO: &str = "2130706433";
/// How long an interface stays known after its application has stopped listing the interface. One instance answers each
/// lookup, and that instance may still be registering while the other instances serve.
const PROVIDER_RETENTION: Duration = Duration::from_secs(30);
/// The most interfaces that are kept for one application.
const PROVIDERS_MAX: usize = 2_048;

/// The sidecar's ports for the calls to one application.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Endpoints {
    /// For HTTP, gRPC and Dubbo's own protocol.
    pub(crate) port: u16,
    pub(crate) triple_port: u16,
}

/// An application's providers by service name and protocol, each with the time at which the provider was last listed.
type Providers = BTreeMap<(String, Protocol), (Provider, Instant)>;

/// What the program may discover.
#[derive(Debug, Default)]
pub(super) struct Directory {
    /// The applications in `services`, by name.
    endpoints: BTreeMap<String, Endpoints>,
    /// The applications in `services` that exist, and that permit calls.
    callees: Callees,
    /// The Dubbo interfaces of each callee that has answered a lookup.
    providers: BTreeMap<String, Providers>,
}

impl Directory {
    pub(super) fn new(endpoints: BTreeMap<String, Endpoints>) -> Self {
        Self {
            endpoints,
            ..Self::default()
        }
    }

    pub(super) fn set_callees(&mut self, mut callees: Callees) {
        callees.retain(|name, _| self.endpoints.contains_key(name));
        self.providers
            .retain(|name, _| callees.get(name) == self.callees.get(name));
        self.callees = callees;
    }

    /// The names of the callees that can have Dubbo interfaces.
    pub(super) fn callees_to_look_up(&self) -> impl Iterator<Item = &String> {
        self.callees
            .iter()
            .filter(|(_, callee)| callee.answers_lookups)
            .map(|(name, _)| name)
    }

    /// Records the answer of `callee` to a lookup of its Dubbo interfaces.
    pub(super) fn set_providers(&mut self, callee: &str, mut listed: Vec<Provider>, now: Instant) {
        let Some(Callee { is_neighbor, .. }) = self.callees.get(callee) else {
            return;
        };

        // A program can register any interface. An application of another environment could thus receive the calls that
        // are meant for another callee, unless the consumer has named that application as the interface's group.
        if !is_neighbor && self.endpoints.len() > 1 {
            listed.retain(|provider| provider.service.rsplit(':').next() == Some(callee));
        }

        let providers = self.providers.entry(callee.to_owned()).or_default();
        providers.retain(|_, (_, listed_at)| now.duration_since(*listed_at) < PROVIDER_RETENTION);
        for provider in listed {
            let key = (provider.service.clone(), provider.protocol);
            if provider.service.starts_with(PROVIDER_PREFIX)
                && (providers.len() < PROVIDERS_MAX || providers.contains_key(&key))
            {
                providers.insert(key, (provider, now));
            }
        }
    }

    pub(super) fn service_names(&self) -> BTreeSet<String> {
        let interfaces = self
            .providers
            .values()
            .flat_map(BTreeMap::keys)
            .map(|(service, _)| service);
        self.callees.keys().chain(interfaces).cloned().collect()
    }

    /// The instances of `service`; none if the program may not call the service. Fails if several applications provide
    /// the same Dubbo interface.
    pub(super) fn instances(&self, service: &str) -> Result<Vec<Instance>, Problem> {
        if service.starts_with(PROVIDER_PREFIX) {
            return self.provider_instances(service);
        }

        let name = application_name(service);
        if !self.callees.contains_key(&name) {
            return Ok(Vec::new());
        }
        Ok(vec![Instance {
            ip: "127.0.0.1".to_owned(),
            port: self.endpoints[&name].port,
            metadata: Metadata::new(),
        }])
    }

    fn provider_instances(&self, service: &str) -> Result<Vec<Instance>, Problem> {
        let range = (service.to_owned(), Protocol::Dubbo)..=(service.to_owned(), Protocol::Triple);
        let owners: Vec<_> = self
            .providers
            .iter()
            .filter(|(_, providers)| providers.range(range.clone()).next().is_some())
            .collect();

        match owners[..] {
            [] => Ok(Vec::new()),
            [(name, providers)] => Ok(providers
                .range(range)
                .map(|(_, (provider, _))| provider_instance(provider, self.endpoints[name]))
                .collect()),
            [(first, _), (second, _), ..] => Err(Problem::new(
                Code::RequestInvalid,
                format!(
                    "both {first} and {second} provide {service}; give the providers different Dubbo groups, or remove one application from `services`"
                ),
            )),
        }
    }
}

fn provider_instance(provider: &Provider, endpoints: Endpoints) -> Instance {
    let mut metadata = provider.parameters.clone();
    metadata.insert("protocol".to_owned(), provider.protocol.as_str().to_owned());
    metadata.insert("category".to_owned(), "providers".to_owned());
    metadata
        .entry("path".to_owned())
        .or_insert_with(|| provider.interface().to_owned());

    let port = match provider.protocol {
        Protocol::Dubbo => endpoints.port,
        Protocol::Triple => endpoints.triple_port,
    };
    Instance {
        ip: LOOPBACK_FOR_DUBBO.to_owned(),
        port,
        metadata,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRICING: &str = "providers:shop.Pricing::";

    fn callees(names: &[&str]) -> Callees {
        let callee = |name: &str| Callee {
            uid: name.to_owned(),
            is_neighbor: name != "foreign",
            answers_lookups: true,
        };
        names
            .iter()
            .map(|name| ((*name).to_owned(), callee(name)))
            .collect()
    }

    /// The program declares `pricing` at port 1, `stock` at port 2 and `foreign` at port 3.
    fn directory(permitted: &[&str]) -> Directory {
        let declared = ["pricing", "stock", "foreign"].into_iter().zip(1..);
        let endpoints = declared.map(|(name, port)| {
            (
                name.to_owned(),
                Endpoints {
                    port,
                    triple_port: 0,
                },
            )
        });

        let mut directory = Directory::new(endpoints.collect());
        directory.set_callees(callees(permitted));
        directory
    }

    fn providers(service: &str) -> Vec<Provider> {
        vec![Provider {
            service: service.to_owned(),
            protocol: Protocol::Dubbo,
            parameters: Metadata::new(),
            port: 0,
        }]
    }

    fn port(directory: &Directory, service: &str) -> Option<u16> {
        Some(directory.instances(service).unwrap().first()?.port)
    }

    #[test]
    fn program_discovers_only_what_it_declares_and_may_call() {
        let mut directory = directory(&["pricing", "undeclared"]);
        directory.set_providers(
            "pricing",
            [providers(PRICING), providers("stock")].concat(),
            Instant::now(),
        );
        assert_eq!(
            ["PRICING", PRICING, "stock", "undeclared"].map(|name| port(&directory, name)),
            [Some(1), Some(1), None, None]
        );
        assert_eq!(
            Vec::from_iter(directory.service_names()),
            ["pricing", PRICING]
        );

        directory.set_callees(callees(&[]));
        assert_eq!(
            ["pricing", PRICING].map(|name| port(&directory, name)),
            [None, None]
        );
    }

    #[test]
    fn application_cannot_take_the_interface_of_another_application() {
        let now = Instant::now();
        let mut directory = directory(&["pricing", "stock", "foreign"]);

        let own_group = "providers:shop.Pricing::foreign";
        directory.set_providers("pricing", Vec::new(), now);
        directory.set_providers("stock", Vec::new(), now);
        directory.set_providers(
            "foreign",
            [providers(PRICING), providers(own_group)].concat(),
            now,
        );
        assert_eq!(port(&directory, PRICING), None);
        assert_eq!(port(&directory, own_group), Some(3));

        directory.set_providers("pricing", providers(PRICING), now);
        assert_eq!(port(&directory, PRICING), Some(1));

        directory.set_providers("stock", providers(PRICING), now);
        assert!(directory.instances(PRICING).is_err());
    }

    #[test]
    fn interface_outlasts_the_answer_of_a_starting_instance() {
        let now = Instant::now();
        let mut directory = directory(&["pricing"]);
        directory.set_providers("pricing", providers(PRICING), now);

        directory.set_providers("pricing", Vec::new(), now + PROVIDER_RETENTION / 2);
        assert_eq!(port(&directory, PRICING), Some(1));

        directory.set_providers("pricing", Vec::new(), now + PROVIDER_RETENTION);
        assert_eq!(port(&directory, PRICING), None);
    }
}
