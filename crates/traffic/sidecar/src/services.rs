//! The endpoints at which a program reaches the members of the services that its application uses.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::application::member_set::ServiceBinding;
use dujiang_members::{Destination, MemberClient, tune};
use dujiang_service::sandbox::Network;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::context::{Context, accept_up_to};

/// How often the bindings are read again, to follow the replacement of a member.
pub(crate) const RELOAD_INTERVAL: Duration = Duration::from_millis(500);
/// The most connections to one address and port. Further clients wait.
pub(crate) const CONNECTIONS_MAX: usize = 1_024;

/// The current bindings of the services that `template` uses, by name.
pub(crate) fn bindings(
    context: &Context,
    template: &InstanceTemplate,
) -> io::Result<BTreeMap<String, ServiceBinding>> {
    if template.uses.is_empty() {
        return Ok(BTreeMap::new());
    }

    let mut bindings = context.bindings()?.uses;
    bindings.retain(|name, _| template.uses.contains_key(name));
    Ok(bindings)
}

/// Listens in the program's network on the addresses of each service that `template` uses. The tasks that serve those
/// addresses are added to `endpoints`. With `has_usual_ports`, each port of a service is also opened on 127.0.0.1, for the
/// first service by name that has this port.
pub(crate) fn listen(
    context: &Arc<Context>,
    template: &InstanceTemplate,
    network: &Network,
    has_usual_ports: bool,
    endpoints: &mut JoinSet<()>,
) -> io::Result<()> {
    for (name, binding) in bindings(context, template)? {
        let routes = &binding.routes;
        let client = Arc::new(MemberClient::new(&context.identity, routes.clone(), None)?);

        let members = (0..routes.members.len())
            .map(|index| (routes.member_address(index), Destination::Member(index)));
        let localhost = has_usual_ports.then_some((Ipv4Addr::LOCALHOST, Destination::Any));
        let addresses = members
            .chain([(routes.service_address(), Destination::Any)])
            .chain(localhost);

        for (address, destination) in addresses {
            for &port in &binding.ports {
                let listener = match network.listen_at(address, port) {
                    Err(error)
                        if address == Ipv4Addr::LOCALHOST
                            && error.kind() == io::ErrorKind::AddrInUse =>
                    {
                        continue;
                    }
                    result => result?,
                };
                let client = Arc::clone(&client);
                endpoints.spawn(accept_up_to(
                    CONNECTIONS_MAX,
                    listener,
                    move |mut stream| {
                        let client = Arc::clone(&client);
                        async move {
                            if tune(&stream).is_ok() {
                                client.relay(&mut stream, destination, port).await;
                            }
                        }
                    },
                ));
            }
        }

        let context = Arc::clone(context);
        endpoints.spawn(async move {
            tokio::join!(client.watch(), follow(&context, &name, &binding, &client));
        });
    }

    Ok(())
}

/// Passes each change of a service's members to `client`. Never returns.
async fn follow(context: &Context, name: &str, initial: &ServiceBinding, client: &MemberClient) {
    loop {
        sleep(RELOAD_INTERVAL).await;

        // The program's password is valid only for the service that existed when the program started.
        if let Ok(bindings) = context.bindings()
            && let Some(binding) = bindings.uses.get(name)
            && binding.routes.uid == initial.routes.uid
        {
            client.set_routes(&binding.routes);
        }
    }
}
