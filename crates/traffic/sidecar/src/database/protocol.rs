//! Constants of the PostgreSQL protocol, named as in the manual's "Message Formats" and "Error Codes".

/// The byte with which a PostgreSQL server accepts a client's request for an encrypted connection. `ENCRYPTION_REFUSED`
/// declines the request.
pub(super) const ENCRYPTION_ACCEPTED: u8 = b'S';
pub(super) const ENCRYPTION_REFUSED: u8 = b'N';

/// The body of PostgreSQL's `ReadyForQuery` message when the session is not in a transaction.
pub(super) const STATUS_IDLE: &[u8] = b"I";

/// The type bytes of the PostgreSQL protocol messages that a client sends to the server.
pub(super) mod frontend {
    pub(crate) const COPY_DATA: u8 = b'd';
    pub(crate) const COPY_DONE: u8 = b'c';
    pub(crate) const COPY_FAIL: u8 = b'f';
    pub(crate) const FLUSH: u8 = b'H';
    pub(crate) const FUNCTION_CALL: u8 = b'F';
    pub(crate) const PARSE: u8 = b'P';
    pub(crate) const PASSWORD_MESSAGE: u8 = b'p';
    pub(crate) const QUERY: u8 = b'Q';
    pub(crate) const SYNC: u8 = b'S';
    pub(crate) const TERMINATE: u8 = b'X';
}

/// The type bytes of the PostgreSQL protocol messages that the server sends to a client.
pub(super) mod backend {
    pub(crate) const AUTHENTICATION: u8 = b'R';
    pub(crate) const BACKEND_KEY_DATA: u8 = b'K';
    pub(crate) const COMMAND_COMPLETE: u8 = b'C';
    pub(crate) const COPY_BOTH_RESPONSE: u8 = b'W';
    pub(crate) const COPY_DATA: u8 = b'd';
    pub(crate) const COPY_DONE: u8 = b'c';
    pub(crate) const COPY_IN_RESPONSE: u8 = b'G';
    pub(crate) const DATA_ROW: u8 = b'D';
    pub(crate) const ERROR_RESPONSE: u8 = b'E';
    pub(crate) const FUNCTION_CALL_RESPONSE: u8 = b'V';
    pub(crate) const NEGOTIATE_PROTOCOL_VERSION: u8 = b'v';
    pub(crate) const NOTICE_RESPONSE: u8 = b'N';
    pub(crate) const NOTIFICATION_RESPONSE: u8 = b'A';
    pub(crate) const PARAMETER_STATUS: u8 = b'S';
    pub(crate) const PORTAL_SUSPENDED: u8 = b's';
    pub(crate) const READY_FOR_QUERY: u8 = b'Z';
}

/// The codes at the start of PostgreSQL's `Authentication` message, which say that the login has succeeded, or which
/// authentication step comes next.
pub(super) mod authentication {
    pub(crate) const OK: u32 = 0;
    pub(crate) const CLEARTEXT_PASSWORD: u32 = 3;
    pub(crate) const SASL: u32 = 10;
    pub(crate) const SASL_CONTINUE: u32 = 11;
    pub(crate) const SASL_FINAL: u32 = 12;
}

/// The type bytes that identify the fields of PostgreSQL's `ErrorResponse` and `NoticeResponse` messages.
pub(super) mod error_field {
    pub(crate) const CODE: u8 = b'C';
    pub(crate) const MESSAGE: u8 = b'M';
}

/// The SQLSTATE error codes of PostgreSQL, and their classes, that the sidecar's database endpoint sends or interprets.
pub(super) mod sqlstate {
    pub(crate) const CONNECTION_FAILURE: &str = "08006";
    pub(crate) const TRANSACTION_RESOLUTION_UNKNOWN: &str = "08007";
    pub(crate) const PROTOCOL_VIOLATION: &str = "08P01";
    pub(crate) const FEATURE_NOT_SUPPORTED: &str = "0A000";
    pub(crate) const INVALID_SQL_STATEMENT_NAME: &str = "26000";
    pub(crate) const INVALID_AUTHORIZATION_SPECIFICATION: &str = "28000";
    pub(crate) const INVALID_PASSWORD: &str = "28P01";
    pub(crate) const INVALID_CATALOG_NAME: &str = "3D000";
    pub(crate) const TOO_MANY_CONNECTIONS: &str = "53300";
    pub(crate) const OBJECT_NOT_IN_PREREQUISITE_STATE: &str = "55000";
    pub(crate) const CANT_CHANGE_RUNTIME_PARAM: &str = "55P02";
    pub(crate) const QUERY_CANCELED: &str = "57014";
    pub(crate) const ADMIN_SHUTDOWN: &str = "57P01";
    pub(crate) const CANNOT_CONNECT_NOW: &str = "57P03";
    pub(crate) const WARNING_CLASS: &str = "01";
    pub(crate) const DATA_EXCEPTION_CLASS: &str = "22";
    pub(crate) const OBJECT_STATE_CLASS: &str = "55";
    pub(crate) const SYNTAX_OR_ACCESS_CLASS: &str = "42";
}
