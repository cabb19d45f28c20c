//! The posting engine, which executes cash movements, transfers and payments in batches (group commit).

pub(crate) mod batch;
pub(crate) mod decide;
pub(crate) mod instruction;
pub(crate) mod lookup;
pub(crate) mod payee;
pub(crate) mod unbatched;
pub(crate) mod value_date;
