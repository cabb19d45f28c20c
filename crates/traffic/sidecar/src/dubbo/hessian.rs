//! Reads strings from Hessian 2, Dubbo's default serialization, and skips all other values.
//!
//! The tags are defined by the bytecode map of the "Hessian 2.0 Serialization Protocol".

/// The deepest nesting of lists, maps and objects that the reader follows. The limit protects the stack.
const DEPTH_MAX: u32 = 128;
/// The tag that ends a map, or a list of variable length.
const END: u8 = b'Z';

/// A cursor in a Hessian stream. Every method returns `None` if the stream is malformed or truncated.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
    /// The number of fields of each class that the stream has defined so far.
    classes: Vec<usize>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self {
            rest: bytes,
            classes: Vec::new(),
        }
    }

    /// Reads a string. A null counts as the empty string.
    pub(super) fn string(&mut self) -> Option<&'a str> {
        match self.byte()? {
            b'N' => Some(""),
            b'R' => None,
            tag => str::from_utf8(self.string_chunk(tag)?).ok(),
        }
    }

    /// Reads an integer that is not negative.
    pub(super) fn count(&mut self) -> Option<usize> {
        match self.byte()? {
            tag @ 0x90..=0xbf => Some(usize::from(tag - 0x90)),
            tag @ 0xc8..=0xcf => self.number(tag - 0xc8, 1),
            tag @ 0xd4..=0xd7 => self.number(tag - 0xd4, 2),
            b'I' => self.number(0, 4),
            _ => None,
        }
    }

    /// Skips `preceding` values, and returns the entries of the map with which the stream must then end. An entry's value
    /// that is not a string counts as the empty string. A map with more than `entries_max` entries counts as malformed.
    pub(super) fn final_map(
        mut self,
        preceding: usize,
        entries_max: usize,
    ) -> Option<Vec<(&'a str, &'a str)>> {
        (0..preceding).try_for_each(|_| self.skip(0))?;

        match self.byte()? {
            b'H' => {}
            b'M' => self.skip(0)?,
            _ => return None,
        }

        let mut entries = Vec::new();
        while *self.rest.first()? != END && entries.len() < entries_max {
            let key = self.string()?;
            entries.push((key, Self::new(self.rest).string().unwrap_or_default()));
            self.skip(0)?;
        }
        (self.rest == [END]).then_some(entries)
    }

    fn byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    /// Reads a big-endian number of `length` bytes, whose highest bits were part of the tag.
    fn number(&mut self, high_bits: u8, length: usize) -> Option<usize> {
        let bytes = self.rest.split_off(..length)?.iter();
        Some(bytes.fold(high_bits.into(), |sum, byte| sum << 8 | usize::from(*byte)))
    }

    fn string_chunk(&mut self, tag: u8) -> Option<&'a [u8]> {
        let characters = match tag {
            0x00..=0x1f => tag.into(),
            0x30..=0x33 => self.number(tag - 0x30, 1)?,
            b'R' | b'S' => self.number(0, 2)?,
            _ => return None,
        };

        // The length counts Java's characters. Each half of a surrogate pair is encoded separately, in three bytes.
        let mut length = 0;
        for _ in 0..characters {
            length += match self.rest.get(length)? {
                0x00..=0x7f => 1,
                0xc0..=0xdf => 2,
                0xe0..=0xef => 3,
                _ => return None,
            };
        }
        self.rest.split_off(..length)
    }

    /// Skips one value, which is nested in `depth` other values.
    fn skip(&mut self, depth: u32) -> Option<()> {
        if depth > DEPTH_MAX {
            return None;
        }

        loop {
            let tag = self.byte()?;
            let length = match tag {
                b'N' | b'T' | b'F' | 0x5b | 0x5c | 0x80..=0xbf | 0xd8..=0xef => 0,
                0x5d | 0xc0..=0xcf | 0xf0..=0xff => 1,
                0x38..=0x3f | 0x5e | 0xd0..=0xd7 => 2,
                b'I' | 0x4b | 0x59 | 0x5f => 4,
                b'D' | b'L' | 0x4a => 8,
                0x20..=0x2f => usize::from(tag - 0x20),
                0x34..=0x37 => self.number(tag - 0x34, 1)?,
                b'A' | b'B' => self.number(0, 2)?,
                0x00..=0x1f | 0x30..=0x33 | b'R' | b'S' => self.string_chunk(tag).and(Some(0))?,
                b'C' => self.class_definition().and(Some(0))?,
                _ => return self.skip_container(tag, depth + 1),
            };
            self.rest.split_off(..length)?;

            // The value continues after a class definition, and after a chunk that is not the final chunk.
            if !matches!(tag, b'A' | b'R' | b'C') {
                return Some(());
            }
        }
    }

    fn class_definition(&mut self) -> Option<()> {
        self.string()?;
        let fields = self.count()?;
        self.classes.push(fields);

        (0..fields).try_for_each(|_| self.string().map(drop))
    }

    /// Skips the rest of a list, a map, an object or a reference.
    fn skip_container(&mut self, tag: u8, depth: u32) -> Option<()> {
        let has_type = matches!(tag, b'M' | b'V' | 0x55 | 0x70..=0x77);
        if has_type {
            self.skip(depth)?;
        }

        let values = match tag {
            b'H' | b'M' | 0x55 | 0x57 => {
                while *self.rest.first()? != END {
                    self.skip(depth)?;
                }
                return self.byte().map(drop);
            }
            b'V' | 0x58 => self.count()?,
            0x70..=0x7f => usize::from(tag & 0x07),
            b'O' => self
                .count()
                .and_then(|class| self.classes.get(class).copied())?,
            0x60..=0x6f => *self.classes.get(usize::from(tag - 0x60))?,
            0x51 => 1,
            _ => return None,
        };
        (0..values).try_for_each(|_| self.skip(depth))
    }
}

/// Encodes the first 1,000 characters of a message, without the characters that would need a surrogate pair.
pub(super) fn encode_message(message: &str) -> Vec<u8> {
    let characters = message
        .chars()
        .filter(|character| character.len_utf16() == 1);
    let text: String = characters.take(1_000).collect();
    let length = u16::try_from(text.chars().count()).unwrap_or_default();

    [b"S".as_slice(), &length.to_be_bytes(), text.as_bytes()].concat()
}
