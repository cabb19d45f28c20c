//! The names that mark a value as secret, in configuration documents and in command lines.

/// The endings of names whose values are always secret, in lowercase and without separators.
pub const SECRET_ENDINGS: [&str; 14] = [
    "accesskey",
    "apikey",
    "dbpass",
    "keypass",
    "passphrase",
    "passwd",
    "password",
    "privatekey",
    "requirepass",
    "secret",
    "secretkey",
    "storepass",
    "token",
    "userpass",
];
