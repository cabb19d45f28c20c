//! Customer registration and KYC.

pub(crate) mod claims;
pub(crate) mod identity;
pub(crate) mod kyc;
pub(crate) mod record;
pub(crate) mod registration;
