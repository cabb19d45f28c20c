//! Keeps the position of a blocked `XREAD` when the primary changes.
//!
//! The ID `$` means the stream's last entry, so a resent `$` would skip the entries that were added in the meantime. A
//! *lookup* therefore precedes the command in the same pipeline, and the command is resent with the lookup's IDs.

use crate::command::Command;
use crate::resp::{is_error, scalars};

/// Returns the ID of each stream's last entry, without the entry's fields, which can be large.
const LOOKUP: &str = "local ids = {}
    for index, key in ipairs(KEYS) do
        local last = redis.call('XREVRANGE', key, '+', '-', 'COUNT', 1)[1]
        ids[index] = last and last[1] or '0-0'
    end
    return ids";

/// For each `$` of a blocking `XREAD`, the indexes of the stream's key and of the `$` among the arguments.
fn unresolved(command: &Command) -> Vec<(usize, usize)> {
    let args = &command.args;
    let find = |word: &[u8]| args.iter().position(|arg| arg.eq_ignore_ascii_case(word));

    if command.name == "XREAD"
        && let Some(streams) = find(b"STREAMS")
        && find(b"BLOCK").is_some_and(|block| block < streams)
    {
        let first = streams + 1;
        let count = (args.len() - first) / 2;
        return (first..first + count)
            .map(|key| (key, key + count))
            .filter(|(_, id)| args[*id] == b"$")
            .collect();
    }

    Vec::new()
}

/// Builds the lookup for a blocking `XREAD` with `$`. Returns `None` for any other command.
pub(crate) fn lookup(command: &Command) -> Option<Command> {
    let streams = unresolved(command);
    if streams.is_empty() {
        return None;
    }

    let mut lookup = Command::new("EVAL_RO", &[LOOKUP, &streams.len().to_string()]);
    for (key, _) in streams {
        lookup.args.push(command.args[key].clone());
    }
    Some(lookup)
}

/// Replaces each `$` of the command with its ID in the lookup's `reply`, unless the lookup has failed.
pub(crate) fn resolve(command: &mut Command, reply: &[u8]) {
    if !is_error(reply) {
        for ((_, index), id) in unresolved(command).into_iter().zip(scalars(reply)) {
            command.args[index] = id.to_vec();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_only_the_ids_of_a_blocking_read() {
        let mut read = Command::line("XREAD block 0 streams a $ c $ 7 $");
        assert_eq!(
            lookup(&read).unwrap().args[1..],
            Command::line("EVAL_RO 2 a c").args
        );

        resolve(&mut read, b"*2\r\n$3\r\n1-1\r\n$3\r\n0-0\r\n");
        let resolved = "XREAD block 0 streams a $ c 1-1 7 0-0";
        assert_eq!(read.args, Command::line(resolved).args);

        for line in [resolved, "XREAD STREAMS block $", "XREAD BLOCK 0 STREAMS"] {
            assert!(lookup(&Command::line(line)).is_none(), "{line}");
        }
    }
}
