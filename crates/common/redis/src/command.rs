//! A command with its arguments.

use std::time::Duration;

use crate::error::Error;
use crate::resp::{is_error, number, scalars};

/// The common commands that neither read nor change data.
#[rustfmt::skip]
const WITHOUT_DATA: &[&str] = &[
    "CLIENT", "COMMAND", "CONFIG", "DISCARD", "ECHO", "HELLO", "INFO", "MULTI", "PING", "PSUBSCRIBE", "PUBLISH", "PUBSUB",
    "PUNSUBSCRIBE", "SCRIPT", "SELECT", "SPUBLISH", "SSUBSCRIBE", "SUBSCRIBE", "SUNSUBSCRIBE", "TIME", "UNSUBSCRIBE",
    "UNWATCH", "WATCH",
];
/// The common commands that only read data. Any other command counts as a write, which costs only time.
#[rustfmt::skip]
const READS: &[&str] = &[
    "BITCOUNT", "BITPOS", "DBSIZE", "DUMP", "EVALSHA_RO", "EVAL_RO", "EXISTS", "EXPIRETIME", "GEODIST", "GEOPOS",
    "GEOSEARCH", "GET", "GETBIT", "GETRANGE", "HEXISTS", "HGET", "HGETALL", "HKEYS", "HLEN", "HMGET", "HSCAN", "HSTRLEN",
    "HVALS", "KEYS", "LINDEX", "LLEN", "LPOS", "LRANGE", "MGET", "PTTL", "SCAN", "SCARD", "SDIFF", "SINTER", "SISMEMBER",
    "SMEMBERS", "SMISMEMBER", "SRANDMEMBER", "SSCAN", "STRLEN", "SUNION", "TTL", "TYPE", "XINFO", "XLEN", "XPENDING",
    "XRANGE", "XREAD", "XREVRANGE", "ZCARD", "ZCOUNT", "ZMSCORE", "ZRANGE", "ZRANGEBYLEX", "ZRANGEBYSCORE", "ZRANK",
    "ZREVRANGE", "ZREVRANGEBYSCORE", "ZREVRANK", "ZSCAN", "ZSCORE",
];
/// The prefixes of the errors that tell something about the data.
const ERRORS_ABOUT_DATA: [&str; 6] = [
    "-WRONGTYPE",
    "-BUSYGROUP",
    "-BUSYKEY",
    "-NOGROUP",
    "-ERR no such key",
    "-ERR value is not",
];

#[derive(Debug, Clone)]
pub(crate) struct Command {
    /// The command's name, in upper case.
    pub(crate) name: String,
    pub(crate) args: Vec<Vec<u8>>,
}

impl Command {
    pub(crate) fn new(name: &str, args: &[&str]) -> Self {
        Self {
            name: name.to_owned(),
            args: args.iter().map(|arg| arg.as_bytes().to_vec()).collect(),
        }
    }

    /// Builds a command from a line whose name and arguments are separated by single spaces.
    pub(crate) fn line(line: &str) -> Self {
        let words: Vec<&str> = line.split(' ').collect();
        Self::new(words[0], &words[1..])
    }

    /// Returns this Redis command with `arg` added as its last argument. The argument may contain any bytes, including
    /// spaces.
    pub(crate) fn with(mut self, arg: &[u8]) -> Self {
        self.args.push(arg.to_vec());
        self
    }

    /// Parses a RESP array, or an inline command without quotes. Returns `None` for an empty command, which gets no
    /// reply.
    pub(crate) fn parse(message: &[u8]) -> Result<Option<Self>, Error> {
        let words: Vec<&[u8]> = if message.starts_with(b"*") {
            scalars(message).collect()
        } else if message.contains(&b'"') || message.contains(&b'\'') {
            return Err(Error::Protocol);
        } else {
            message
                .split(u8::is_ascii_whitespace)
                .filter(|word| !word.is_empty())
                .collect()
        };

        Ok(words.split_first().map(|(name, args)| Self {
            name: String::from_utf8_lossy(name).to_ascii_uppercase(),
            args: args.iter().map(|arg| arg.to_vec()).collect(),
        }))
    }

