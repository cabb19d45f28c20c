//! The ports of the object store on each of its hosts.

/// The port of the S3 gateway, to which sidecars connect.
pub const GATEWAY: u16 = 7400;
/// The client port of the etcd member that holds the metadata of objects.
pub const ETCD: u16 = 7401;
/// The peer port of the object store's etcd member.
pub const ETCD_PEER: u16 = 7402;
/// The port of the SeaweedFS master, which coordinates the volume servers of the object store.
pub const MASTER: u16 = 10_400;
/// The port of the SeaweedFS volume server, which stores the content of the object store's objects.
pub const VOLUME: u16 = 10_401;
/// The port of the SeaweedFS filer, which keeps the names and metadata of the object store's objects.
pub const FILER: u16 = 10_402;
/// The port of the SeaweedFS S3 server.
pub const S3: u16 = 10_403;
/// Each SeaweedFS server also serves gRPC this far above its port.
const GRPC_OFFSET: u16 = 10_000;

pub(crate) fn contains(port: u16) -> bool {
    [
        GATEWAY..=ETCD_PEER,
        MASTER..=S3,
        MASTER + GRPC_OFFSET..=S3 + GRPC_OFFSET,
    ]
    .iter()
    .any(|range| range.contains(&port))
}
