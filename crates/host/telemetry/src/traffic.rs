//! Per-process TCP traffic, accumulated from the per-socket counters of netlink `sock_diag`.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::mem::MaybeUninit;

use netlink_packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{
    ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags,
};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use rustix::fs::{RawDir, readlinkat_raw};

/// The largest size, in bytes, of one netlink datagram in which the kernel lists the host's TCP connections.
const RESPONSE_BYTES_MAX: usize = 32 << 10;
/// The number of bytes to which the start of each netlink message in a datagram is aligned.
const ALIGNMENT: usize = 4;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ByteCounts {
    pub(crate) received: u64,
    /// The bytes that were sent over TCP, including retransmissions.
    pub(crate) sent: u64,
}

/// The received and sent bytes of each of the host's TCP connections, keyed by the inode of the connection's socket.
type Connections = HashMap<u32, ByteCounts>;

/// The TCP bytes that each supervised process has sent and received since the first sample, accumulated from the
/// counters of its sockets.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    previous: Option<Connections>,
    /// The accumulated byte counts, by process name.
    totals: BTreeMap<String, ByteCounts>,
}

impl Traffic {
    /// Samples the host's TCP connections, and adds the traffic since the previous sample to the total of each named
    /// group of process IDs. Returns those totals in bytes. A group whose file descriptors are not readable is omitted.
    pub(crate) fn sample<'a>(
        &mut self,
        processes: impl IntoIterator<Item = (&'a str, &'a [i32])>,
    ) -> io::Result<BTreeMap<&'a str, ByteCounts>> {
        // Read counters before descriptors, so that a connection opened in between is counted fully next
        // time.
        let now = connections()?;
        let mut result = BTreeMap::new();
        for (name, pids) in processes {
            let Ok(open) = open_sockets(pids) else {
                continue;
            };

            let total = self.totals.entry(name.to_owned()).or_default();
            if let Some(previous) = &self.previous {
                for (inode, now) in open
                    .iter()
                    .filter_map(|inode| Some((inode, now.get(inode)?)))
                {
                    let before = previous.get(inode).copied().unwrap_or_default();
                    // A counter decreases only if its inode was reused.
                    total.received += now.received.saturating_sub(before.received);
                    total.sent += now.sent.saturating_sub(before.sent);
                }
            }

            result.insert(name, *total);
        }

        self.previous = Some(now);
        Ok(result)
    }
}

/// The distinct socket inodes that the processes have open.
fn open_sockets(pids: &[i32]) -> io::Result<HashSet<u32>> {
    let mut sockets = HashSet::new();
    for pid in pids {
        match add_open_sockets(*pid, &mut sockets) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(error),
            // The process may have exited.
            _ => {}
        }
    }

    Ok(sockets)
}

/// Adds the inodes of the sockets that process `pid` has open to `sockets`. This takes one system call and no
/// allocation per descriptor, because databases have tens of thousands of descriptors.
fn add_open_sockets(pid: i32, sockets: &mut HashSet<u32>) -> io::Result<()> {
    let dir = File::open(format!("/proc/{pid}/fd"))?;
    let mut names = [MaybeUninit::uninit(); 4 << 10];
    let mut files = RawDir::new(&dir, &mut names);
    while let Some(file) = files.next() {
        // Longer targets are not sockets and may be truncated.
        let mut target = [0; "socket:[4294967295]".len()];
        // The descriptor may have been closed.
        let length = readlinkat_raw(&dir, file?.file_name(), &mut target).unwrap_or_default();
        sockets.extend(socket_inode(&target[..length]));
    }

    Ok(())
}

fn socket_inode(target: &[u8]) -> Option<u32> {
    std::str::from_utf8(target)
        .ok()?
        .strip_prefix("socket:[")?
        .strip_suffix(']')?
        .parse()
        .ok()
}

/// Dumps the host's TCP connections, like `ss`.
fn connections() -> io::Result<Connections> {
    let netlink = socket(
        AddressFamily::Netlink,
        SockType::Datagram,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkSockDiag,
    )?;
    let mut netlink = File::from(netlink);
    let mut response = vec![0; RESPONSE_BYTES_MAX];
    let mut connections = Connections::new();

    for family in [AF_INET, AF_INET6] {
        netlink.write_all(&request(family))?;
        let mut is_last = false;
        while !is_last {
            let length = netlink.read(&mut response)?;
            is_last = read(&response[..length], &mut connections)?;
        }
    }

    Ok(connections)
}