    pub(crate) fn encode(&self, output: &mut Vec<u8>) {
        output.extend_from_slice(format!("*{}\r\n", self.args.len() + 1).as_bytes());

        for word in std::iter::once(self.name.as_bytes()).chain(self.args.iter().map(Vec::as_slice))
        {
            output.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            output.extend_from_slice(word);
            output.extend_from_slice(b"\r\n");
        }
    }

    /// The approximate memory that the command occupies, in bytes.
    pub(crate) fn size(&self) -> usize {
        let args: usize = self
            .args
            .iter()
            .map(|arg| size_of::<Vec<u8>>() + arg.len())
            .sum();
        size_of::<Self>() + self.name.len() + args
    }

    /// The Redis command's argument at `index` in upper case, for comparison with keywords such as `SETNAME`; empty if
    /// the argument is missing.
    pub(crate) fn keyword(&self, index: usize) -> String {
        let arg = self.args.get(index).map_or_default(Vec::as_slice);
        String::from_utf8_lossy(arg).to_ascii_uppercase()
    }

    /// Whether the command reads data, and changes none.
    pub(crate) fn is_read(&self) -> bool {
        READS.contains(&self.name.as_str())
    }

    /// Whether the command's `reply` confirms a write, or shows data.
    pub(crate) fn depends_on_data(&self, reply: &[u8]) -> bool {
        // A script can fail, or answer anything, after it has written.
        if matches!(self.name.as_str(), "EVAL" | "EVALSHA" | "FCALL") {
            true
        } else if is_error(reply) {
            ERRORS_ABOUT_DATA
                .iter()
                .any(|prefix| reply.starts_with(prefix.as_bytes()))
        } else {
            reply != b"+QUEUED\r\n" && !WITHOUT_DATA.contains(&self.name.as_str())
        }
    }

    /// For a blocking command such as `BLPOP`, returns a copy whose timeout is reduced by `waited`. Returns `None` for
    /// other commands, and for those without a timeout.
    ///
    /// A resent command must not wait for its full timeout again, because clients give up on a socket soon after the
    /// original timeout.
    pub(crate) fn after(&self, waited: Duration) -> Option<Self> {
        let (index, is_in_seconds) = match self.name.as_str() {
            "BLPOP" | "BRPOP" | "BLMOVE" | "BRPOPLPUSH" | "BZPOPMIN" | "BZPOPMAX" => {
                (self.args.len().checked_sub(1)?, true)
            }
            "BLMPOP" | "BZMPOP" => (0, true),
            "XREAD" | "XREADGROUP" => {
                let mut options = self
                    .args
                    .iter()
                    .take_while(|arg| !arg.eq_ignore_ascii_case(b"STREAMS"));
                (
                    options.position(|arg| arg.eq_ignore_ascii_case(b"BLOCK"))? + 1,
                    false,
                )
            }
            _ => return None,
        };

        let text = self.args.get(index)?;
        let timeout = if is_in_seconds {
            Duration::try_from_secs_f64(number(text)?).ok()?
        } else {
            Duration::from_millis(number(text)?)
        };

        // Zero means no timeout, and the server rounds down.
        if timeout.is_zero() {
            return None;
        }
        let left = timeout
            .saturating_sub(waited)
            .max(Duration::from_millis(10));

        let mut command = self.clone();
        command.args[index] = if is_in_seconds {
            format!("{:.3}", left.as_secs_f64()).into_bytes()
        } else {
            left.as_millis().to_string().into_bytes()
        };
        Some(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortens_only_finite_timeouts() {
        for (line, expected) in [
            (
                "BLMOVE a b LEFT LEFT 405",
                Some("BLMOVE a b LEFT LEFT 400.000"),
            ),
            ("BLPOP a 1", Some("BLPOP a 0.010")),
            (
                "XREAD block 6000 STREAMS a 0",
                Some("XREAD block 1000 STREAMS a 0"),
            ),
            ("XREAD STREAMS block 7", None),
            ("BLPOP a 0", None),
            ("BLPOP a -1", None),
            ("BLPOP", None),
        ] {
            let shortened = Command::line(line).after(Duration::from_secs(5));
            assert_eq!(
                shortened.map(|command| command.args),
                expected.map(|line| Command::line(line).args),
                "{line}"
            );
        }
    }
}
