//! IBM hexadecimal floating point (`COMP-1` and `COMP-2`), as in the *z/Architecture Principles of Operation*, chapter 18.
//!
//! A value is a sign bit, an exponent of 16 with a bias of 64 in seven bits, and a fraction in the remaining bytes.

const BIAS: i32 = 64;

/// The nearest IEEE 754 double.
pub(crate) fn read(bytes: &[u8]) -> f64 {
    let fraction = bytes[1..]
        .iter()
        .rev()
        .fold(0.0, |sum, byte| (sum + f64::from(*byte)) / 256.0);
    let magnitude = fraction * 16_f64.powi(i32::from(bytes[0] & 0x7F) - BIAS);
    if bytes[0] < 0x80 {
        magnitude
    } else {
        -magnitude
    }
}

/// Stores the nearest normalized value. Returns false if the exponent is out of range.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the fraction is positive and below 2^56"
)]
pub(crate) fn write(value: f64, bytes: &mut [u8]) -> bool {
    bytes.fill(0);
    let length = bytes.len() - 1;
    let limit = bytes[1..].iter().fold(1.0, |limit, _| limit * 256.0);
    let scaled =
        |exponent: u8| (value.abs() / 16_f64.powi(i32::from(exponent) - BIAS) * limit).round();
    let Some(exponent) = (0..0x80).find(|exponent| scaled(*exponent) < limit) else {
        return false;
    };

    bytes[0] = exponent | u8::from(value.is_sign_negative()) << 7;
    bytes[1..].copy_from_slice(&(scaled(exponent) as u64).to_be_bytes()[8 - length..]);
    value == 0.0 || scaled(exponent) > 0.0
}
