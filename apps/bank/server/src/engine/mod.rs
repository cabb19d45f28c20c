//! The posting engine, which decides cash movements, transfers and payments.

pub(crate) mod decide;
pub(crate) mod instruction;
pub(crate) mod keys;
pub(crate) mod lookup;
pub(crate) mod payee;
pub(crate) mod unbatched;
pub(crate) mod value_date;
