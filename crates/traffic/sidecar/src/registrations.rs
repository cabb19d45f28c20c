//! What the program has registered and published through its Nacos client, and the rules for both.
//!
//! The records stay in the memory of this one sidecar. A registration never decides where traffic goes: the registration
//! only tells this sidecar the program's Dubbo ports, and tells callers the parameters of the program's Dubbo interfaces.

use std::collections::BTreeMap;

use dujiang_types::{Code, Problem};
use serde::{Deserialize, Serialize};

/// The prefix of the service names of Dubbo interfaces, as in `providers:shop.Pricing:1.0.0:retail`.
pub(crate) const PROVIDER_PREFIX: &str = "providers:";
/// The most bytes that one instance registers and publishes in total.
pub(crate) const BYTES_MAX: usize = 16 << 20;
/// The bytes that are counted for each record and each parameter, in addition to the text.
const OVERHEAD_BYTES: usize = 128;
/// The metadata of Dubbo's application-level registration that lists the port of each protocol.
const ENDPOINTS_KEY: &str = "dubbo.endpoints";
/// The parameters that differ between the instances of one release. A caller has one endpoint for all instances.
const INSTANCE_PARAMETERS: [&str; 5] = ["timestamp", "pid", "bind.ip", "bind.port", "ipv6"];

pub(crate) type Metadata = BTreeMap<String, String>;

/// One of Dubbo's protocols.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    Dubbo,
    #[serde(rename = "tri")]
    Triple,
}

impl Protocol {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Dubbo => "dubbo",
            Self::Triple => "tri",
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        [Self::Dubbo, Self::Triple]
            .into_iter()
            .find(|protocol| protocol.as_str() == name)
    }
}

/// An instance of a service, as Nacos's clients register and discover it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Instance {
    pub(crate) ip: String,
    pub(crate) port: u16,
    #[serde(deserialize_with = "without_nulls")]
    pub(crate) metadata: Metadata,
}

/// Java's maps can contain null values.
fn without_nulls<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Metadata, D::Error> {
    let entries = BTreeMap::<String, Option<String>>::deserialize(deserializer)?;
    Ok(entries
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect())
}

/// A Dubbo interface that a program serves with one protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Provider {
    /// The Nacos service name, which starts with [`PROVIDER_PREFIX`].
    pub(crate) service: String,
    pub(crate) protocol: Protocol,
    /// The parameters that consumers inherit, such as `timeout` and `retries`.
    pub(crate) parameters: Metadata,
    #[serde(skip)]
    pub(crate) port: u16,
}

impl Provider {
    fn new(service: &str, protocol: Protocol, port: u16, mut parameters: Metadata) -> Self {
        parameters.retain(|name, _| !INSTANCE_PARAMETERS.contains(&name.as_str()));
        Self {
            service: service.to_owned(),
            protocol,
            parameters,
            port,
        }
    }

    pub(crate) fn interface(&self) -> &str {
        self.service.split(':').nth(1).unwrap_or_default()
    }
}

/// The service definition that a Dubbo provider publishes for each interface.
#[derive(Deserialize)]
struct Definition {
    #[serde(deserialize_with = "without_nulls")]
    parameters: Metadata,
}

#[derive(Deserialize)]
struct Endpoint {
    protocol: String,
    port: u16,
}

/// The name of the application that a Nacos service name stands for. For example, `Order_Service` is `order-service`.
pub(crate) fn application_name(service: &str) -> String {
    service.to_ascii_lowercase().replace(['_', '.'], "-")
}

/// The registrations and publications of one instance.
#[derive(Debug, Default)]
pub(crate) struct Registrations {
    /// Whether a Nacos client of the program has connected.
    pub(crate) has_client: bool,
    instances: BTreeMap<String, Vec<Instance>>,
    /// Dubbo's metadata, by group and data id.
    publications: BTreeMap<(String, String), String>,
    /// The parameters in the published service definitions, by the service name of the interface.
    definitions: BTreeMap<String, Metadata>,
    /// Derived from `instances` and `definitions`.
    providers: Vec<Provider>,
}

impl Registrations {
    /// Replaces the instances of `service` that the application `own` has registered. No instances deregister the service.
    pub(crate) fn register(
        &mut self,
        own: &str,
        service: &str,
        instances: Vec<Instance>,
    ) -> Result<(), Problem> {
        instances
            .iter()
            .try_for_each(|instance| check_name(own, service, instance))?;

        if instances.is_empty() {
            self.instances.remove(service);
        } else {
            self.check_space(registration_bytes(service, &instances))?;
            self.instances.insert(service.to_owned(), instances);
        }

        self.derive_providers();
        Ok(())
    }

