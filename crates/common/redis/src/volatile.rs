//! A host's own cache, which evicts keys and admits only the sidecars that know its generation.

use std::io::ErrorKind;
use std::net::SocketAddr;

use dujiang_api::application::features::KeyspaceEvents;
use dujiang_pki::{ApplicationKey, Identity};
use dujiang_types::Secret;

use crate::config::{IDENTITY_FILE, common_config};
use crate::connection::Connection;
use crate::credentials::{Login, replace_passwords};
use crate::error::Error;

/// The settings of a volatile cache: a Redis or Valkey server on one host that is neither replicated nor saved, and
/// evicts keys when it is full.
#[derive(Debug, Clone)]
pub struct VolatileCache {
    /// The address on which the cache server listens.
    pub address: SocketAddr,
    /// How much memory the cache may use for its data, in MiB. At this limit, the server evicts the least recently used
    /// keys.
    pub memory_mib: u32,
    /// The keyspace notifications that the server publishes.
    pub keyspace_events: KeyspaceEvents,
    /// Identifies the cache's content. The generation changes with the set of units whose home is this host.
    pub generation: String,
    /// The application's key on this host, from which the cache passwords of the agent, the sidecar and the program are
    /// derived.
    pub local_key: ApplicationKey,
    /// The trusted versions of the application's own key, with which `dujiang app run` connects.
    pub keys: Vec<ApplicationKey>,
}

impl VolatileCache {
    /// The key from which the agent's password is derived. The key depends on the generation, so that a reload never
    /// admits sidecars to the content of an earlier generation.
    fn agent_key(&self) -> ApplicationKey {
        let label = format!("volatile/agent/{}", self.generation);
        ApplicationKey(Secret(self.local_key.cache_password(&label)))
    }

    /// The lines of the cache server's configuration file that take effect only at startup. If this text changes, the
    /// server must be restarted rather than reloaded.
    pub fn static_config(&self) -> String {
        format!(
            "{common}\
             maxmemory {memory_mib}mb\n\
             maxmemory-policy allkeys-lru\n\
             notify-keyspace-events \"{events}\"\n\
             user {user} on >{password} -@all +config|set +acl|setuser\n",
            common = common_config(self.address),
            memory_mib = self.memory_mib,
            events = self.keyspace_events.flags(),
            user = Login::Agent.user(),
            password = Login::Agent.password(&self.agent_key()),
        )
    }

    /// Returns the names and Redis ACL rules, with passwords, of the two users as which the application's program and
    /// its sidecar log in to the cache.
    fn users(&self) -> [String; 2] {
        let keys = || self.keys.iter().chain([&self.local_key]);
        let tokens = replace_passwords(keys().map(ApplicationKey::token));
        let passwords = replace_passwords(keys().map(|key| key.cache_password(&self.generation)));

        [
            format!("default on {tokens} allkeys allchannels +@all -@admin -migrate +config|get"),
            format!("sidecar on {passwords} -@all"),
        ]
    }

    /// The complete text of the volatile cache server's configuration file, including its users' passwords.
    pub fn config(&self) -> String {
        let users = self.users().map(|user| format!("user {user}\n"));
        self.static_config() + &users.concat()
    }

    /// Gives the running server its current passwords and certificate, while keeping its connections and content. A
    /// server that is not running reads them when it starts.
    ///
    /// # Errors
    /// Fails if the server hangs or no longer trusts `identity`. The server must then be restarted.
    pub async fn reload(&self, identity: &Identity) -> Result<(), Error> {
        let opened =
            Connection::open(identity, &self.agent_key(), self.address, Login::Agent).await;
        let mut connection = match opened {
            Err(Error::Io(error)) if error.kind() == ErrorKind::ConnectionRefused => return Ok(()),
            opened => opened?,
        };

        for user in self.users() {
            connection.run(&format!("ACL SETUSER {user}")).await?;
        }
        connection
            .run(&format!("CONFIG SET tls-cert-file ../{IDENTITY_FILE}"))
            .await
            .map(drop)
    }
}
