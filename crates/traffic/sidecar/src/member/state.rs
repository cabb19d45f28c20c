//! What the tasks of a member's sidecar share: the member's identity, its view of the cluster, and its health.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::application::member_set::{
    CLUSTER_DIR, CLUSTER_SECRET, MemberConfiguration, MemberHealth, MemberSetSpec, MemberSetStatus,
};
use dujiang_api::bindings::{CONFIG_FILE, SECRETS_FILE};
use dujiang_members::{Heartbeat, MemberClient, MemberId};
use dujiang_pki::ApplicationKey;
use dujiang_program::variables::Variables;
use dujiang_service::files;
use dujiang_service::sandbox::{Mount, Network};
use dujiang_types::Secret;
use dujiang_types::scope::name_of;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::scripts::Scripts;
use super::volume::LocalVolume;
use crate::context::Context;
use crate::services::RELOAD_INTERVAL;

const CLUSTER_FILE: &str = "cluster.json";

/// What a member's sidecar knows before it creates the sandbox.
pub(crate) struct MemberSetup {
    context: Arc<Context>,
    spec: MemberSetSpec,
    start_timeout: Duration,
    memory_mib: Option<u32>,
    id: MemberId,
    view: MemberSetStatus,
    secret: Secret,
    settings: PathBuf,
    pub(crate) volume: LocalVolume,
}

impl MemberSetup {
    /// Reads the member's place in its cluster. `settings` is the directory with the application's configuration and
    /// secrets. Fails if the bindings do not assign this volume to this host.
    pub(crate) fn load(
        context: &Arc<Context>,
        template: &InstanceTemplate,
        settings: PathBuf,
        volume: LocalVolume,
    ) -> io::Result<Self> {
        let unassigned = || io::Error::other("this host has no member of the application");
        let spec = template.members.clone().ok_or_else(unassigned)?;
        let view = context.bindings()?.members.ok_or_else(unassigned)?;
        let index = context
            .identity
            .name()
            .host()
            .and_then(|host| view.routes.index_on(host))
            .filter(|index| view.routes.members[*index].volume == volume.number)
            .ok_or_else(unassigned)?;

        let mut secrets: Variables =
            files::read_json(&settings.join(SECRETS_FILE))?.unwrap_or_default();
        let secret = secrets
            .remove(CLUSTER_SECRET)
            .ok_or_else(|| io::Error::other("the cluster's secret is missing"))?;

        Ok(Self {
            context: Arc::clone(context),
            spec,
            start_timeout: template.start_timeout(),
            memory_mib: template.memory_mib,
            id: MemberId {
                index,
                volume: volume.number,
            },
            view,
            secret: Secret(secret),
            settings,
            volume,
        })
    }

    /// The name and address of each member, for the sandbox's `/etc/hosts`.
    pub(crate) fn hosts(&self) -> Vec<(String, IpAddr)> {
        self.view.routes.hosts(name_of(&self.context.name))
    }

    /// The mount through which the sandbox sees the cluster file.
    pub(crate) fn shared_mount(&self) -> Mount {
        Mount::read_only(self.volume.shared()).at(CLUSTER_DIR)
    }

    /// The variables that tell the server and the scripts which member they belong to.
    pub(crate) fn variables(&self) -> Variables {
        let index = self.id.index;
        let hosts = self.hosts();
        let addresses: Vec<String> = hosts
            .iter()
            .map(|(_, address)| address.to_string())
            .collect();

        let variables = [
            ("MEMBER_NAME", hosts[index].0.clone()),
            ("MEMBER_INDEX", index.to_string()),
            ("MEMBER_ADDRESS", addresses[index].clone()),
            ("MEMBER_ADDRESSES", addresses.join(",")),
            ("CLUSTER_NAME", name_of(&self.context.name).to_owned()),
            ("CLUSTER_UID", self.view.routes.uid.clone()),
            ("CLUSTER_SECRET", self.secret.0.clone()),
            ("CLUSTER_FILE", format!("{CLUSTER_DIR}/{CLUSTER_FILE}")),
        ];
        let memory = self.memory_mib.map(|mib| ("MEMORY_MIB", mib.to_string()));

        variables
            .into_iter()
            .chain(memory)
            .map(|(name, value)| (name.to_owned(), value))
            .collect()
    }

    /// Completes the member, once its sandbox exists.
    pub(crate) fn into_member(self, network: Network, scripts: Scripts) -> io::Result<Member> {
        let routes = self.view.routes.clone();
        let state = State {
            recovery: self.view.recovery.map_or(0, |recovery| recovery.number),
            parameters: files::read_json(&self.settings.join(CONFIG_FILE))?.unwrap_or_default(),
            view: self.view.clone(),
            health: None,
            is_stopping: false,
        };

        Ok(Member {
            peers: MemberClient::new(&self.context.identity, routes, Some(self.id))?,
            cluster_file: self.volume.shared().join(CLUSTER_FILE),
            context: self.context,
            spec: self.spec,
            start_timeout: self.start_timeout,
            id: self.id,
            key: ApplicationKey(self.secret),
            settings: self.settings,
            volume: self.volume,
            network,
            scripts,
            state: watch::Sender::new(state),
            configuration: Mutex::default(),
            silence: Mutex::default(),
        })
    }
}

/// The changing facts from which a member decides whom it admits.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct State {
    pub(super) view: MemberSetStatus,
    pub(super) parameters: Variables,
    /// The number of the recovery under which the server has started.
    pub(super) recovery: u32,
    /// The last result of the `status` script, and the time at which that result expires.
    pub(super) health: Option<(MemberHealth, Instant)>,
    pub(super) is_stopping: bool,
}

