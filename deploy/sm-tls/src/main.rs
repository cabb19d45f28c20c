//! Terminates the TLS connections that use the Chinese national algorithms SM2, SM3 and SM4: TLS 1.3 by RFC 8998, and
//! TLCP by GB/T 38636-2020. Tongsuo implements both protocols. This program only configures Tongsuo and copies bytes.
//!
//! A gateway or a control server starts the program as `dujiang-sm-tls FILE`, with a `SOCK_SEQPACKET` socket as its
//! standard input. `crates/common/service/src/sm_tls.rs` is the other side of this protocol:
//!
//! 1. The program loads the certificates from `FILE`, gives up root, and sends one byte on its standard input.
//! 2. Each message from the parent carries two descriptors: a client's TCP connection, and a stream for the plaintext.
//! 3. The program sends one byte on the plaintext stream, performs the handshake, and relays in both directions.
//! 4. When the parent closes the socket, the program exits after its last connection.
//!
//! `dujiang-sm-tls --check FILE` only loads the certificates.

mod context;
mod relay;

use std::io::{self, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use std::thread;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags};
use rustix::process::{Gid, Uid};
use variant_ssl::ssl::SslContext;

/// The user and group `nobody`.
const NOBODY: u32 = 65_534;
const STACK_BYTES: usize = 256 << 10;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let result = match args.as_slice() {
        [flag, file] if flag == "--check" => context::load(Path::new(file)).map(drop),
        [file] if !file.starts_with('-') => run(Path::new(file)),
        _ => {
            eprintln!("usage: dujiang-sm-tls [--check] FILE");
            return ExitCode::from(2);
        }
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("dujiang-sm-tls: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(file: &Path) -> Result<(), context::Error> {
    let context = context::load(file)?;
    drop_privileges()?;

    let parent = rustix::stdio::stdin();
    rustix::net::send(parent, &[0], SendFlags::empty()).map_err(io::Error::from)?;
    Ok(serve(parent, &context)?)
}

/// Becomes `nobody`, because C code is about to parse what strangers send. The calls affect only the calling thread,
/// which is still the only one.
fn drop_privileges() -> io::Result<()> {
    if rustix::process::geteuid().is_root() {
        let group = Gid::from_raw(NOBODY);
        let user = Uid::from_raw(NOBODY);
        rustix::thread::set_thread_groups(&[])?;
        rustix::thread::set_thread_res_gid(group, group, group)?;
        rustix::thread::set_thread_res_uid(user, user, user)?;
    }

    // Other processes of the same user must not read the private keys from this process's memory.
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    Ok(rustix::thread::set_no_new_privs(true)?)
}

/// Serves each connection in a thread of its own. The parent limits the number of connections.
fn serve(parent: BorrowedFd<'_>, context: &SslContext) -> io::Result<()> {
    thread::scope(|scope| {
        while let Some(descriptors) = receive(parent)? {
            // A process without free descriptors receives fewer than two.
            let Ok([client, plaintext]) = <[OwnedFd; 2]>::try_from(descriptors) else {
                continue;
            };

            let mut plaintext = UnixStream::from(plaintext);
            if plaintext.write_all(&[0]).is_err() {
                continue;
            }

            // A connection that fails is closed, which both of its ends notice.
            let connection = move || relay::run(context, TcpStream::from(client), plaintext);
            let builder = thread::Builder::new().stack_size(STACK_BYTES);
            if let Err(error) = builder.spawn_scoped(scope, connection) {
                eprintln!("dujiang-sm-tls: cannot start a thread: {error}");
            }
        }

        Ok(())
    })
}

/// Waits for the parent's next message, and returns its descriptors; `None` after the parent has closed the socket.
fn receive(parent: BorrowedFd<'_>) -> io::Result<Option<Vec<OwnedFd>>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let received = rustix::io::retry_on_intr(|| {
        let buffers = &mut [IoSliceMut::new(&mut byte)];
        rustix::net::recvmsg(parent, buffers, &mut ancillary, RecvFlags::empty())
    })?;
    if received.bytes == 0 {
        return Ok(None);
    }

    let mut descriptors = Vec::new();
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            descriptors.extend(rights);
        }
    }
    Ok(Some(descriptors))
}
