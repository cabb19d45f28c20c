//! Why text or a number is not a value of one of the API's scalar types.

/// An error in parsing a scalar value of the API, such as a slot range or a network. Each message shows the rejected
/// input and the expected form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ParseError {
    #[error("slot {value} is not below {count}")]
    Slot { value: u16, count: u16 },
    #[error("{text:?} is not a slot range: write first-last with 0 <= first <= last <= 16383")]
    SlotRange { text: String },
    #[error("{text:?} is not a WAL position such as 0/3000148")]
    Lsn { text: String },
    #[error(
        "{text:?} is not a network: use CIDR notation such as 10.1.0.0/16, prefix {min} to {max}"
    )]
    Network { text: String, min: u8, max: u8 },
    #[error("{term:?} is not one of key=value, key!=value, key or !key")]
    Selector { term: String },
    #[error("{text:?} is not a percentage below 100%, such as 99.9%")]
    Percentage { text: String },
    #[error(
        "{text:?} is not a recurring cron expression, such as \"30 2 * * Mon-Fri\" or \"CRON_TZ=Asia/Shanghai 30 0 1 * *\""
    )]
    Schedule { text: String },
}