    /// Stores one document of Dubbo's metadata for the application `own`, or removes the document. Refuses all other
    /// documents, because configuration changes only through the control plane, with approval and an audit record.
    pub(crate) fn publish(
        &mut self,
        own: &str,
        group: &str,
        data_id: &str,
        content: Option<String>,
    ) -> Result<(), Problem> {
        let definition = data_id.rsplit_once(":provider:");
        let is_revision =
            has_own_prefix(own, data_id) && group.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !(group == "mapping"
            || is_revision
            || definition.is_some()
            || data_id.contains(":consumer:"))
        {
            return Err(Problem::new(
                Code::Forbidden,
                "a program can publish only Dubbo's metadata; change configuration with `dujiang config`",
            ));
        }

        let key = (group.to_owned(), data_id.to_owned());
        let Some(content) = content else {
            self.publications.remove(&key);
            return Ok(());
        };
        self.check_space(group.len() + data_id.len() + content.len())?;

        if let Some((interface, _)) = definition
            && let Ok(Definition { parameters }) = serde_json::from_str(&content)
        {
            self.definitions
                .insert(format!("{PROVIDER_PREFIX}{interface}"), parameters);
            self.derive_providers();
        }
        self.publications.insert(key, content);
        Ok(())
    }

    pub(crate) fn publication(&self, group: &str, data_id: &str) -> Option<&String> {
        self.publications
            .get(&(group.to_owned(), data_id.to_owned()))
    }

    /// The registered instances, by service name.
    pub(crate) fn instances(&self) -> &BTreeMap<String, Vec<Instance>> {
        &self.instances
    }

    pub(crate) fn providers(&self) -> &[Provider] {
        &self.providers
    }

    /// Whether Spring Cloud has registered the program, which means that the program has a web server.
    pub(crate) fn has_web_server(&self) -> bool {
        self.instances.iter().any(|(service, instances)| {
            !service.contains(':')
                && instances
                    .iter()
                    .any(|instance| !instance.metadata.contains_key(ENDPOINTS_KEY))
        })
    }

    /// The port on which the program serves `interface`. If the program has registered no interface yet, the
    /// error lets a gateway try another instance.
    pub(crate) fn port(&self, protocol: Protocol, interface: &str) -> Result<u16, Problem> {
        let serves = |provider: &&Provider| {
            provider.protocol == protocol
                && (provider.interface() == interface
                    || provider
                        .parameters
                        .get("path")
                        .is_some_and(|path| path == interface))
        };

        self.providers
            .iter()
            .find(serves)
            .map(|provider| provider.port)
            .ok_or_else(|| {
                let protocol = protocol.as_str();
                let code = if self.providers.is_empty() {
                    Code::UnitUnavailable
                } else {
                    Code::RouteUnknown
                };
                Problem::new(
                    code,
                    format!(
                        "the application has not registered {interface} for the protocol {protocol}"
                    ),
                )
            })
    }

    /// The service paths under which the program exports `interface`. A path is the interface's name, unless the program
    /// has registered another path.
    pub(crate) fn service_paths(&self, interface: &str) -> Vec<String> {
        if !self.has_client {
            return vec![interface.to_owned()];
        }

        self.providers
            .iter()
            .filter(|provider| provider.interface() == interface)
            .map(|provider| {
                provider
                    .parameters
                    .get("path")
                    .map_or(interface, String::as_str)
                    .to_owned()
            })
            .collect()
    }

    fn derive_providers(&mut self) {
        let mut providers = Vec::new();
        let mut endpoints: Vec<Endpoint> = Vec::new();
        for (service, instances) in &self.instances {
            for Instance { port, metadata, .. } in instances {
                if service.starts_with(PROVIDER_PREFIX)
                    && let Some(protocol) = protocol_of(metadata)
                {
                    providers.push(Provider::new(service, protocol, *port, metadata.clone()));
                } else if let Some(list) = metadata.get(ENDPOINTS_KEY) {
                    endpoints = serde_json::from_str(list).unwrap_or_default();
                }
            }
        }

        // With `register-mode: instance`, Dubbo registers only the application. The definitions then name the interfaces.
        if providers.is_empty() {
            for (service, parameters) in &self.definitions {
                let port = parameters
                    .get("bind.port")
                    .and_then(|port| port.parse().ok());
                let endpoint = endpoints
                    .iter()
                    .find(|endpoint| Some(endpoint.port) == port);
                providers.extend(endpoint.and_then(|endpoint| {
                    Some(Provider::new(
                        service,
                        Protocol::parse(&endpoint.protocol)?,
                        endpoint.port,
                        parameters.clone(),
                    ))
                }));
            }
        }

        self.providers = providers;
    }

    fn check_space(&self, added_bytes: usize) -> Result<(), Problem> {
        let registered = self
            .instances
            .iter()
            .map(|(service, instances)| registration_bytes(service, instances));
        let defined = self
            .definitions
            .iter()
            .map(|(service, parameters)| service.len() + metadata_bytes(parameters));
        let published = self.publications.iter().map(|((group, data_id), content)| {
            OVERHEAD_BYTES + group.len() + data_id.len() + content.len()
        });

        if registered.chain(defined).chain(published).sum::<usize>() + added_bytes > BYTES_MAX {
            return Err(Problem::new(
                Code::RequestTooLarge,
                "an instance can register and publish at most 16 MiB",
            ));
        }
        Ok(())
    }
}

