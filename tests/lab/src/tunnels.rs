//! TCP tunnels from the checker to the databases, which accept superuser connections only from their own
//! host.

use dujiang_bank_tools::verify::Report;
use dujiang_hooks::environment::Environment;
use dujiang_platform::cluster::{Cluster, DATA_CENTERS};
use dujiang_types::Failure;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use crate::topology::Lab;

/// The port of the first bank database in each data center. The other databases use the following ports.
const FIRST_PORT: u16 = 5_401;
const COUNT: u16 = 3;
/// Offset from a database's port to its tunnel's port.
const PORT_OFFSET: u16 = 1_000;

/// Starts the tunnels, which run until the process exits.
pub fn open(lab: &Lab, cluster: &Cluster) {
    for (number, name) in (0..).zip(DATA_CENTERS) {
        let host = cluster.host(number);
        lab.inside(Lab::network_of(name), move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            runtime.block_on(async {
                let mut relays = tokio::task::JoinSet::new();
                for port in FIRST_PORT..FIRST_PORT + COUNT {
                    let listener = TcpListener::bind((host.as_str(), port + PORT_OFFSET)).await?;
                    relays.spawn(relay(listener, host.clone(), port));
                }
                while relays.join_next().await.is_some() {}
                Ok::<_, std::io::Error>(())
            })
        });
    }
}

async fn relay(listener: TcpListener, host: String, port: u16) {
    while let Ok((client, _)) = listener.accept().await {
        // An error closes the connection, which the checker reports.
        tokio::spawn(forward(client, host.clone(), port));
    }
}

async fn forward(mut client: TcpStream, host: String, port: u16) -> std::io::Result<()> {
    let mut database = TcpStream::connect((host, port)).await?;

    // PostgreSQL often answers with two small segments. Nagle's algorithm would hold the second segment until the client
    // acknowledges the first, and the client delays that acknowledgment by 40 ms.
    client.set_nodelay(true)?;
    database.set_nodelay(true)?;

    copy_bidirectional(&mut client, &mut database).await?;
    Ok(())
}

/// The bank's environment with database ports redirected to the tunnels.
pub fn environment(cluster: &Cluster) -> Result<Environment, Failure> {
    let mut environment = cluster.environment()?;
    for replica in environment
        .units
        .values_mut()
        .flat_map(|unit| unit.replicas.values_mut())
    {
        replica.port += PORT_OFFSET;
    }

    Ok(environment)
}

/// Verifies the ledger against the platform's complete journal, through the tunnels.
pub async fn verify(cluster: &Cluster) -> Result<Report, Failure> {
    cluster.verify_through(&environment(cluster)?).await
}
