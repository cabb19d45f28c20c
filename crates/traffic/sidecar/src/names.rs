//! The host names by which a program reaches its callees and its services, as on the network of Docker Compose.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_program::environment::Ports;
use dujiang_service::sandbox::Network;
use dujiang_types::AppId;

use crate::context::Context;
use crate::services;

/// The name and the address of each callee.
fn callees(template: &InstanceTemplate) -> impl Iterator<Item = (&str, Ipv4Addr)> {
    let addresses = (1..=u8::MAX).map(|number| Ipv4Addr::new(127, 65, 0, number));
    template.services.iter().map(AppId::as_str).zip(addresses)
}

/// The entries for the sandbox's `/etc/hosts`.
pub(crate) fn hosts(
    context: &Context,
    template: &InstanceTemplate,
) -> io::Result<Vec<(String, IpAddr)>> {
    let mut hosts: Vec<(String, IpAddr)> = callees(template)
        .map(|(name, address)| (name.to_owned(), address.into()))
        .collect();
    for (name, binding) in services::bindings(context, template)? {
        hosts.push((name, binding.routes.service_address().into()));
    }

    for (alias, name) in &template.aliases {
        let named = hosts.iter().find(|(known, _)| known == name);
        let address = named.map_or(Ipv4Addr::LOCALHOST.into(), |(_, address)| *address);
        hosts.push((alias.clone(), address));
    }
    Ok(hosts)
}

/// Leads every port of each callee's address to the sidecar's endpoint for that callee.
pub(crate) fn redirect(
    network: &Network,
    template: &InstanceTemplate,
    ports: &Ports,
) -> io::Result<()> {
    if !network.is_private() || template.services.is_empty() {
        return Ok(());
    }

    let endpoints = template
        .services
        .iter()
        .filter_map(|name| ports.services.get(name));
    let routes: Vec<_> = callees(template)
        .zip(endpoints)
        .map(|((_, address), port)| (address, *port))
        .collect();
    network.redirect(&routes)
}