fn registration_bytes(service: &str, instances: &[Instance]) -> usize {
    instances
        .iter()
        .map(|instance| service.len() + instance.ip.len() + metadata_bytes(&instance.metadata))
        .sum()
}

fn metadata_bytes(metadata: &Metadata) -> usize {
    metadata.iter().fold(OVERHEAD_BYTES, |sum, (key, value)| {
        sum + OVERHEAD_BYTES + key.len() + value.len()
    })
}

fn protocol_of(metadata: &Metadata) -> Option<Protocol> {
    Protocol::parse(metadata.get("protocol")?)
}

/// Whether `name` is the application's name, perhaps with a suffix as in `pricing-dubbo`.
fn has_own_prefix(own: &str, name: &str) -> bool {
    application_name(name)
        .strip_prefix(own)
        .is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('-'))
}

fn check_name(own: &str, service: &str, instance: &Instance) -> Result<(), Problem> {
    if service.starts_with(PROVIDER_PREFIX) {
        return protocol_of(&instance.metadata).map(drop).ok_or_else(|| {
            Problem::new(
                Code::RequestInvalid,
                format!("{service} must use the protocol dubbo or tri"),
            )
        });
    }

    // Dubbo's application often has a suffix, to keep it apart from Spring Cloud's registration of the same program.
    let is_dubbo_application =
        instance.metadata.contains_key(ENDPOINTS_KEY) && has_own_prefix(own, service);
    if application_name(service) == own || is_dubbo_application || service.starts_with("consumers:")
    {
        return Ok(());
    }

    Err(Problem::new(
        Code::Forbidden,
        format!(
            "the application {own} cannot register as {service}; its name in dujiang.yaml must equal spring.application.name and dubbo.application.name"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn instances(port: u16, metadata: &Value) -> Vec<Instance> {
        serde_json::from_value(json!([{"port": port, "metadata": metadata}])).unwrap()
    }

    #[test]
    fn application_registers_only_its_own_names() {
        for (service, metadata, is_allowed) in [
            ("order-service", json!({"IPv6": null}), true),
            ("Order_Service", json!({}), true),
            ("stock", json!({}), false),
            ("order-service-admin", json!({}), false),
            (
                "order-service-dubbo",
                json!({"dubbo.endpoints": "[]"}),
                true,
            ),
            ("stock", json!({"dubbo.endpoints": "[]"}), false),
            ("providers:shop.Orders::", json!({"protocol": "tri"}), true),
            ("providers:shop.Orders::", json!({"protocol": "rmi"}), false),
        ] {
            let result = Registrations::default().register(
                "order-service",
                service,
                instances(1, &metadata),
            );
            assert_eq!(result.is_ok(), is_allowed, "{service} {metadata}");
        }
    }

    #[test]
    fn program_publishes_only_bounded_metadata() {
        for (group, data_id, bytes, is_allowed) in [
            ("mapping", "shop.Pricing", 1, true),
            ("dubbo", "shop.Pricing:::provider:pricing", 1, true),
            ("9e107d9d372bb6826bd81d3542a419d6", "pricing", 1, true),
            ("DEFAULT_GROUP", "pricing.yaml", 1, false),
            ("mapping", "shop.Pricing", BYTES_MAX, false),
        ] {
            let result = Registrations::default().publish(
                "pricing",
                group,
                data_id,
                Some("x".repeat(bytes)),
            );
            assert_eq!(result.is_ok(), is_allowed, "{group} {data_id}");
        }
    }

    #[test]
    fn application_level_registration_yields_its_interfaces() {
        let definition = json!({"parameters": {"bind.port": "50051", "retries": "0", "pid": "7"}});
        let endpoints =
            json!([{"protocol": "dubbo", "port": 20880}, {"protocol": "tri", "port": 50051}]);
        let application = instances(20880, &json!({"dubbo.endpoints": endpoints.to_string()}));

        let mut registrations = Registrations::default();
        registrations
            .publish(
                "pricing",
                "dubbo",
                "shop.Pricing:1.0::provider:pricing",
                Some(definition.to_string()),
            )
            .unwrap();
        registrations
            .register("pricing", "pricing", application)
            .unwrap();

        assert_eq!(
            registrations
                .port(Protocol::Triple, "shop.Pricing")
                .unwrap(),
            50051
        );
        assert!(registrations.port(Protocol::Dubbo, "shop.Pricing").is_err());
        assert_eq!(
            json!(registrations.providers()),
            json!([{"service": "providers:shop.Pricing:1.0:", "protocol": "tri", "parameters": {"retries": "0"}}])
        );
    }
}
