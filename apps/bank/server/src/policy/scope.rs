//! OAuth scopes, and the scope that each endpoint requires. `docs/bank/customers.md` describes them.

/// A class of operations that a token can grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    AccountsRead,
    AccountsOpen,
    AccountsManage,
    Payments,
    Customers,
    Cash,
    Credit,
    Corrections,
    Holds,
    Ledger,
    Events,
    BusinessDay,
    Catalog,
    Publish,
    Staff,
    Approve,
    ImportsRead,
    ImportsWrite,
    LegacyCredits,
    Clearing,
    Gaps,
    GapsVerify,
    GapsDismiss,
}

impl Scope {
    /// The scope's name in the `scope` claim of an access token, such as `accounts:read`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::AccountsRead => "accounts:read",
            Self::AccountsOpen => "accounts:open",
            Self::AccountsManage => "accounts:manage",
            Self::Payments => "payments:write",
            Self::Customers => "customers:write",
            Self::Cash => "cash:write",
            Self::Credit => "credit:write",
            Self::Corrections => "corrections:write",
            Self::Holds => "holds:write",
            Self::Ledger => "ledger:read",
            Self::Events => "events:read",
            Self::BusinessDay => "business-day:write",
            Self::Catalog => "catalog:write",
            Self::Publish => "catalog:publish",
            Self::Staff => "staff:write",
            Self::Approve => "orders:approve",
            Self::ImportsRead => "imports:read",
            Self::ImportsWrite => "imports:write",
            Self::LegacyCredits => "legacy-credits:write",
            Self::Clearing => "clearing:write",
            Self::Gaps => "gaps:write",
            Self::GapsVerify => "gaps:verify",
            Self::GapsDismiss => "gaps:dismiss",
        }
    }

    /// Returns the OAuth scope that an endpoint requires, by method and route template. `None` means that the endpoint
    /// is not listed, and is denied to everyone.
    #[expect(clippy::too_many_lines, reason = "one table of all endpoints")]
    pub(crate) fn of_endpoint(method: &str, route: &str) -> Option<Self> {
        let method = if method == "HEAD" { "GET" } else { method };
        Some(match (method, route.strip_prefix("/v1/")?) {
            (
                "GET",
                "customers/{customer}"
                | "accounts/{account}"
                | "accounts/{account}/entries"
                | "accounts/{account}/balance"
                | "accounts/{account}/statement"
                | "accounts/{account}/camt.053/{day}"
                | "accounts/{account}/postings/{posting}"
                | "accounts/{account}/holds"
                | "accounts/{account}/holds/{hold}"
                | "accounts/{account}/receivables"
                | "accounts/{account}/state"
                | "accounts/{account}/time-deposit"
                | "accounts/{account}/loan"
                | "accounts/{account}/loan/payoff"
                | "products/{code}"
                | "rates/{name}"
                | "rates/{name}/table"
                | "rates/{name}/exchange",
            ) => Self::AccountsRead,
            ("POST", "customers/{customer}/accounts") => Self::AccountsOpen,
            (
                "POST",
                "accounts/{account}/state"
                | "accounts/{account}/blocks"
                | "accounts/{account}/blocks/{block}/lift",
            ) => Self::AccountsManage,
            ("GET", "accounts/{account}/payee")
            | (
                "POST",
                "accounts/{account}/transfers"
                | "accounts/{account}/bulk-transfers"
                | "accounts/{account}/pain.001"
                | "accounts/{account}/payments"
                | "accounts/{account}/exchanges"
                | "accounts/{account}/time-deposits"
                | "accounts/{account}/withdrawals"
                | "accounts/{account}/notice"
                | "accounts/{account}/notice/cancellation"
                | "accounts/{account}/draws"
                | "accounts/{account}/repayments"
                | "accounts/{account}/early-repayments",
            ) => Self::Payments,
            ("PUT", "customers/{customer}")
            | (
                "POST",
                "customers/{customer}/documents"
                | "customers/{customer}/relations"
                | "customers/{customer}/relations/{relation}/end"
                | "customers/{customer}/state",
            ) => Self::Customers,
            (
                "POST",
                "accounts/{account}/deposits"
                | "accounts/{account}/cash-withdrawals"
                | "accounts/{account}/suspense"
                | "accounts/{account}/suspense/{item}/release",
            ) => Self::Cash,
            (
                "POST",
                "accounts/{account}/loans"
                | "accounts/{account}/credit-lines"
                | "accounts/{account}/write-off",
            ) => Self::Credit,
            (
                "POST",
                "accounts/{account}/postings/{posting}/reversal"
                | "accounts/{account}/discrepancies/{discrepancy}/resolution"
                | "accounts/{account}/lost-postings"
                | "accounts/{account}/waivers"
                | "members/{member}/vouchers"
                | "members/{member}/vouchers/{posting}/reversal",
            ) => Self::Corrections,
            (
                "POST",
                "accounts/{account}/holds"
                | "accounts/{account}/holds/{hold}/capture"
                | "accounts/{account}/holds/{hold}/release",
            ) => Self::Holds,
            (
                "GET",
                "accounts/{account}/trial-balance"
                | "accounts/{account}/business-day"
                | "accounts/{account}/archive"
                | "reports/archive"
                | "reports/business-days"
                | "reports/trial-balance"
                | "reports/restores"
                | "reports/arrears"
                | "accounts/{account}/arrears"
                | "accounts/{account}/restores"
                | "accounts/{account}/suspense"
                | "accounts/{account}/kyc-expired-customers"
                | "accounts/{account}/orders"
                | "accounts/{account}/orders/{order}"
                | "members/{member}"
                | "members/{member}/officers"
                | "members/{member}/limits"
                | "members/{member}/vouchers/{posting}",
            ) => Self::Ledger,
            ("GET", "accounts/{account}/events") => Self::Events,
            (
                "POST",
                "accounts/{account}/business-day/cut-off"
                | "accounts/{account}/business-day/closing-hold"
                | "accounts/{account}/business-day/retry",
            ) => Self::BusinessDay,
            ("PUT", "members/{member}")
            | (
                "POST",
                "products/{code}/versions"
                | "products/{code}/launches"
                | "rates/{name}"
                | "rates/{name}/table"
                | "rates/{name}/exchange",
            ) => Self::Catalog,
            (
                "POST",
                "members/{member}/publication"
                | "products/{code}/publication"
                | "rates/{name}/publication"
                | "rates/{name}/table/publication",
            ) => Self::Publish,
            ("PUT", "members/{member}/officers/{officer}" | "members/{member}/limits") => {
                Self::Staff
            }
            (
                "POST",
                "accounts/{account}/orders/{order}/approval"
                | "accounts/{account}/orders/{order}/rejection",
            ) => Self::Approve,
            (
                "GET",
                "imports/{key}"
                | "imports/{key}/_open"
                | "imports/{key}/{import}"
                | "imports/{key}/{import}/counts",
            )
            | ("POST", "imports/{key}/{import}/lookup" | "imports/{key}/{import}/totals") => {
                Self::ImportsRead
            }
            ("PUT", "imports/{key}/{import}" | "imports/{key}/{import}/reconciliation")
            | ("GET", "imports/{key}/{import}/export")
            | ("POST", "imports/{key}/{import}/records" | "imports/{key}/{import}/unload") => {
                Self::ImportsWrite
            }
            (
                "POST",
                "accounts/{account}/discrepancies"
                | "accounts/{account}/discrepancies/{discrepancy}/verification",
            ) => Self::GapsVerify,
            ("POST", "accounts/{account}/legacy-credits") => Self::LegacyCredits,
            ("POST", "accounts/{account}/pacs.008") => Self::Clearing,
            _ => return None,
        })
    }
}
