//! The defaults of the PostgreSQL parameters that follow a database's size. None of them needs a restart.

const GIB: u64 = 1 << 30;
/// The checkpoint interval of a small database in minutes, which is also added for each GiB of data.
pub(crate) const CHECKPOINT_MINUTES: u64 = 2;
const CHECKPOINT_MINUTES_MAX: u64 = 15;
/// From this size, PostgreSQL's default would let a large table collect gigabytes of dead rows before a vacuum.
const EARLY_VACUUM_GIB: u64 = 10;

/// The parameters for a database of `bytes` bytes that differ from a small database's, as names and values.
///
/// The first change of a page after a checkpoint writes the whole page into the WAL. Changes in a larger database rarely
/// hit the same page, so its checkpoints are further apart. `max_wal_size` still limits the work of a crash recovery.
pub fn size_parameters(bytes: u64) -> Vec<(&'static str, String)> {
    let gib = bytes / GIB;
    let mut parameters = Vec::new();

    if gib > 0 {
        let minutes = (CHECKPOINT_MINUTES * (gib + 1)).min(CHECKPOINT_MINUTES_MAX);
        parameters.push(("checkpoint_timeout", format!("{minutes}min")));
    }
    if gib >= EARLY_VACUUM_GIB {
        parameters.push(("autovacuum_vacuum_scale_factor", "0.05".to_owned()));
    }

    parameters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn larger_databases_get_valid_and_bounded_values() {
        for (bytes, expected) in [
            (GIB - 1, vec![]),
            (GIB, vec!["4min"]),
            (5 * GIB, vec!["12min"]),
            (u64::MAX, vec!["15min", "0.05"]),
        ] {
            let mut values = Vec::new();
            for (name, value) in size_parameters(bytes) {
                dujiang_api::postgres::parameters::check(name, &value).unwrap();
                values.push(value);
            }
            assert_eq!(values, expected);
        }
    }
}
