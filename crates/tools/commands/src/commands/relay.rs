//! `dujiang relay`: the program of an application that publishes a machine through the gateways.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use dujiang_api::application::relay::{CHOICE_MISSING, ENV_CA, ENV_PLAIN_HTTP, ENV_SERVER_NAME};
use dujiang_pki::Connector;
use dujiang_service::logging;
use dujiang_types::Failure;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::context::Context;

const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest content of a TLS record.
const RECORD_BYTES_MAX: usize = 16 << 10;

/// Forward an application's requests to a machine (the command of that application)
///
/// The requests go over TLS. `RELAY_CA` has the CAs of the machine's certificate in PEM. The certificate must name the address,
/// or else `RELAY_SERVER_NAME`. For a machine without TLS, set `RELAY_PLAIN_HTTP=true` instead.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang relay 10.201.1.2:443 --port 8000")]
pub struct Args {
    /// The floating address or load balancer, with its port
    #[arg(value_name = "ADDR")]
    target: SocketAddr,
    /// The loopback port to listen on
    #[arg(long, env = "PORT")]
    port: u16,
}

/// The machine to which a relay connects.
struct Machine {
    address: SocketAddr,
    /// The connector, and the name that the machine's certificate must have; `None` for plain HTTP.
    tls: Option<(Connector, String)>,
}

impl Machine {
    fn new(
        address: SocketAddr,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, Failure> {
        let variable = |name| variable(name).filter(|value| !value.is_empty());
        let is_plain = variable(ENV_PLAIN_HTTP).is_some_and(|value| value == "true");

        let tls = match (variable(ENV_CA), is_plain) {
            (Some(ca), false) => {
                let connector = Connector::anonymous(&ca)
                    .map_err(|error| Failure::because(format!("cannot read {ENV_CA}"), &error))?;
                let name = variable(ENV_SERVER_NAME).unwrap_or_else(|| address.ip().to_string());
                Some((connector, name))
            }
            (None, true) => None,
            _ => return Err(Failure::usage(CHOICE_MISSING)),
        };
        Ok(Self { address, tls })
    }
}

/// Listens on a loopback port, and forwards each TCP connection to a machine's floating address or load balancer.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    logging::to_stderr();
    let machine = Machine::new(args.target, |name| env::var(name).ok())?;
    context.block_on(serve(args.port, Arc::new(machine)))
}

async fn serve(port: u16, machine: Arc<Machine>) -> Result<(), Failure> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .await
        .map_err(|error| Failure::because(format!("cannot listen on port {port}"), &error))?;

    loop {
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };

        let machine = Arc::clone(&machine);
        tokio::spawn(async move {
            if let Err(error) = relay(client, &machine).await {
                tracing::warn!(address = %machine.address, %error, "a connection to the machine has failed");
            }
        });
    }
}

async fn relay(mut client: TcpStream, machine: &Machine) -> io::Result<()> {
    let result = forward(&mut client, machine).await;
    if result.is_err() {
        // Reset the connection, so that the sidecar does not treat a truncated response as complete.
        client.set_zero_linger()?;
    }
    result
}

async fn forward(client: &mut TcpStream, machine: &Machine) -> io::Result<()> {
    let mut stream = TcpStream::connect(machine.address).await?;
    stream.set_nodelay(true)?;
    client.set_nodelay(true)?;
    let Some((connector, name)) = &machine.tls else {
        return copy_bidirectional(client, &mut stream).await.map(drop);
    };

    let stream = timeout(HANDSHAKE_TIMEOUT, connector.connect_to_host(name, stream)).await??;
    let (mut from_machine, mut to_machine) = tokio::io::split(stream);
    let (mut from_client, mut to_client) = client.split();
    let requests = async {
        copy(&mut from_client, &mut to_machine).await?;
        // It fails only if the machine has closed the connection, which the other direction reports.
        let _ = to_machine.shutdown().await;
        Ok(())
    };
    let responses = async {
        let mut buffer = vec![0; RECORD_BYTES_MAX];
        loop {
            match from_machine.read(&mut buffer).await {
                Ok(length @ 1..) => to_client.write_all(&buffer[..length]).await?,
                // Many servers close without the notification of TLS. HTTP's framing then reveals a truncation.
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
                _ => return to_client.shutdown().await,
            }
        }
    };

    tokio::try_join!(requests, responses).map(drop)
}

#[cfg(test)]
mod tests {
    use dujiang_pki::testing::TestCa;
    use dujiang_pki::{PublicAcceptor, ServerCertificate};

    use super::*;

    const NAME: &str = "crm.example";

    fn machine(address: SocketAddr, variables: &[(&str, &str)]) -> Result<Machine, Failure> {
        Machine::new(address, |name| {
            let variable = variables.iter().find(|(other, _)| *other == name);
            variable.map(|(_, value)| (*value).to_owned())
        })
    }

    /// Sends a request through a relay to a machine with a certificate of `ca`, and returns the response. The machine
    /// closes without the notification of TLS.
    async fn call(ca: &TestCa, variables: &[(&str, &str)]) -> io::Result<String> {
        let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let (front, back) = tokio::try_join!(bind(), bind())?;
        let machine = machine(back.local_addr()?, variables).unwrap();
        let certificate =
            ServerCertificate::from_pem(&ca.server_certificate(&[NAME]).concat()).unwrap();
        let acceptor = PublicAcceptor::new().unwrap();
        acceptor.assign_certificates([(NAME.to_owned(), certificate)].into());

        let serving = async {
            let mut stream = acceptor.accept(back.accept().await?.0).await?;
            stream.read_exact(&mut [0; 7]).await?;
            stream.write_all(b"response").await?;
            stream.flush().await
        };
        let relaying = async { relay(front.accept().await?.0, &machine).await };
        let calling = async {
            let mut stream = TcpStream::connect(front.local_addr()?).await?;
            stream.write_all(b"request").await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await?;
            Ok(response)
        };

        tokio::join!(serving, relaying, calling).2
    }

    #[tokio::test]
    async fn reaches_only_the_machine_that_the_ca_has_certified() {
        let [ca, other] = [(); 2].map(|()| TestCa::default());
        let [trusted, untrusted] = [&ca, &other].map(|ca| ca.ca().certificate().to_owned());
        let name = (ENV_SERVER_NAME, NAME);

        assert_eq!(
            call(&ca, &[(ENV_CA, &trusted), name]).await.unwrap(),
            "response"
        );
        call(&ca, &[(ENV_CA, &trusted)]).await.unwrap_err();
        call(&ca, &[(ENV_CA, &untrusted), name]).await.unwrap_err();
    }

    #[test]
    fn plain_http_must_be_chosen() {
        let address = (Ipv4Addr::LOCALHOST, 80).into();
        assert!(machine(address, &[]).is_err());
        assert!(machine(address, &[(ENV_CA, "no certificate")]).is_err());
        assert!(
            machine(address, &[(ENV_PLAIN_HTTP, "true")])
                .unwrap()
                .tls
                .is_none()
        );
    }
}
