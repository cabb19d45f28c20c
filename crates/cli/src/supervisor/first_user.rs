//! The first one who can sign in to the workbench: made once, by whoever starts the platform.

use dujiang_access::Role;
use dujiang_control::{User, UserIntent, UserList};
use serde::{Deserialize, Serialize};

use crate::client::{Client, Precondition};
use crate::failure::Failure;

/// The name the first one signs in with.
const NAME: &str = "admin";
/// Shown by every `up` that does not print the password; the first one may have been interrupted.
pub const PASSWORD_HINT: &str = "`dujiang user reset admin` prints a new one-time password for the console";

/// A new user with the password they are told once. It is shown to the person who waits, and written nowhere.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstUser {
    /// The name.
    pub name: String,
    /// Works until they have set their own.
    pub one_time_password: String,
}

impl std::fmt::Debug for FirstUser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FirstUser").field(&self.name).finish()
    }
}

/// Creates the first user if there is none: only an administrator in production, and with every role elsewhere.
pub async fn make(client: &Client, production: bool) -> Result<Option<FirstUser>, Failure> {
    let users: UserList = client.get("/v1/users").await?;
    if !users.items.is_empty() {
        return Ok(None);
    }
    let roles: &[Role] = if production { &[Role::Administrator] } else { &Role::ALL };
    let intent = UserIntent {
        display: "Administrator".to_owned(),
        roles: roles.iter().map(|&role| role.into()).collect(),
        disabled: false,
        service: false,
    };
    let user: User = client.put_path(&format!("/v1/users/{NAME}"), &intent, Precondition::Absent).await?;
    Ok(user.one_time_password.map(|one_time_password| FirstUser { name: user.name, one_time_password }))
}
