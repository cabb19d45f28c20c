//! Customer master data: parties, identity documents, relationships, institutions, and account and party
//! states.

pub mod identity;
pub mod institution;
pub mod mask;
pub mod party;
pub mod party_state;
pub mod relation;
pub mod state;

pub use identity::IdentityDocument;
pub use institution::{BranchId, MemberId};
pub use party::{Party, PartyId, PartyKind};
pub use relation::{Relation, RelationError, RelationKind};
