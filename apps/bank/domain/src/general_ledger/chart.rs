//! The chart of accounts: GL codes, account classes and validation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Deserialize;

/// Digits of a header account, as defined by the accounting standard.
const HEADING_DIGITS: usize = 4;
/// The number of digits in the code of a general ledger account that accepts postings. A header account has a shorter
/// code.
const POSTING_DIGITS: usize = 6;
/// Maximum number of accounts in a chart.
pub const ACCOUNTS_MAX: usize = 10_000;

/// Debit or credit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// The debit side, which increases assets and expenses.
    Debit,
    /// The credit side, which increases liabilities, equity and income.
    Credit,
}

/// A general ledger (GL) code: four digits for a header account, which only groups other accounts, or six for an
/// account that accepts postings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(try_from = "String")]
pub struct Code(u32);

impl Code {
    /// Parses a four- or six-digit code.
    pub fn parse(text: &str) -> Result<Self, ChartError> {
        let digits = text.len() == HEADING_DIGITS || text.len() == POSTING_DIGITS;
        let plain = text.bytes().all(|byte| byte.is_ascii_digit()) && !text.starts_with('0');
        match text.parse() {
            Ok(number) if digits && plain => Ok(Self(number)),
            _ => Err(ChartError::Code(
                text.chars().take(POSTING_DIGITS + 2).collect(),
            )),
        }
    }

    /// Returns the four-digit header code that groups this six-digit account; `None` if this code is itself a header.
    pub fn parent(self) -> Option<Self> {
        self.is_posting().then_some(Self(self.0 / 100))
    }

    /// True for a six-digit code, which can receive postings; false for a four-digit header.
    pub fn is_posting(self) -> bool {
        self.0 >= 100_000
    }
}

impl TryFrom<String> for Code {
    type Error = ChartError;

    fn try_from(text: String) -> Result<Self, ChartError> {
        Self::parse(&text)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Account class, indicated by the code's first digit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Class {
    /// Asset accounts, whose codes begin with 1.
    Asset,
    /// Liability accounts, whose codes begin with 2.
    Liability,
    /// Accounts that can have a balance on either side, such as clearing accounts. Their codes begin with 3.
    Common,
    /// Equity accounts, whose codes begin with 4.
    Equity,
    /// Income accounts. Their codes begin with 6, as expense codes do.
    Income,
    /// Expense accounts. Their codes begin with 6, as income codes do.
    Expense,
}

impl Class {
    fn first_digit(self) -> u32 {
        match self {
            Self::Asset => 1,
            Self::Liability => 2,
            Self::Common => 3,
            Self::Equity => 4,
            Self::Income | Self::Expense => 6,
        }
    }
}

/// The side, debit or credit, on which the balance of a general ledger account is normally expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NormalBalance {
    /// The account normally has a debit balance, or none.
    Debit,
    /// The account normally has a credit balance, or none.
    Credit,
    /// Both a debit balance and a credit balance are normal for the account.
    Either,
}

/// The role of an internal general ledger account, such as cash or suspense. The bank finds these accounts by role, so
/// that it does not depend on their codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    /// The general ledger account for the cash that tellers hold.
    Cash,
    /// Funds that cannot yet be credited to their destination.
    Suspense,
    /// The general ledger account that holds a transfer between two units while the money is in transit.
    InTransit,
    /// The account for what the branches of one member credit union owe each other.
    Interbranch,
    /// The account for what member credit unions owe each other through the clearing centre.
    Intermember,
    /// The general ledger account through which payments to and from other banks pass while the payment system clears
    /// them.
    Clearing,
    /// Settlement account at the central bank.
    Nostro,
    /// The general ledger account for the funds that a member credit union keeps at the group's clearing centre, to
    /// settle with other members.
    WithCentre,
    /// The clearing centre's general ledger account for the settlement funds that the member credit unions keep with
    /// the centre.
    OfMembers,
    /// The income account for the fees that customers pay for payments.
    FeeIncome,
    /// Amounts that customers owe the bank, such as unpaid fees.
    DueFromCustomers,
    /// The account for the bank's foreign exchange position, which offsets the customers' entries in a currency
    /// exchange.
    Exchange,
    /// The account for retained earnings, into which income and expenses are closed at year end.
    RetainedProfit,
}

impl Purpose {
    /// Returns the purpose that the name of an internal account, such as `in_transit`, stands for; `None` for an
    /// unknown name.
    pub fn from_name(word: &str) -> Option<Self> {
        serde_json::from_value(word.replace('_', "-").into()).ok()
    }

    /// All purposes. A chart has exactly one account for each.
    pub const ALL: [Self; 13] = [
        Self::Cash,
        Self::Suspense,
        Self::InTransit,
        Self::Interbranch,
        Self::Intermember,
        Self::Clearing,
        Self::Nostro,
        Self::WithCentre,
        Self::OfMembers,
        Self::FeeIncome,
        Self::DueFromCustomers,
        Self::Exchange,
        Self::RetainedProfit,
    ];
}

