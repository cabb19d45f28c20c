//! Published TCP ports, which the gateway relays to scripted members.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use dujiang_api::application::member_set::{MemberPlacement, MemberRoutes, PublishedPort};
use dujiang_gateway::{Gateway, Options};
use dujiang_members::{
    HEARTBEAT_INTERVAL, Heartbeat, Purpose, Reply, Request, read_message, write_message,
};
use dujiang_pki::{Acceptor, AllowedPeers, Role};
use dujiang_routing::RoutingTable;
use dujiang_routing::table::{ApplicationRoute, PublishedRoute};
use dujiang_service::ports::free_port;
use dujiang_types::{AppId, Revision};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::support::{Fixture, TIMEOUT, authority, wait_until};

const UID: &str = "b1";
const MEMBER_PORT: u16 = 1883;

/// Starts a member that greets each client with its `index`, and then echoes. The member is open while it is `writer`.
async fn member(index: u8, writer: watch::Receiver<u8>) -> MemberPlacement {
    let identity = authority().identity(&format!("dc/a/application/broker/uid/{UID}"));
    let acceptor = Acceptor::new(&identity, AllowedPeers::roles(&[Role::Gateway])).unwrap();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(acceptor.clone(), stream, index, writer.clone()));
        }
    });
    MemberPlacement {
        dc: "a".parse().unwrap(),
        host: None,
        address: Some(address),
        volume: 0,
    }
}

async fn serve(
    acceptor: Acceptor,
    stream: TcpStream,
    index: u8,
    mut writer: watch::Receiver<u8>,
) -> io::Result<()> {
    let (mut tunnel, _) = acceptor.accept(stream).await?;
    let request: Request = read_message(&mut tunnel).await?;
    write_message(&mut tunnel, &Reply::default()).await?;

    if request.purpose == Purpose::Watch {
        loop {
            let is_open = *writer.borrow_and_update() == index;
            write_message(
                &mut tunnel,
                &Heartbeat {
                    health: None,
                    is_open,
                },
            )
            .await?;
            if let Ok(changed) = timeout(HEARTBEAT_INTERVAL, writer.changed()).await {
                changed.map_err(io::Error::other)?;
            }
        }
    }

    assert_eq!(request.purpose, Purpose::Connect(MEMBER_PORT));
    let mut byte = index;
    loop {
        tunnel.write_u8(byte).await?;
        tunnel.flush().await?;
        byte = tunnel.read_u8().await?;
    }
}

/// Starts two members, and returns their routes and the sender that chooses the writer. The first writer is member 1.
async fn members() -> (MemberRoutes, watch::Sender<u8>) {
    let writer = watch::Sender::new(1);
    let routes = MemberRoutes {
        uid: UID.to_owned(),
        subnet: 1,
        members: vec![
            member(0, writer.subscribe()).await,
            member(1, writer.subscribe()).await,
        ],
    };

    (routes, writer)
}

/// A table with one application for each pair of a tenant and a port.
fn table(version: u64, routes: &MemberRoutes, ports: &[(&str, u16)]) -> RoutingTable {
    let application = |&(tenant, port): &(&str, u16)| {
        let published = PublishedRoute {
            port: PublishedPort {
                gateway: port,
                member: MEMBER_PORT,
                mib_per_s: None,
                idle_timeout_s: None,
            },
            tenant: tenant.to_owned(),
            routes: routes.clone(),
        };
        let route = ApplicationRoute {
            published: Some(published),
            ..ApplicationRoute::default()
        };
        (AppId::new(format!("broker-{port}")).unwrap(), route)
    };

    RoutingTable {
        version: Revision(version),
        applications: ports.iter().map(application).collect(),
        ..RoutingTable::default()
    }
}

