//! LZ4 blocks that start with their uncompressed size.

use dujiang_store::backup::BACKUP_BYTES_MAX;

pub(crate) fn compress(content: &[u8]) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(content)
}

/// Prepends the size to another compressor's block, and also returns it. `None` if it is malformed or exceeds `size_max`.
pub(crate) fn prepend_size(block: &[u8], size_max: usize) -> Option<(Vec<u8>, usize)> {
    let size = lz4_flex::block::decompress_into(block, &mut vec![0; size_max]).ok()?;
    let prefix = u32::try_from(size).ok()?.to_le_bytes();
    Some(([prefix.as_slice(), block].concat(), size))
}

/// `None` if the block is malformed, or larger than any store.
pub(crate) fn decompress(block: &[u8]) -> Option<Vec<u8>> {
    let size = u32::from_le_bytes(*block.first_chunk::<4>()?);
    if u64::from(size) > BACKUP_BYTES_MAX {
        return None;
    }

    lz4_flex::block::decompress_size_prepended(block).ok()
}
