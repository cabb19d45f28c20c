//! Annuity (equal instalment) formula.

use num_bigint::BigInt;

use crate::rules::{Rate, RuleError};

/// Computes the equal instalment for periods with the given interest `days`, rounded half up.
///
/// Solves `P · Πqₖ = A · Σₖ Πⱼ₎ₖ qⱼ` for A, with `qₖ = 1 + rate · daysₖ / year`. For equal periods this is `A
/// = P · r · (1 + r)ⁿ / ((1 + r)ⁿ - 1)`. Uses arbitrary precision, so only the result is rounded.
pub fn instalment(
    principal_minor: i64,
    rate: Rate,
    year_days: i32,
    days: &[i32],
) -> Result<i64, RuleError> {
    if days.is_empty() {
        return Err(RuleError::NotPositive);
    }

    let one = BigInt::from(Rate::ONE) * year_days;
    let mut future_value = BigInt::from(principal_minor);
    let mut annuity_factor = BigInt::from(0);
    let mut scale = BigInt::from(1);
    for days in days {
        let growth = &one + BigInt::from(rate.units()) * *days;
        scale *= &one;
        future_value *= &growth;
        annuity_factor = annuity_factor * &growth + &scale;
    }

    if annuity_factor <= BigInt::from(0) {
        return Err(RuleError::OutOfRange);
    }

    // Round half up: floor((2a + b) / 2b) for non-negative a and b.
    let rounded: BigInt = (future_value * 2 + &annuity_factor) / (annuity_factor * 2);
    i64::try_from(rounded).map_err(|_| RuleError::OutOfRange)
}