fn address(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

async fn read(stream: &mut TcpStream) -> Result<u8, ErrorKind> {
    let result = timeout(TIMEOUT, stream.read_u8()).await.unwrap();
    result.map_err(|error| error.kind())
}

/// Connects as soon as the gateway listens, and returns the connection with the index of the member that has answered.
async fn connect(port: u16) -> Result<(TcpStream, u8), ErrorKind> {
    let attempts = async {
        loop {
            match TcpStream::connect(address(port)).await {
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                    sleep(Duration::from_millis(2)).await;
                }
                result => return result.map_err(|error| error.kind()),
            }
        }
    };

    let mut stream = timeout(TIMEOUT, attempts).await.unwrap()?;
    let index = read(&mut stream).await?;
    Ok((stream, index))
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_the_writer_from_the_cached_table() {
    let (routes, writer) = members().await;
    let port = free_port();
    let mut fixture = Fixture::start(table(1, &routes, &[("emei", port)])).await;
    wait_until("the table is cached", || fixture.options.cache.exists()).await;

    fixture.gateway.take().unwrap().stop();
    let options = Options {
        control: vec![format!("https://{}", address(free_port()))],
        ..fixture.options.clone()
    };
    let _gateway = Gateway::start(options).unwrap();

    let (mut stream, index) = connect(port).await.unwrap();
    assert_eq!(index, 1);

    writer.send_replace(0);
    assert_eq!(read(&mut stream).await, Err(ErrorKind::ConnectionReset));
    assert_eq!(connect(port).await.unwrap().1, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn ending_a_publication_resets_only_its_own_connections() {
    let (routes, _writer) = members().await;
    let ended = free_port();
    let kept = free_port();
    let fixture = Fixture::start(table(1, &routes, &[("emei", ended), ("emei", kept)])).await;
    let (mut ended_stream, _) = connect(ended).await.unwrap();
    let (mut kept_stream, _) = connect(kept).await.unwrap();

    fixture.publish(table(2, &routes, &[("emei", kept)])).await;

    assert_eq!(
        read(&mut ended_stream).await,
        Err(ErrorKind::ConnectionReset)
    );
    wait_until("the port is closed", || {
        std::net::TcpStream::connect(address(ended)).is_err()
    })
    .await;
    kept_stream.write_u8(42).await.unwrap();
    assert_eq!(read(&mut kept_stream).await, Ok(42));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_at_its_limit_leaves_room_for_other_tenants() {
    let (routes, _writer) = members().await;
    let ports = ["emei", "emei", "leshan"].map(|tenant| (tenant, free_port()));
    let [first, second, foreign] = ports.map(|(_, port)| port);
    let fixture = Fixture::start_with(table(1, &routes, &ports), |options| {
        options.limits.published_connections_per_tenant_max = 1;
    })
    .await;

    let held = connect(first).await.unwrap();
    assert_eq!(
        connect(second).await.err(),
        Some(ErrorKind::ConnectionReset)
    );
    let _foreign = connect(foreign).await.unwrap();
    fixture
        .metric_reaches("dujiang_gateway_published_connections_total", 3.0)
        .await;
    fixture
        .metric_reaches("dujiang_gateway_published_connections_open", 2.0)
        .await;

    drop(held);
    fixture
        .metric_falls_to("dujiang_gateway_published_connections_open", 1.0)
        .await;
    connect(second).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn resets_a_connection_after_the_idle_timeout_of_its_port() {
    let (routes, _writer) = members().await;
    let [short, default] = [free_port(), free_port()];
    let mut table = table(1, &routes, &[("emei", short), ("emei", default)]);
    let application = table
        .applications
        .get_mut(&AppId::new(format!("broker-{short}")).unwrap());
    application
        .unwrap()
        .published
        .as_mut()
        .unwrap()
        .port
        .idle_timeout_s = Some(1);
    let _fixture = Fixture::start(table).await;

    let (mut kept, _) = connect(default).await.unwrap();
    // On a busy machine, the timeout can expire before the member's greeting.
    let idle = async { read(&mut connect(short).await?.0).await };
    assert_eq!(idle.await, Err(ErrorKind::ConnectionReset));

    kept.write_u8(42).await.unwrap();
    assert_eq!(read(&mut kept).await, Ok(42));
}
