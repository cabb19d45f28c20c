//! Fake control server that streams routing tables and records gateway reports.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use bytes::Bytes;
use dujiang_api::protocol::GatewayReportRequest;
use dujiang_api::protocol::report::GatewayReport;
use dujiang_api::traffic::tls_certificate::GatewayCertificate;
use dujiang_pki::{Acceptor, AllowedPeers, Identity, Role};
use dujiang_routing::RoutingTable;
use http::{Request, Response};
use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Body, Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::authority;

pub(crate) struct FakeControl {
    address: SocketAddr,
    state: Arc<State>,
    task: tokio::task::JoinHandle<()>,
}

struct State {
    table: watch::Sender<RoutingTable>,
    certificates: Mutex<Vec<GatewayCertificate>>,
    reports: Mutex<Vec<GatewayReport>>,
    failed_handshakes: AtomicUsize,
}

impl FakeControl {
    pub(crate) async fn start(table: RoutingTable) -> Self {
        Self::start_at("127.0.0.1:0".parse().unwrap(), table).await
    }

    /// Starts the server with the given certificate.
    pub(crate) async fn start_as(identity: &Identity, table: RoutingTable) -> Self {
        Self::launch("127.0.0.1:0".parse().unwrap(), identity, table).await
    }

    pub(crate) async fn start_at(address: SocketAddr, table: RoutingTable) -> Self {
        Self::launch(address, &authority().identity("control"), table).await
    }

    async fn launch(address: SocketAddr, identity: &Identity, table: RoutingTable) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(State {
            table: watch::Sender::new(table),
            certificates: Mutex::default(),
            reports: Mutex::default(),
            failed_handshakes: AtomicUsize::new(0),
        });
        let acceptor = Acceptor::new(identity, AllowedPeers::roles(&[Role::Gateway])).unwrap();
        let task = tokio::spawn(serve(listener, acceptor, state.clone()));

        Self {
            address,
            state,
            task,
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn url(&self) -> String {
        format!("https://{}", self.address)
    }

    pub(crate) fn publish(&self, table: RoutingTable) {
        self.state.table.send_replace(table);
    }

    pub(crate) fn add_certificate(&self, certificate: GatewayCertificate) {
        self.state.certificates.lock().unwrap().push(certificate);
    }

    pub(crate) fn reports(&self) -> Vec<GatewayReport> {
        self.state.reports.lock().unwrap().clone()
    }

    pub(crate) fn failed_handshakes(&self) -> usize {
        self.state.failed_handshakes.load(Ordering::Relaxed)
    }

    /// Stops the server and closes its connections.
    pub(crate) async fn kill(&mut self) {
        self.task.abort();
        let _ = (&mut self.task).await;
    }
}

async fn serve(listener: TcpListener, acceptor: Acceptor, state: Arc<State>) {
    let mut connections = JoinSet::new(); // aborted with this task
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let state = state.clone();
        let acceptor = acceptor.clone();
        connections.spawn(async move {
            let Ok((stream, _)) = acceptor.accept(stream).await else {
                state.failed_handshakes.fetch_add(1, Ordering::Relaxed);
                return;
            };

            let service = service_fn(move |request| handle(request, state.clone()));
            let _ = http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

type ResponseBody = Either<Full<Bytes>, Stream>;

async fn handle(
    request: Request<Incoming>,
    state: Arc<State>,
) -> Result<Response<ResponseBody>, !> {
    let path = request.uri().path().to_owned();
    if path.starts_with("/v1/routing/watch") {
        let (events, stream) = mpsc::channel(1);
        let mut table = state.table.subscribe();
        tokio::spawn(async move {
            loop {
                let json = serde_json::to_string(&*table.borrow_and_update()).unwrap();
                if events
                    .send(Bytes::from(format!(
                        ": hi\n\nevent: table\ndata: {json}\n\n"
                    )))
                    .await
                    .is_err()
                {
                    break;
                }

                if table.changed().await.is_err() {
                    break;
                }
            }
        });
        return Ok(Response::new(Either::Right(Stream(stream))));
    }

    let mut response = Response::new(Either::Left(Full::default()));
    if path == "/v1/gateways/a/report" {
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let report: GatewayReportRequest = serde_json::from_slice(&body).unwrap();
        state.reports.lock().unwrap().push(report.report);
    } else if path == "/v1/gateways/a/certificates" {
        let body = serde_json::to_vec(&*state.certificates.lock().unwrap()).unwrap();
        *response.body_mut() = Either::Left(Full::from(body));
    } else {
        *response.status_mut() = http::StatusCode::NOT_FOUND;
    }

    Ok(response)
}

struct Stream(mpsc::Receiver<Bytes>);

impl Body for Stream {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        self.0
            .poll_recv(cx)
            .map(|bytes| bytes.map(|bytes| Ok(Frame::data(bytes))))
    }
}
