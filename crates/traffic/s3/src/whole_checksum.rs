//! Verifies the checksum of a whole multipart upload, from the checksums that its completion lists for the parts.
//!
//! The gateway has compared each part with its checksum. A *composite* checksum is the checksum of the parts' checksums.
//! A *full* checksum is a CRC of the object, which follows from the CRCs and the sizes of the parts.

use std::collections::BTreeMap;

use axum::http::HeaderMap;
use data_encoding::BASE64;
use dujiang_service::s3::signature::header_text;
use dujiang_service::s3::xml;

use crate::checksum::{CHECKSUM_PREFIX, Checksum};
use crate::error::Error;

/// The checksum that a program claims for the object when it completes an upload.
pub(crate) struct WholeChecksum {
    header: String,
    value: String,
    /// The number and the checksum of each part, in the object's order.
    parts: Vec<(u64, Vec<u8>)>,
}

impl WholeChecksum {
    /// Reads the headers and the document of a completion; `None` if the program claims no checksum. Fails if a part
    /// lacks a checksum of the same algorithm.
    pub(crate) fn of(headers: &HeaderMap, document: &str) -> Result<Option<Self>, Error> {
        let mut names = headers.keys().map(axum::http::HeaderName::as_str);
        let Some(header) = names.find(|name| Checksum::of_header(name).is_some()) else {
            return Ok(None);
        };

        let algorithm = header.trim_start_matches(CHECKSUM_PREFIX).to_uppercase();
        let element = format!("Checksum{algorithm}");
        let parts = xml::all(document, "Part").into_iter().map(|part| {
            let checksum = BASE64.decode(xml::text(part, &element)?.as_bytes()).ok()?;
            Some((number(part, "PartNumber")?, checksum))
        });
        let parts = parts.collect::<Option<_>>().ok_or_else(|| {
            Error::Unsupported("a checksum of the object without that of each part".to_owned())
        })?;

        Ok(Some(Self {
            header: header.to_owned(),
            value: header_text(headers, header).to_owned(),
            parts,
        }))
    }

    /// Whether the value is the right composite checksum. The number of parts can follow, as in `y/Q5Jg==-3`.
    pub(crate) fn matches_composite(&self) -> bool {
        Checksum::of_header(&self.header).is_some_and(|mut checksum| {
            for (_, part) in &self.parts {
                checksum.update(part);
            }
            let suffix = format!("-{}", self.parts.len());
            checksum.finish() == self.value.trim_end_matches(&suffix)
        })
    }

    /// Whether the value is the right CRC of the object, given the size of each part by its number.
    pub(crate) fn matches_full(&self, sizes: &BTreeMap<u64, u64>) -> bool {
        let (bits, polynomial) = match self.header.trim_start_matches(CHECKSUM_PREFIX) {
            "crc32" => (32, 0xedb8_8320),
            "crc32c" => (32, 0x82f6_3b78),
            "crc64nvme" => (64, 0x9a6c_9329_ac4b_c9b5),
            _ => return false,
        };
        let modulus = Modulus { bits, polynomial };

        let whole = self.parts.iter().try_fold(0, |crc, (part, checksum)| {
            Some(modulus.shift(crc, *sizes.get(part)?) ^ big_endian(checksum))
        });
        let claimed = BASE64.decode(self.value.as_bytes());
        claimed.is_ok_and(|claimed| whole == Some(big_endian(&claimed)))
    }
}

/// The number and the size of each part on a page of `ListParts`.
pub(crate) fn part_sizes(page: &str) -> Vec<(u64, u64)> {
    let parts = xml::all(page, "Part").into_iter();
    parts
        .filter_map(|part| number(part, "PartNumber").zip(number(part, "Size")))
        .collect()
}

fn number(document: &str, element: &str) -> Option<u64> {
    xml::text(document, element)?.trim().parse().ok()
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |value, byte| (value << 8) | u64::from(*byte))
}

/// Arithmetic modulo the polynomial of a CRC. The bits are reflected: the highest bit is the coefficient of x⁰.
struct Modulus {
    bits: u32,
    polynomial: u64,
}

impl Modulus {
    /// What the CRC of some data contributes to the CRC of that data and `bytes` more bytes: `crc` · x^(8 · `bytes`).
    fn shift(&self, mut crc: u64, mut bytes: u64) -> u64 {
        let mut power = 1 << (self.bits - 1 - 8);
        while bytes > 0 {
            if bytes & 1 == 1 {
                crc = self.multiply(crc, power);
            }
            power = self.multiply(power, power);
            bytes >>= 1;
        }
        crc
    }

    fn multiply(&self, left: u64, mut right: u64) -> u64 {
        let mut product = 0;
        for bit in (0..self.bits).rev() {
            product ^= ((left >> bit) & 1) * right;
            right = (right >> 1) ^ ((right & 1) * self.polynomial);
        }
        product
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use axum::http::HeaderName;

    use super::*;

    fn checksum(algorithm: &str, bytes: &[u8]) -> String {
        let mut checksum = Checksum::of_header(&format!("{CHECKSUM_PREFIX}{algorithm}")).unwrap();
        checksum.update(bytes);
        checksum.finish()
    }

    /// The claim of a completion with the parts `1234` and `56789`.
    fn claim(algorithm: &str, part_algorithm: &str, value: &str) -> Result<WholeChecksum, Error> {
        let name = HeaderName::try_from(format!("{CHECKSUM_PREFIX}{algorithm}")).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().unwrap());

        let mut document = String::new();
        for (number, part) in [(1, "1234"), (3, "56789")] {
            let element = xml::element(
                &format!("Checksum{}", part_algorithm.to_uppercase()),
                &checksum(part_algorithm, part.as_bytes()),
            );
            write!(
                document,
                "<Part><PartNumber>{number}</PartNumber>{element}</Part>"
            )
            .unwrap();
        }
        WholeChecksum::of(&headers, &document).map(Option::unwrap)
    }

    #[test]
    fn full_checksum_must_be_that_of_the_joined_parts() {
        let sizes = BTreeMap::from([(1, 4), (2, 100), (3, 5)]);
        for algorithm in ["crc32", "crc32c", "crc64nvme"] {
            for (object, is_right) in [("123456789", true), ("567891234", false)] {
                let value = checksum(algorithm, object.as_bytes());
                let claim = claim(algorithm, algorithm, &value).unwrap();
                assert_eq!(claim.matches_full(&sizes), is_right, "{algorithm}");
                assert!(!claim.matches_composite());
            }
        }
    }

    #[test]
    fn composite_checksum_must_be_that_of_the_parts_checksums() {
        let parts = ["1234", "56789"].map(|part| {
            let text = checksum("sha256", part.as_bytes());
            BASE64.decode(text.as_bytes()).unwrap()
        });
        let value = checksum("sha256", &parts.concat());

        for (suffix, is_right) in [("", true), ("-2", true), ("-3", false)] {
            let claim = claim("sha256", "sha256", &format!("{value}{suffix}")).unwrap();
            assert_eq!(claim.matches_composite(), is_right, "{suffix}");
        }
        assert!(matches!(
            claim("sha256", "crc32", &value),
            Err(Error::Unsupported(_))
        ));
    }
}