/// One general ledger account in the chart of accounts, with its code, class and names.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Account {
    /// GL code.
    pub code: Code,
    /// The class of the general ledger account, such as asset, liability or equity.
    pub class: Class,
    /// The side, debit or credit, on which the account's balance is normally expected.
    pub normal: NormalBalance,
    /// The Chinese name of the general ledger account, as the accounting standard gives it.
    pub name: String,
    /// English name.
    pub english: String,
    /// The role, such as cash or suspense, by which the bank finds this account; `None` if it has no such role.
    #[serde(default)]
    pub purpose: Option<Purpose>,
    /// The name of the subledger whose total this account holds, which makes it a control account; `None` for other
    /// accounts. Control accounts do not accept manual postings.
    #[serde(default)]
    pub subledger: Option<String>,
}

/// A validated chart of accounts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chart {
    accounts: BTreeMap<Code, Account>,
    purposes: BTreeMap<Purpose, Code>,
}

/// Chart validation errors.
#[derive(Debug, thiserror::Error)]
pub enum ChartError {
    /// The text is not a general ledger code: four or six digits without a leading zero.
    #[error("invalid GL code {0:?}: use four digits for a header or six for an account")]
    Code(String),
    /// The JSON text of the chart of accounts could not be parsed.
    #[error("failed to parse the chart of accounts")]
    Parse(#[source] serde_json::Error),
    /// Two accounts of the chart have this code.
    #[error("duplicate GL code {0}")]
    Duplicate(Code),
    /// A six-digit account (the first code) lacks its four-digit header account (the second code) in the chart.
    #[error("account {0} has no header account {1}")]
    NoParent(Code, Code),
    /// The header account with this four-digit code has no six-digit accounts beneath it, which would take its
    /// postings.
    #[error("header account {0} has no postable accounts")]
    NoChild(Code),
    /// The class conflicts with the first digit or the header account.
    #[error("the class of {0} conflicts with its first digit or header account")]
    Class(Code),
    /// The account with this code has a different normal side (debit or credit) than the header account that groups it.
    #[error("the normal balance of {0} differs from its header account's")]
    Normal(Code),
    /// The account with this code has a blank Chinese or English name.
    #[error("{0} has no name")]
    Name(Code),
    /// A purpose is missing, duplicated or assigned to a header account.
    #[error("{0:?} must be assigned to exactly one postable account")]
    Purpose(Purpose),
    /// The chart has more than [`ACCOUNTS_MAX`] accounts.
    #[error("a chart has at most {ACCOUNTS_MAX} accounts")]
    TooMany,
}

impl Chart {
    /// Loads the built-in chart.
    pub fn standard() -> Result<Self, ChartError> {
        Self::parse(include_str!("../../data/chart.json"))
    }

    /// Reads and validates a chart.
    pub fn parse(json: &str) -> Result<Self, ChartError> {
        Self::new(serde_json::from_str(json).map_err(ChartError::Parse)?)
    }

    /// Builds a chart of accounts from a list. Fails if there are too many accounts, a code is duplicated, a name is
    /// blank, an account disagrees with its code or header, a header is missing or empty, or a purpose does not have
    /// exactly one account.
    pub fn new(list: Vec<Account>) -> Result<Self, ChartError> {
        if list.len() > ACCOUNTS_MAX {
            return Err(ChartError::TooMany);
        }

        let mut accounts = BTreeMap::new();
        let mut purposes = BTreeMap::new();
        for account in list {
            let code = account.code;
            if let Some(purpose) = account.purpose
                && (!code.is_posting() || purposes.insert(purpose, code).is_some())
            {
                return Err(ChartError::Purpose(purpose));
            }

            if accounts.insert(code, account).is_some() {
                return Err(ChartError::Duplicate(code));
            }
        }

        let chart = Self { accounts, purposes };
        chart.check()?;
        Ok(chart)
    }

    fn check(&self) -> Result<(), ChartError> {
        let with_children: BTreeSet<Code> = self
            .accounts
            .keys()
            .filter_map(|code| code.parent())
            .collect();
        for (code, account) in &self.accounts {
            let first = code.parent().unwrap_or(*code).0 / 1000;
            if first != account.class.first_digit() {
                return Err(ChartError::Class(*code));
            }
            if account.name.trim().is_empty() || account.english.trim().is_empty() {
                return Err(ChartError::Name(*code));
            }

            let Some(parent) = code.parent() else {
                if !with_children.contains(code) {
                    return Err(ChartError::NoChild(*code));
                }
                continue;
            };

            let heading = self
                .accounts
                .get(&parent)
                .ok_or(ChartError::NoParent(*code, parent))?;
            if heading.class != account.class {
                return Err(ChartError::Class(*code));
            }

            if heading.normal != account.normal {
                return Err(ChartError::Normal(*code));
            }
        }

        match Purpose::ALL
            .into_iter()
            .find(|purpose| !self.purposes.contains_key(purpose))
        {
            Some(purpose) => Err(ChartError::Purpose(purpose)),
            None => Ok(()),
        }
    }

    /// Returns the general ledger account with this code, whether it accepts postings or is a header account that only
    /// groups others.
    pub fn get(&self, code: Code) -> Option<&Account> {
        self.accounts.get(&code)
    }

    /// True if the code is a postable account of this chart.
    pub fn is_postable(&self, code: Code) -> bool {
        code.is_posting() && self.accounts.contains_key(&code)
    }

    /// Returns the general ledger code of the internal account with this role, such as cash. Every chart has exactly
    /// one account for each role.
    pub fn for_purpose(&self, purpose: Purpose) -> Code {
        self.purposes[&purpose]
    }

    /// Iterates over all accounts in code order.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.accounts.values()
    }
}
