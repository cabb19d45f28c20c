//! The functions that a primary stores with its data, and through which agents and relays read the facts about that
//! data: its epoch, its sync set and its position.
//!
//! Functions are replicated and persisted with the keys, but are invisible to `KEYS` and survive `FLUSHALL`. Only the
//! position is a key, because the position changes with every acknowledgment.

use std::collections::BTreeSet;

use dujiang_api::storage::cache::EpochMarker;
use dujiang_types::{Epoch, HostId};

use crate::command::Command;
use crate::error::Error;

pub(crate) const READ_MARKER: &str = "FCALL_RO dujiang_marker 0";
pub(crate) const READ_SYNC_STATE: &str = "FCALL_RO dujiang_sync 0";
/// Stores the primary's replication offset as the data's position. An append-only file records no offset, so the data of
/// restarted servers could not be compared otherwise.
pub(crate) const WRITE_POSITION: &str = "FCALL dujiang_commit 0";
/// Replies [`SETTLED`] if the replicas of the sync set have every write that the primary has executed.
pub(crate) const READ_SETTLED: &str = "FCALL_RO dujiang_settled 0";
pub(crate) const SETTLED: &[u8] = b":1\r\n";
/// The position is in the last database, which programs rarely use.
pub(crate) const POSITION_DATABASE: u8 = 15;
pub(crate) const POSITION_KEY: &str = "dujiang:position";

/// Builds the command that stores the epoch marker, and the sync set with this version and these replicas.
pub(crate) fn write(marker: EpochMarker, version: u64, replicas: &BTreeSet<HostId>) -> Command {
    let EpochMarker { epoch, is_sealed } = marker;
    let replicas: Vec<&str> = replicas.iter().map(HostId::as_str).collect();
    let replicas = replicas.join(" ");

    // The position of an earlier epoch counts as 0. The offset also rises while nobody writes, so the server's count of
    // changes tells whether anything was written after the last position. Only a saved snapshot resets that count.
    let library = format!(
        "#!lua name=dujiang
        local last_changes, last_offset
        local function changes()
            local info = redis.call('INFO', 'persistence')
            return string.match(info, 'rdb_changes_since_last_save:%d+') .. string.match(info, 'rdb_last_save_time:%d+')
        end
        local function register(name, flags, callback)
            redis.register_function{{function_name=name, flags=flags, callback=callback}}
        end
        register('dujiang_marker', {{'no-writes', 'allow-stale'}}, function() return '{epoch} {is_sealed}' end)
        register('dujiang_sync', {{'no-writes', 'allow-stale'}}, function()
            redis.call('SELECT', {POSITION_DATABASE})
            local stored = redis.pcall('GET', '{POSITION_KEY}')
            local position = type(stored) == 'string' and string.match(stored, '^{epoch} (%d+)$')
            return '{version} ' .. (position or '0') .. ' {replicas}'
        end)
        register('dujiang_commit', {{'allow-oom'}}, function()
            if changes() == last_changes then return 0 end
            local offset = string.match(redis.call('INFO', 'replication'), 'master_repl_offset:(%d+)')
            redis.call('SELECT', {POSITION_DATABASE})
            redis.call('SET', '{POSITION_KEY}', '{epoch} ' .. offset)
            last_changes, last_offset = changes(), tonumber(offset)
            return 1
        end)
        register('dujiang_settled', {{'no-writes'}}, function()
            if '{replicas}' == '' then return 1 end
            if changes() ~= last_changes then return 0 end
            local info, reached = redis.call('INFO', 'replication'), {{}}
            for host, offset in string.gmatch(info, 'ip=([^,]+),port=%d+,state=online,offset=(%d+)') do
                reached[host] = reached[host] or tonumber(offset) >= last_offset
            end
            for host in string.gmatch('{replicas}', '%S+') do
                if not reached[host] then return 0 end
            end
            return 1
        end)"
    );
    Command::line("FUNCTION LOAD REPLACE").with(library.as_bytes())
}

/// Returns the reply of a function; `None` if the data lacks that function.
pub(crate) fn if_defined(reply: Result<String, Error>) -> Result<Option<String>, Error> {
    match reply {
        Err(Error::Reply(text)) if text.starts_with("ERR Function not found") => Ok(None),
        reply => reply.map(Some),
    }
}

/// Parses the reply to [`READ_MARKER`].
pub(crate) fn parse_marker(text: &str) -> Option<EpochMarker> {
    let (epoch, is_sealed) = text.trim_end().split_once(' ')?;
    Some(EpochMarker {
        epoch: Epoch(epoch.parse().ok()?),
        is_sealed: is_sealed.parse().ok()?,
    })
}

/// The sync set and the position in a server's data.
#[derive(Debug, Default)]
pub(crate) struct SyncState {
    pub(crate) version: u64,
    pub(crate) position: u64,
    pub(crate) replicas: BTreeSet<HostId>,
}

impl SyncState {
    /// Parses the reply to [`READ_SYNC_STATE`].
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        Some(Self {
            version: words.next()?.parse().ok()?,
            // A program can overwrite the key, which must not make its server look broken.
            position: words.next()?.parse().unwrap_or_default(),
            replicas: words.map(|word| word.parse().ok()).collect::<Option<_>>()?,
        })
    }
}
