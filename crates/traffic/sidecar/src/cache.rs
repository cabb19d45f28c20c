//! The cache endpoint: connects the program to the primary of its durable cache, or else to the volatile cache on this
//! host.
//!
//! Whenever a unit arrives or leaves, the agent restarts the volatile cache, empty and with a new password. To verify
//! that the cache is of the generation that the routes imply, the sidecar first logs in with that generation's
//! password, as a user without permissions. The program then logs in itself.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::bindings::cache_generation;
use dujiang_pki::{AllowedPeers, ApplicationKey, Connector, Role};
use dujiang_redis::{Barrier, MemoryBudget, Relay};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_rustls::client::TlsStream;

use crate::context::{Context, RETRY_DELAY, Routes, accept};

/// How long the sidecar tries to connect the program to the volatile cache, which may be restarting, before it reports
/// the cache as unavailable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A relay to the application's durable cache, which admits the application's own program.
pub(crate) fn durable_relay(context: &Arc<Context>) -> Relay {
    let key = context.key.clone();
    let source = Arc::clone(context);

    Relay {
        identity: context.identity.clone(),
        is_password: Arc::new(move |text| key.is_token(text)),
        routes: context.cache_route.subscribe(),
        memory: MemoryBudget::default(),
        barrier: Barrier::default(),
        cache_key: Arc::new(move || Some(ApplicationKey(source.bindings().ok()?.cache_key))),
    }
}

pub(crate) async fn serve(context: Arc<Context>, listener: TcpListener) {
    let durable = durable_relay(&context);

    accept(listener, |mut client| {
        let durable = durable.clone();
        let context = context.clone();
        async move {
            // The bindings of a Pod can be older than its routes.
            let has_route = context.cache_route.borrow().is_some();
            if has_route
                || context
                    .bindings()
                    .is_ok_and(|bindings| bindings.has_durable_cache)
            {
                durable.serve(client).await;
            } else if let Err(error) = relay(&context, &mut client).await {
                let _ = client
                    .write_all(
                        format!("-TRYAGAIN the cache is unavailable: {error}\r\n").as_bytes(),
                    )
                    .await;
            }
        }
    })
    .await;
}

async fn relay(context: &Context, client: &mut TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    let address = context
        .bindings()?
        .cache
        .ok_or_else(|| io::Error::other("the application declares none"))?;
    let host = context
        .identity
        .name()
        .host()
        .ok_or_else(|| io::Error::other("the certificate names no host"))?;

    let generation = |routes: &Routes| {
        cache_generation(
            host,
            routes
                .iter()
                .filter(|(_, route)| route.is_local)
                .map(|(unit, route)| (unit, route.epoch)),
        )
    };

    let deadline = Instant::now() + CONNECT_TIMEOUT;
    let mut routes = context.routes.subscribe();
    let (current, mut server) = loop {
        let current = generation(&routes.borrow());
        // Such a request could store a value that it read before the unit moved.
        if context.has_stale_requests() {
            return Err(io::Error::other(
                "a request of an earlier epoch is still running",
            ));
        }

        match timeout_at(deadline, connect(context, address, &current)).await? {
            Ok(server) => break (current, server),
            Err(error) if Instant::now() + 2 * RETRY_DELAY > deadline => return Err(error),
            Err(_) => sleep(RETRY_DELAY).await,
        }
    };

    tokio::select! {
        biased;
        () = async { drop(routes.wait_for(|routes| generation(routes) != current).await) } => {}
        _ = copy_bidirectional(client, &mut server) => {}
    }
    Ok(())
}

async fn connect(
    context: &Context,
    address: SocketAddr,
    generation: &str,
) -> io::Result<TlsStream<TcpStream>> {
    let connector = Connector::new(&context.identity, AllowedPeers::roles(&[Role::Application]))
        .map_err(io::Error::other)?;
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;

    let mut stream = connector.connect(address.ip(), stream).await?;
    stream
        .write_all(
            format!(
                "AUTH sidecar {}\r\n",
                context.key.cache_password(generation)
            )
            .as_bytes(),
        )
        .await?;
    stream.flush().await?;

    let mut response = [0; 5];
    stream.read_exact(&mut response).await?;
    if &response == b"+OK\r\n" {
        Ok(stream)
    } else {
        Err(io::Error::other("it belongs to other epochs"))
    }
}
