//! Generates the configuration file of a cache server. The server's working directory is a subdirectory of the
//! directory with that file.

use std::net::SocketAddr;
use std::path::Path;

use dujiang_pki::ApplicationKey;
use dujiang_types::HostId;

use crate::credentials::Login;

/// The name of the file with a cache server's certificate, key and trusted CAs. The file lies beside the server's
/// configuration file.
pub const IDENTITY_FILE: &str = "identity.pem";
/// The name of a cache server's working directory, which holds the data.
pub const DATA_DIR: &str = "data";

const VALKEY: &str = "/usr/bin/valkey-server";
const REDIS: &str = "/usr/bin/redis-server";

/// The path of Valkey if that is installed, or else of Redis, which must have version 7.0 or later.
pub fn executable() -> &'static str {
    if Path::new(VALKEY).exists() {
        VALKEY
    } else {
        REDIS
    }
}

pub(crate) fn common_config(address: SocketAddr) -> String {
    format!(
        "bind {ip}\n\
         port 0\n\
         tls-port {port}\n\
         tls-protocols TLSv1.3\n\
         tls-cert-file ../{IDENTITY_FILE}\n\
         tls-key-file ../{IDENTITY_FILE}\n\
         tls-ca-cert-file ../{IDENTITY_FILE}\n\
         save \"\"\n\
         set-proc-title no\n\
         loglevel warning\n",
        ip = address.ip(),
        port = address.port(),
    )
}

/// The configuration of a member of a durable cache.
///
/// The server always starts as a replica without a reachable primary, and admits only its agent. Whatever data the
/// server has, it can therefore neither accept a write nor be copied until it is elected.
///
/// The default user is disabled, but still needs permissions: Redis 7.0 replays the transactions in the append-only
/// file as that user, and skips the commands that the user may not run.
pub fn durable_config(address: SocketAddr, host: &HostId, key: &ApplicationKey) -> String {
    format!(
        "{common}\
         appendonly yes\n\
         appendfsync always\n\
         maxmemory-policy noeviction\n\
         replicaof {ip} 0\n\
         bind-source-addr {ip}\n\
         tls-replication yes\n\
         replica-announce-ip {host}\n\
         repl-ping-replica-period 1\n\
         repl-diskless-sync-delay 0\n\
         repl-timeout 20\n\
         shutdown-timeout 3\n\
         protected-mode no\n\
         user default off ~* &* +@all -@admin\n\
         user {user} on >{password} ~* &* +@all\n",
        common = common_config(address),
        ip = address.ip(),
        user = Login::Agent.user(),
        password = Login::Agent.password(key),
    )
}