impl State {
    /// The member's heartbeat at the time `now`.
    pub(super) fn heartbeat(&self, single_writer: bool, now: Instant) -> Heartbeat {
        let health = match &self.health {
            _ if self.is_stopping => Some(MemberHealth::unready("the member is stopping")),
            Some((health, expiry)) if now < *expiry => Some(self.view.restrict(health.clone())),
            _ => None,
        };
        let serves = health
            .as_ref()
            .is_some_and(|health| health.serves(single_writer));

        Heartbeat {
            health,
            is_open: serves && self.view.is_initialized,
        }
    }
}

/// A running member.
pub(crate) struct Member {
    pub(super) context: Arc<Context>,
    pub(super) spec: MemberSetSpec,
    pub(super) start_timeout: Duration,
    pub(super) id: MemberId,
    pub(super) network: Network,
    pub(super) scripts: Scripts,
    pub(super) peers: MemberClient,
    pub(super) volume: LocalVolume,
    pub(super) cluster_file: PathBuf,
    pub(super) state: watch::Sender<State>,
    /// The outcome of the `configure` script, while this member has the duty to run the script.
    pub(super) configuration: Mutex<Option<MemberConfiguration>>,
    /// Why the last run of the `status` script gave no result.
    pub(super) silence: Mutex<Option<String>>,
    /// The cluster's secret, from which the callers' passwords are derived.
    key: ApplicationKey,
    settings: PathBuf,
}

impl Member {
    /// The address from which the server sees applications connect, and the server's own address.
    pub(crate) fn client_addresses(&self) -> (Ipv4Addr, Ipv4Addr) {
        let routes = self.view().routes;
        (
            routes.caller_address(),
            routes.member_address(self.id.index),
        )
    }

    pub(super) fn view(&self) -> MemberSetStatus {
        self.state.borrow().view.clone()
    }

    pub(super) fn heartbeat(&self) -> Heartbeat {
        self.state
            .borrow()
            .heartbeat(self.spec.single_writer, Instant::now())
    }

    /// The password of each application in `callers`, by the application's name.
    pub(super) fn accounts(&self, callers: &BTreeMap<String, String>) -> Variables {
        callers
            .iter()
            .map(|(name, uid)| (name.clone(), self.key.account_password(uid)))
            .collect()
    }

    /// Whether `text` is the password of a current caller, or the cluster's secret, which the scripts use.
    pub(super) fn is_password(&self, text: &str) -> bool {
        let accounts = self.accounts(&self.state.borrow().view.callers);
        let mut passwords = accounts.values().chain([&self.key.0.0]);
        passwords.any(|password| self.key.is_same_secret(text, password))
    }

    /// Stops admitting applications, and closes their connections.
    pub(super) fn close(&self) {
        self.state.send_modify(|state| state.is_stopping = true);
    }

    /// Completes as soon as `holds` is false. The condition is checked after each change of the state, and when the
    /// member's health expires.
    pub(super) async fn until_not(&self, holds: impl Fn(&State) -> bool) {
        let mut states = self.state.subscribe();
        loop {
            let expiry = {
                let state = states.borrow_and_update();
                if !holds(&state) {
                    return;
                }
                state.health.as_ref().map(|(_, expiry)| *expiry)
            };

            let future_expiry = expiry.filter(|expiry| *expiry > Instant::now());
            let next_check = future_expiry.unwrap_or_else(|| Instant::now() + RELOAD_INTERVAL);
            tokio::select! {
                _ = states.changed() => {}
                () = sleep_until(next_check) => {}
            }
        }
    }

    /// Follows the files that the agent writes. Returns the reason once the server must restart.
    pub(super) async fn follow_bindings(&self) -> &'static str {
        loop {
            sleep(RELOAD_INTERVAL).await;
            let Ok(Some(view)) = self.context.bindings().map(|bindings| bindings.members) else {
                continue;
            };
            let Ok(parameters) = files::read_json(&self.settings.join(CONFIG_FILE)) else {
                continue;
            };

            let own = view.routes.members.get(self.id.index);
            if own.is_none_or(|own| own.volume != self.id.volume) {
                return "the member has been replaced";
            }
            if view.recovery.map_or(0, |recovery| recovery.number) > self.state.borrow().recovery {
                return "restarting, because operators have accepted a loss";
            }

            self.peers.set_routes(&view.routes);
            self.state.send_if_modified(|state| {
                let next = State {
                    view,
                    parameters: parameters.unwrap_or_default(),
                    ..state.clone()
                };
                std::mem::replace(state, next) != *state
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_applications_only_while_a_fresh_status_allows_it() {
        let now = Instant::now();
        let expiry = now + Duration::from_secs(10);
        let ready = MemberHealth {
            ready: true,
            ..MemberHealth::default()
        };
        let mut state = State {
            view: MemberSetStatus::default(),
            parameters: Variables::new(),
            recovery: 0,
            health: Some((ready, expiry)),
            is_stopping: false,
        };
        assert!(!state.heartbeat(false, now).is_open);

        state.view.is_initialized = true;
        assert!(state.heartbeat(false, now).is_open);
        assert!(!state.heartbeat(true, now).is_open);
        assert_eq!(state.heartbeat(false, expiry), Heartbeat::default());

        state.is_stopping = true;
        assert!(!state.heartbeat(false, now).is_open);
    }
}
