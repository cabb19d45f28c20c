//! LZ4 blocks that start with their uncompressed size.

/// The size limit of an object in a repository, also after decompression.
pub const OBJECT_BYTES_MAX: u64 = 1 << 30;

/// Compresses `content` into an LZ4 block.
pub fn compress(content: &[u8]) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(content)
}

/// Decompresses an LZ4 block. Returns `None` if the block is malformed, or declares a size above the limit for a store
/// backup.
pub fn decompress(block: &[u8]) -> Option<Vec<u8>> {
    let size = u32::from_le_bytes(*block.first_chunk::<4>()?);
    if u64::from(size) > OBJECT_BYTES_MAX {
        return None;
    }

    lz4_flex::block::decompress_size_prepended(block).ok()
}
