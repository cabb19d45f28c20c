//! Opens the ports at which a program reaches its database, cache, bucket, callees and registry.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_program::environment::Ports;
use dujiang_service::sandbox::Network;
use nix::unistd::geteuid;
use tokio::task::JoinSet;

use crate::context::Context;
use crate::egress::{Egress, Endpoint};
use crate::program::Launch;
use crate::{bucket, cache, database, nacos, names, services};

const POSTGRESQL_PORT: u16 = 5_432;
const REDIS_PORT: u16 = 6_379;
/// The distance from a callee's port to the port at which Dubbo consumers call that callee with Triple.
const TRIPLE_PORT_OFFSET: u16 = 100;

/// What the endpoints of one instance are opened for.
pub(crate) struct Endpoints<'a> {
    pub(crate) context: &'a Arc<Context>,
    pub(crate) template: &'a InstanceTemplate,
    pub(crate) network: &'a Network,
    /// The directory with the application's configuration and secrets.
    pub(crate) settings: &'a Path,
    /// `None` in a Pod.
    pub(crate) launch: Option<&'a Launch>,
}

impl Endpoints<'_> {
    /// Opens all endpoints in the program's network, and returns their ports with the port of the program. The tasks that
    /// serve the endpoints are added to `tasks`.
    pub(crate) fn open(&self, tasks: &mut JoinSet<()>) -> io::Result<Ports> {
        let context = self.context;
        let shares_ports = self.launch.is_some() && !self.network.is_private();
        let mut ports = Ports::of(self.template);
        let bind = |port: &mut u16| {
            let listener = self.network.listen(if shares_ports { 0 } else { *port })?;
            *port = listener.local_addr()?.port();
            io::Result::Ok(listener)
        };

        tasks.spawn(context.clone().follow_routes());
        tasks.spawn(database::serve(context.clone(), bind(&mut ports.database)?));
        tasks.spawn(cache::serve(context.clone(), bind(&mut ports.cache)?));
        tasks.spawn(bucket::serve(context.clone(), bind(&mut ports.bucket)?));

        let egress = Egress::new(
            context.clone(),
            self.launch.is_none(),
            shares_ports.then(|| self.program_uid()),
        )?;
        for (service, port) in &mut ports.services {
            tasks.spawn(Endpoint::new(&egress, service).serve(bind(port)?));
        }

        names::redirect(self.network, self.template, &ports)?;

        // A member is a server, and may need the usual ports itself.
        let is_member = self.template.members.is_some();
        if !is_member {
            context
                .otlp
                .listen(self.network, self.launch.is_none(), tasks)?;
        }

        let has_usual_ports = !shares_ports && !is_member;
        if has_usual_ports {
            self.open_usual_ports(tasks)?;
            self.open_registry(&egress, &ports, tasks)?;
        }
        services::listen(context, self.template, self.network, has_usual_ports, tasks)?;

        // A program with `ports` may ignore `PORT`.
        if shares_ports && self.template.ports.is_empty() {
            drop(bind(&mut ports.program)?);
        }
        Ok(ports)
    }

    fn program_uid(&self) -> u32 {
        match self.launch.and_then(|launch| launch.sandbox.as_ref()) {
            Some(sandbox) if geteuid().is_root() => sandbox.uid,
            _ => geteuid().as_raw(),
        }
    }

    /// Lets a configuration that was written for one machine find the database and the cache. A port stays free for the
    /// program if the application has no such binding.
    fn open_usual_ports(&self, tasks: &mut JoinSet<()>) -> io::Result<()> {
        let bindings = self.context.bindings()?;

        if !bindings.passwords.is_empty() {
            tasks.spawn(database::serve(
                self.context.clone(),
                self.network.listen(POSTGRESQL_PORT)?,
            ));
        }
        if bindings.cache.is_some() || bindings.has_durable_cache {
            tasks.spawn(cache::serve(
                self.context.clone(),
                self.network.listen(REDIS_PORT)?,
            ));
        }
        Ok(())
    }

    /// Opens Nacos's ports, and the further endpoints that Dubbo needs.
    fn open_registry(
        &self,
        egress: &Arc<Egress>,
        ports: &Ports,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<()> {
        let mut endpoints = BTreeMap::new();
        for (service, &port) in &ports.services {
            let triple_port = port + TRIPLE_PORT_OFFSET;
            tasks.spawn(
                Endpoint::new(egress, service)
                    .for_triple()
                    .serve(self.network.listen(triple_port)?),
            );
            endpoints.insert(service.to_string(), nacos::Endpoints { port, triple_port });

            // In a URL such as dubbo://127.0.0.1:18100, Dubbo replaces the host by the instance's own address.
            if let Some(address) = self.network.own_address() {
                tasks.spawn(
                    Endpoint::new(egress, service).serve(self.network.listen_at(address, port)?),
                );
            }
        }

        nacos::listen(self.context, self.settings, endpoints, self.network, tasks)
    }
}
