//! `dujiang app dump`: downloads the threads or the heap of a JVM.

use std::path::PathBuf;

use dujiang_api::operation::session::{JvmDump, OpenSession, SessionPurpose};
use dujiang_client::Client;
use dujiang_types::{AppId, Failure};

use crate::session::{self, InstanceArgs, Session};

/// Download the threads or the heap of an application's JVM
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang app dump orders
  dujiang app dump orders --heap orders.hprof
  dujiang app dump orders --heap orders.hprof --last")]
pub(super) struct DumpArgs {
    /// The application
    #[arg(value_name = "APPLICATION")]
    name: AppId,
    /// Write the heap to this file, instead of printing the threads; the JVM pauses for the dump
    #[arg(long, value_name = "FILE")]
    heap: Option<PathBuf>,
    /// Download the dump that a host saved when a JVM last ran out of memory
    #[arg(long)]
    last: bool,
    #[command(flatten)]
    instance: InstanceArgs,
}

pub(super) async fn run(client: &Client, args: &DumpArgs) -> Result<(), Failure> {
    let kind = if args.heap.is_some() {
        JvmDump::Heap
    } else {
        JvmDump::Threads
    };
    let params = OpenSession {
        application: args.name.clone(),
        purpose: if args.last {
            SessionPurpose::SavedDump(kind)
        } else {
            SessionPurpose::Dump(kind)
        },
        instance: args.instance.choice(),
        timeout_s: None,
    };

    let connection = async { Ok(Session::open(client, &args.name, &params).await?.1) };
    session::download(connection, args.heap.as_deref()).await
}
