//! A worker's event loop: accepts connections, performs TLS handshakes and adopts new routing tables.

mod http2;

use std::io;
use std::rc::Rc;

use dujiang_pki::Role;
use dujiang_service::proxy_protocol;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::either::Either;

use crate::downstream::{ClientIo, ClientState, ClientStream, accept_tls, websocket, without_tls};
use crate::limits::{HEAD_BYTES_MAX, TICK};
use crate::request;
use crate::worker::{ConnectionGuard, Worker, WorkerConfig};

/// The sockets on which one worker thread accepts connections.
pub(crate) struct Listeners {
    /// One listener for clients on each of the host's addresses.
    pub(crate) clients: Vec<std::net::TcpListener>,
    /// The listener for other gateways and local applications; `None` in a DMZ gateway.
    pub(crate) mesh: Option<std::net::TcpListener>,
}

/// If the connection comes from a load balancer that uses the PROXY protocol, reads the header and takes the client's
/// address from it. The header timeout covers the wait.
async fn read_proxy_header(
    worker: &Worker,
    stream: &mut TcpStream,
    client: &ClientState,
) -> io::Result<()> {
    let peer = client.peer.get().ip();
    let is_load_balancer = worker
        .view()
        .is_some_and(|view| view.compiled.proxies().sends_proxy_header(peer));

    if is_load_balancer && let Some(address) = proxy_protocol::read_header(stream).await? {
        client.peer.set(address);
    }
    Ok(())
}

async fn serve(
    guard: ConnectionGuard,
    mut stream: TcpStream,
    client: Rc<ClientState>,
    is_mesh: bool,
) {
    let worker = guard.worker.clone();
    if !is_mesh && let Err(error) = read_proxy_header(&worker, &mut stream, &client).await {
        tracing::debug!(peer = %client.peer.get(), %error, "cannot read the PROXY protocol header");
        if error.kind() == io::ErrorKind::InvalidData {
            worker.counts.proxy_headers_invalid.add(1);
        }
        return;
    }

    let stream = if is_mesh {
        // The header timeout also covers the handshake.
        match worker.tls.mesh.accept(stream).await {
            Ok((stream, peer)) => {
                if let Some(host) = peer.name.host() {
                    client.host.get_or_init(|| host.clone());
                }

                if peer.name.role() == Role::Gateway {
                    client.mark_gateway();
                } else if peer.name.role() == Role::DmzGateway {
                    client.mark_dmz_gateway();
                } else {
                    client
                        .application
                        .get_or_init(|| peer.name.subject().unwrap_or_default().to_owned());
                    client
                        .application_uid
                        .get_or_init(|| peer.name.uid().to_owned());
                }

                Either::Right(Box::new(stream))
            }
            Err(error) => {
                tracing::debug!(peer = %client.peer.get(), %error, "mesh handshake failed");
                return;
            }
        }
    } else if let Some(acceptor) = &worker.tls.clients {
        match accept_tls(acceptor, worker.tls.sm_tls.as_ref(), stream, &client).await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::debug!(peer = %client.peer.get(), %error, "TLS handshake failed");
                worker.counts.handshakes_failed.add(1);
                return;
            }
        }
    } else {
        without_tls(stream)
    };

    let result = match stream {
        Either::Right(stream) if stream.get_ref().1.alpn_protocol() == Some(b"h2") => {
            // On the mesh port, a stream can inherit only the identity of an application.
            if is_mesh && client.application.get().is_none() {
                return;
            }

            Box::pin(http2::serve(&worker, &client, stream))
                .await
                .map_err(io::Error::other)
        }
        stream => serve_http1(&worker, &client, stream).await,
    };
    if let Err(error) = result {
        tracing::debug!(peer = %client.peer.get(), %error, "client connection failed");
    }
    if client.was_malformed() {
        worker.counts.malformed.add(1);
    }

    drop(guard);
}

/// Serves the HTTP/1.1 requests of one client connection until it closes. After a protocol switch, as to WebSocket,
/// copies bytes in both directions between the client and the upstream.
async fn serve_http1(
    worker: &Rc<Worker>,
    client: &Rc<ClientState>,
    stream: ClientStream,
) -> io::Result<()> {
    let io = TokioIo::new(ClientIo::new(stream, client.clone()));
    let service = service_fn(|request| request::serve(worker.clone(), client.clone(), request));
    let mut connection = http1::Builder::new()
        .max_buf_size(HEAD_BYTES_MAX)
        .header_read_timeout(None) // enforced by the sweep
        .serve_connection(io, service);
    (&mut connection).await.map_err(io::Error::other)?;

    let Some(upstream) = client.tunnel.take() else {
        return Ok(());
    };

    let parts = connection.into_parts();
    let mut upstream = upstream.into_stream();
    let mut downstream = parts.io.into_inner();
    downstream.is_tunnel = true;
    if let Some(bytes_max) = client.websocket_bytes_max.get() {
        let relay = websocket::relay(client, downstream, &parts.read_buf, upstream, bytes_max);
        return Box::pin(relay).await;
    }

    upstream.write_all(&parts.read_buf).await?;
    upstream.flush().await?;
    copy_bidirectional(&mut downstream, &mut upstream)
        .await
        .map(drop)
}

async fn accept(worker: Rc<Worker>, listener: TcpListener, is_mesh: bool) {
    loop {
        worker.wait_for_capacity().await;
        match listener.accept().await {
            Ok((stream, peer)) => {
                // Responses are written in one piece, so Nagle's algorithm would only add latency.
                if stream.set_nodelay(true).is_ok() {
                    worker.counts.connections_total.add(1);
                    let (client, guard) = worker.register(peer, is_mesh);
                    let task =
                        tokio::task::spawn_local(serve(guard, stream, client.clone(), is_mesh));
                    client.set_task(task.abort_handle());
                }
            }
            Err(error) => {
                // Usually file descriptor exhaustion; back off instead of spinning.
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(TICK).await;
            }
        }
    }
}

/// Runs the event loop of one worker thread until shutdown: accepts connections on the client and mesh listeners,
/// adopts new routing tables, and enforces connection timeouts. At shutdown, waits a limited time for the requests in
/// flight.
pub(crate) async fn run(
    config: WorkerConfig,
    Listeners { clients, mesh }: Listeners,
) -> std::io::Result<()> {
    let mut table = config.table.clone();
    let mut stop = config.stop.clone();
    let worker = Worker::new(config);
    let spawn = |listener, is_mesh| {
        TcpListener::from_std(listener)
            .map(|listener| tokio::task::spawn_local(accept(worker.clone(), listener, is_mesh)))
    };

    let mut listeners = Vec::new();
    for listener in clients {
        listeners.push(spawn(listener, false)?);
    }
    if let Some(mesh) = mesh {
        listeners.push(spawn(mesh, true)?);
    }

    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let newest = table.borrow_and_update().clone();
        if let Some(newest) = newest.filter(|newest| newest.version != worker.counts.adopted()) {
            worker.adopt(newest);
        }

        tokio::select! {
            changed = table.changed() => if changed.is_err() { break },
            _ = stop.changed() => break,
            _ = tick.tick() => {
                worker.counts.heartbeat_ms.set(dujiang_service::clock::boottime_ms());
                worker.sweep();
            }
        }
    }

    for listener in &listeners {
        listener.abort();
    }

    worker.drain().await;
    Ok(())
}
