//! The bank's stable error codes, returned in RFC 9457 problem details alongside the platform's.

dujiang_types::error_codes! {
    /// A banking error, with its code, HTTP status and title.
    pub enum BankCode {
        /// The currency code is not supported.
        CurrencyUnknown = "money.currency_unknown", 422, "Unknown currency";
        /// The account and the amount have different currencies.
        CurrencyMismatch = "money.currency_mismatch", 422, "Currency mismatch";
        /// The amount is zero, negative or too large.
        AmountInvalid = "money.amount_invalid", 422, "Invalid amount";
        /// The number is malformed or has a wrong check digit.
        AccountNumberInvalid = "account.number_invalid", 422, "Invalid account number";
        /// The account does not exist.
        AccountNotFound = "account.not_found", 404, "Account not found";
        /// The account's state or a block forbids the operation.
        AccountBlocked = "account.blocked", 409, "Account blocked";
        /// The operation requires all accounts to be in one unit.
        AccountInOtherUnit = "account.other_unit", 422, "Account in another unit";
        /// The payee's name differs from the name of the account holder.
        NameMismatch = "account.name_mismatch", 422, "Name does not match the account";
        /// The message names another bank as the debtor's bank.
        DebtorBankInvalid = "payment.debtor_bank_invalid", 422, "Invalid debtor bank";
        /// The creditor's bank cannot be reached, or an incoming payment names another bank.
        CreditorBankInvalid = "payment.creditor_bank_invalid", 422, "Invalid creditor bank";
        /// The customer does not exist.
        CustomerNotFound = "customer.not_found", 404, "Customer not found";
        /// The debit exceeds the available balance.
        InsufficientFunds = "account.insufficient_funds", 422, "Insufficient funds";
        /// The operation would violate a limit of the account's product, such as the maximum balance or the daily debit
        /// limit.
        LimitExceeded = "account.limit_exceeded", 422, "Limit exceeded";
        /// The posting's type or state does not allow a reversal.
        NotReversible = "posting.not_reversible", 409, "Posting not reversible";
        /// The posting does not exist.
        PostingNotFound = "posting.not_found", 404, "Posting not found";
        /// The database lacks the posting, and postings of that age have moved to the archive.
        PostingArchived = "posting.archived", 410, "Posting may be archived";
        /// The hold does not exist.
        HoldNotFound = "hold.not_found", 404, "Hold not found";
        /// The hold was captured or released, or has expired.
        HoldEnded = "hold.ended", 409, "Hold has ended";
        /// The product does not exist.
        ProductNotFound = "product.not_found", 404, "Product not found";
        /// A product version or launch failed validation.
        ProductInvalid = "product.invalid", 422, "Invalid product";
        /// The product is not available to this customer on these terms.
        ProductNotOffered = "product.not_offered", 422, "Product not offered";
        /// The rate was not announced, or cannot take effect on that date.
        RateUnknown = "rate.unknown", 422, "Rate not available";
        /// The operation is not allowed for that business day.
        DayRejected = "day.rejected", 409, "Invalid business day";
        /// End-of-day processing has failed for the account. The account cannot change until the skipped days have been
        /// processed.
        AccountSetAside = "account.set_aside", 409, "Account set aside";
        /// A restore may have lost postings of the unit. The request can be retried once the loss has been reconciled
        /// and the gap is closed.
        GapOpen = "restore.gap_open", 503, "Unit awaits reconciliation";
        /// A gap (a period of possibly lost commits) cannot be dismissed, because its last verification has not passed.
        GapUnverified = "restore.gap_unverified", 409, "Gap not verified";
    }
}
