//! Keeps an iteration with `SCAN`, `HSCAN`, `SSCAN` or `ZSCAN` complete when the primary changes.
//!
//! Each server process hashes keys with its own seed, so another server's cursor would skip keys. A client's cursor
//! therefore carries a tag of the epoch, which has only one primary process. A cursor with another tag starts the
//! iteration again, which Redis permits: <https://redis.io/docs/latest/commands/scan/#scan-guarantees>. No state is
//! kept, because pools pass a cursor to other connections and sidecars.

use std::borrow::Cow;

use dujiang_types::Epoch;

use crate::command::Command;
use crate::error::Error;
use crate::resp::{number, scalars, split_value};

/// A server's cursor is the index of a bucket in a hash table, and occupies the low bits of a client's cursor.
const BUCKETS: u64 = 1 << 32;
/// A tagged cursor has at most 14 digits. A JavaScript number holds it exactly, and Lua prints it without an exponent.
const TAGS: u64 = (1 << 14) - 1;

/// Never zero, so that a cursor without a tag belongs to no epoch.
fn tag(epoch: Epoch) -> u64 {
    epoch.0 % TAGS + 1
}

/// The index of the cursor among the command's arguments; `None` if the command takes no cursor.
fn cursor_index(command: &Command) -> Option<usize> {
    match command.name.as_str() {
        "SCAN" => Some(0),
        "HSCAN" | "SSCAN" | "ZSCAN" => Some(1),
        _ => None,
    }
}

/// Returns a copy of the command with the cursor for the primary of `epoch`. Returns `None` if the command has no
/// cursor, or a malformed one, which the server reports.
pub(crate) fn untag_command(command: &Command, epoch: Epoch) -> Option<Command> {
    let index = cursor_index(command)?;
    let tagged: u64 = number(command.args.get(index)?)?;
    let cursor = if tagged / BUCKETS == tag(epoch) {
        tagged % BUCKETS
    } else {
        0
    };

    let mut command = command.clone();
    command.args[index] = cursor.to_string().into_bytes();
    Some(command)
}

/// Tags the cursors in the reply of the primary of `epoch`. `transaction` has the commands that an `EXEC` would run.
pub(crate) fn tag_reply<'a>(
    command: &Command,
    transaction: &[Command],
    reply: &'a [u8],
    epoch: Epoch,
) -> Result<Cow<'a, [u8]>, Error> {
    if command.name != "EXEC" || transaction.iter().all(|own| cursor_index(own).is_none()) {
        return tag_page(command, reply, epoch);
    }

    // An aborted transaction's reply has only this first line.
    let mut lines = reply.split_inclusive(|byte| *byte == b'\n');
    let mut tagged = lines.next().unwrap_or_default().to_vec();
    let mut rest = &reply[tagged.len()..];

    for queued in transaction {
        // The server answers these two commands at once, and does not queue them.
        if !matches!(queued.name.as_str(), "MULTI" | "WATCH")
            && let Some((value, after)) = split_value(rest)
        {
            tagged.extend_from_slice(&tag_page(queued, value, epoch)?);
            rest = after;
        }
    }

    tagged.extend_from_slice(rest);
    Ok(Cow::Owned(tagged))
}

/// Tags the cursor in the reply to one command, unless that reply ends the iteration or has no cursor.
fn tag_page<'a>(command: &Command, reply: &'a [u8], epoch: Epoch) -> Result<Cow<'a, [u8]>, Error> {
    if cursor_index(command).is_some()
        && let Some((first, items)) = reply.strip_prefix(b"*2\r\n").and_then(split_value)
        && let Some(cursor) = scalars(first).next().and_then(number::<u64>)
        && cursor != 0
    {
        if cursor >= BUCKETS {
            return Err(Error::Protocol);
        }

        let text = (tag(epoch) * BUCKETS + cursor).to_string();
        let mut page = format!("*2\r\n${}\r\n{text}\r\n", text.len()).into_bytes();
        page.extend_from_slice(items);
        return Ok(Cow::Owned(page));
    }

    Ok(Cow::Borrowed(reply))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "*2\r\n$1\r\n5\r\n*1\r\n$1\r\na\r\n";
    /// [`PAGE`] in epoch 1.
    const TAGGED_PAGE: &str = "*2\r\n$10\r\n8589934597\r\n*1\r\n$1\r\na\r\n";

    fn tagged(line: &str, transaction: &[&str], reply: &str) -> String {
        let transaction: Vec<Command> = transaction.iter().copied().map(Command::line).collect();
        let command = Command::line(line);
        let reply = tag_reply(&command, &transaction, reply.as_bytes(), Epoch(1));
        String::from_utf8(reply.unwrap().into_owned()).unwrap()
    }

    #[test]
    fn only_a_cursor_of_the_epoch_continues() {
        for (line, epoch, expected) in [
            ("SCAN 8589934597 COUNT 9", 1, Some("SCAN 5 COUNT 9")),
            ("SCAN 8589934597 COUNT 9", 2, Some("SCAN 0 COUNT 9")),
            ("HSCAN 7 8589934597", 1, Some("HSCAN 7 5")),
            ("SCAN 5", TAGS, Some("SCAN 0")),
            ("SCAN five", 1, None),
            ("ZSCAN 5", 1, None),
            ("GET 5", 1, None),
        ] {
            let sent = untag_command(&Command::line(line), Epoch(epoch));
            assert_eq!(
                sent.map(|command| command.args),
                expected.map(|line| Command::line(line).args),
                "{line}"
            );
        }
    }

    #[test]
    fn tags_only_the_cursor_of_an_unfinished_iteration() {
        assert_eq!(tagged("SCAN 0", &[], PAGE), TAGGED_PAGE);
        assert_eq!(tagged("EVAL script 0", &[], PAGE), PAGE);
        for reply in ["*2\r\n$1\r\n0\r\n*0\r\n", "+QUEUED\r\n", "-ERR no\r\n"] {
            assert_eq!(tagged("SCAN 0", &[], reply), reply);
        }
    }

    #[test]
    fn finds_the_cursors_in_a_transaction() {
        let queued = ["MULTI", "WATCH a", "HGETALL a", "EVAL script 0", "SCAN 0"];
        let others = format!("*3\r\n%1\r\n+field\r\n_\r\n{PAGE}");
        assert_eq!(
            tagged("EXEC", &queued, &format!("{others}{PAGE}")),
            format!("{others}{TAGGED_PAGE}")
        );

        for aborted in ["*-1\r\n", "_\r\n", "-EXECABORT\r\n"] {
            assert_eq!(tagged("EXEC", &queued, aborted), aborted);
        }
    }
}
