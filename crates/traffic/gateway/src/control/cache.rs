//! On-disk cache of the routing table, which lets a gateway start while the control plane is down.

use std::path::Path;
use std::{fs, io};

use dujiang_routing::RoutingTable;
use dujiang_service::files;

/// Reads the routing table from the gateway's cache file at `path`. Returns `None` if the file is missing or
/// unreadable.
pub(crate) fn read(path: &Path) -> Option<RoutingTable> {
    files::read_json(path).unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), %error, "cannot read the cached routing table");
        None
    })
}

/// Saves a routing table in the gateway's cache file at `path`, atomically and durably, so that the gateway can restart
/// without the control plane.
pub(crate) fn write(path: &Path, table: &RoutingTable) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    files::write_durably(path, &serde_json::to_vec(table)?, files::MODE_PUBLIC)
}

#[cfg(test)]
mod tests {
    use dujiang_types::Revision;

    use super::*;

    #[test]
    fn round_trips_and_ignores_invalid_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("gateway/routing.json");
        assert_eq!(read(&path), None);

        let table = RoutingTable {
            version: Revision(7),
            ..RoutingTable::default()
        };
        write(&path, &table).unwrap();
        assert_eq!(read(&path), Some(table));

        fs::write(&path, "{").unwrap();
        assert_eq!(read(&path), None);
    }
}
