//! The errors with which admission rules reject a request.

use dujiang_types::{Code, FieldError, Problem};

pub(crate) fn invalid(field: &str, message: String) -> Problem {
    vec![FieldError::new(field, message)].into()
}

pub(crate) fn rejected(detail: String) -> Problem {
    Problem::new(Code::Rejected, detail)
}
