//! The secret access key with which the requests of one connection must be signed.
//!
//! A sidecar states its program's key in the first request of a connection, before it relays anything. Anyone who
//! reaches the sidecar's port must therefore know that key, and the control plane does not need to distribute it.

use std::io;
use std::sync::{Arc, OnceLock};

use axum::http::HeaderMap;
use dujiang_api::storage::object_store::SECRET_KEY_HEADER;
use dujiang_pki::TlsListener;
use dujiang_service::http::{Handshake, Listener};
use dujiang_types::Secret;

/// The secret access key with which all S3 requests of one sidecar connection must be signed. The sidecar states it in
/// its first request, and the connection's requests share it as an HTTP extension.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConnectionKey(Arc<OnceLock<Option<Secret>>>);

impl ConnectionKey {
    /// Sets the connection's secret access key from a header of the sidecar's readiness probe. Only the first call has
    /// an effect, even without that header, so a program cannot replace the key later.
    pub(crate) fn set_from(&self, headers: &HeaderMap) {
        self.0.get_or_init(|| {
            let key = headers.get(SECRET_KEY_HEADER)?.to_str().ok()?;
            Some(Secret(key.to_owned()))
        });
    }

    pub(crate) fn get(&self) -> Option<Secret> {
        self.0.get()?.clone()
    }
}

/// The S3 gateway's listener for sidecars. It gives each accepted connection its own empty [`ConnectionKey`], for the
/// secret with which that connection's requests must be signed.
pub(crate) struct KeyedListener(pub(crate) TlsListener);

impl Listener for KeyedListener {
    async fn next_connection(&self) -> io::Result<Handshake> {
        let handshake = self.0.next_connection().await?;
        Ok(Box::pin(async move {
            let mut connection = handshake.await?;
            connection.extensions.insert(ConnectionKey::default());
            Ok(connection)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relayed_request_cannot_replace_the_key() {
        let key = ConnectionKey::default();
        for sender in ["sidecar", "intruder"] {
            let mut headers = HeaderMap::new();
            headers.insert(SECRET_KEY_HEADER, sender.parse().unwrap());
            key.set_from(&headers);
        }

        assert_eq!(key.get().unwrap().0, "sidecar");
    }
}