fn request(family: u8) -> Vec<u8> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | NLM_F_DUMP;

    let query = InetRequest {
        family,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::INFO,
        // Listeners have no traffic, and TIME_WAIT sockets have no owner.
        states: StateFlags::all().difference(StateFlags::LISTEN | StateFlags::TIME_WAIT),
        // Wildcard address.
        socket_id: SocketId::new_v6(),
    };

    let mut message = NetlinkMessage::new(header, SockDiagMessage::InetRequest(query).into());
    message.finalize();

    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}

/// Parses one netlink datagram of the kernel's list of TCP connections, and adds their byte counts to `connections`.
/// Returns true if the datagram ends the list.
fn read(mut part: &[u8], connections: &mut Connections) -> io::Result<bool> {
    while !part.is_empty() {
        let message =
            NetlinkMessage::<SockDiagMessage>::deserialize(part).map_err(io::Error::other)?;
        match message.payload {
            NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(connection)) => {
                connections
                    .extend(bytes(&connection).map(|bytes| (connection.header.inode, bytes)));
            }
            NetlinkPayload::Done(done) if done.code < 0 => {
                return Err(io::Error::from_raw_os_error(-done.code));
            }
            NetlinkPayload::Done(_) => return Ok(true),
            NetlinkPayload::Error(error) => return Err(error.to_io()),
            _ => {}
        }

        let length = message.header.length as usize;
        part = part
            .get(length.next_multiple_of(ALIGNMENT)..)
            .unwrap_or_default();
    }
    Ok(false)
}

fn bytes(connection: &InetResponse) -> Option<ByteCounts> {
    connection
        .nlas
        .iter()
        .find_map(|attribute| match attribute {
            Nla::TcpInfo(info) => Some(ByteCounts {
                received: info.bytes_received,
                sent: info.bytes_sent,
            }),
            _ => None,
        })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nix::unistd::{Uid, setfsuid};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::process::Command;
    use tokio::time::timeout;

    use super::*;

    /// Connects, echoes until EOF, and reconnects.
    const ECHO: &str = "while exec 3<>/dev/tcp/127.0.0.1/$0; do cat <&3 >&3 2>&-; exec 3>&-; done";
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Sends bytes and waits for their echo.
    async fn exchange(connection: &mut TcpStream, length: usize) {
        connection.write_all(&vec![b'x'; length]).await.unwrap();
        connection.read_exact(&mut vec![0; length]).await.unwrap();
    }

    #[tokio::test]
    async fn accumulates_across_connections() {
        let exchanges = async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let port = listener.local_addr().unwrap().port().to_string();
            let process = Command::new("bash")
                .args(["-c", ECHO, &port])
                .kill_on_drop(true)
                .spawn()
                .unwrap();
            let pid = i32::try_from(process.id().unwrap()).unwrap();
            let mut traffic = Traffic::default();

            // The duplicate PID simulates a child that shares the sockets.
            let mut sample = || traffic.sample([("shop-0", &[pid, pid][..])]).unwrap()["shop-0"];
            let (mut connection, _) = listener.accept().await.unwrap();
            exchange(&mut connection, 1_000).await;
            assert_eq!(
                sample(),
                ByteCounts::default(),
                "the first sample is the baseline"
            );

            exchange(&mut connection, 10_000).await;
            let after = sample();
            assert_eq!(after.received, 10_000);

            // Retransmissions may add bytes.
            assert!(after.sent >= 10_000, "{after:?}");

            connection.shutdown().await.unwrap();
            assert_eq!(
                connection.read(&mut [0]).await.unwrap(),
                0,
                "the process has closed it"
            );
            assert_eq!(sample(), after, "totals outlive the connection");

            let (mut connection, _) = listener.accept().await.unwrap();
            exchange(&mut connection, 500).await;
            assert_eq!(sample().received, 10_500);
        };
        timeout(TIMEOUT, exchanges).await.unwrap();
    }

    #[test]
    fn omits_inaccessible_processes() {
        let sample = || {
            // PID 1 belongs to root, and this thread now runs as `nobody`.
            setfsuid(Uid::from_raw(65_534));
            let own = [i32::try_from(std::process::id()).unwrap()];
            let result = Traffic::default()
                .sample([("first", &[1][..]), ("own", &own[..])])
                .unwrap();
            assert_eq!(result.into_keys().collect::<Vec<_>>(), ["own"]);
        };
        std::thread::spawn(sample).join().unwrap();
    }
}
