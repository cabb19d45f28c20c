# Maps the datasets of core.cob to the bank's records. See docs/bank/mappings.md.
datasets:
  CUSTOMERS: { copybook: copybooks/CUSTOMER.cpy, code_page: 1388 }
  MASTER: { copybook: copybooks/MASTER.cpy, select: ["IS-CURRENT:CURRENT-TERMS", "IS-CONTRACT:CONTRACT-TERMS"] }
  IDENTITIES: { copybook: copybooks/IDENTITY.cpy }
  FREEZES: { copybook: copybooks/FREEZE.cpy }
  SCHEDULE: { copybook: copybooks/SCHEDULE.cpy }
  LEDGER: { copybook: copybooks/LEDGER.cpy }
  REQUESTS: { copybook: copybooks/REQUEST.cpy, code_page: 37 }
  TRANSACTIONS: { copybook: copybooks/POSTING.cpy, code_page: 37 }
  POSTINGS: { copybook: copybooks/POSTING.cpy, code_page: 37 }

lookups:
  chart:
    values: { "1001": "100102", "1132": "113201", "1303": "130302", "2011": "201101", "2012": "201102", "2231": "223101", "2232": "223102" }
  kyc-state: { values: { "0": suspended, "1": active } }
  card-holder: { dataset: MASTER, when: { "${ACCOUNT-TYPE}": C }, key: "${CARD-NUMBER}", value: "${CUSTOMER-ID}/${ACCOUNT-NUMBER}" }

# Each item is summed over its whole dataset, without the rules below, and compared with what the bank holds.
control_totals:
  balances: { items: [MASTER.BALANCE], fields: [account.balance, time-deposit.balance, loan.balance] }
  interest: { items: [MASTER.ACCRUED-INTEREST], fields: [account.accrued_interest, time-deposit.accrued_interest, loan.accrued_interest] }
  holds: { items: [MASTER.HOLD-AMOUNT], fields: [hold.amount] }
  freezes: { items: [FREEZES.FREEZE-AMOUNT], fields: [block.amount] }
  instalments: { items: [SCHEDULE.DUE-PRINCIPAL, SCHEDULE.DUE-INTEREST], fields: [instalment.principal, instalment.interest] }
  ledger: { items: [LEDGER.LEDGER-BALANCE], fields: [ledger.balance] }

# A part of the mapping that no record uses is a break, because it may be mistyped.
explained:
  - { type: unused-key, field: kyc-state, key: "0", reason: Every customer of these credit unions is verified. }
  - { type: unused-rule, field: request, reason: A credit union may have had no payment through the adapter. }

records:
  - type: customer
    dataset: CUSTOMERS
    fields: { customer: "${HOLDER-ID}", name: "${HOLDER-NAME}" }
  - type: kyc
    dataset: IDENTITIES
    fields:
      customer: ${IDENTITY-HOLDER}
      state: ${VERIFIED-FLAG|lookup:kyc-state}
      kind: person
      birth_date: ${BIRTH-DATE|date:%Y%m%d}
      document: household-register ${REGISTER-NUMBER}
      valid_from: ${ISSUE-DATE|date:%Y%m%d}
  - type: account
    dataset: MASTER
    when: { "${ACCOUNT-TYPE}": C }
    fields:
      <<: &account { number: "${ACCOUNT-NUMBER}", customer: "${CUSTOMER-ID}", member: "${MEMBER-CODE}", branch: "${BRANCH-CODE}", currency: CNY }
      product: personal-current
      balance: ${BALANCE}
      accrued_interest: ${ACCRUED-INTEREST}
  - type: time-deposit
    dataset: MASTER
    when: { "${ACCOUNT-TYPE}": T }
    fields:
      <<: *account
      product: personal-term.legacy
      balance: ${BALANCE}
      accrued_interest: ${ACCRUED-INTEREST}
      linked_account: ${LINKED-ACCOUNT}
      rate: ${ANNUAL-RATE}
      term_start: ${START-DATE|date:%Y%m%d}
      months: ${TERM-MONTHS}
      renews: "true"
  - type: loan
    dataset: MASTER
    when: { "${ACCOUNT-TYPE}": L }
    fields:
      <<: *account
      product: farmer-loan.legacy
      balance: ${BALANCE|negate}
      accrued_interest: ${ACCRUED-INTEREST|negate}
      linked_account: ${LINKED-ACCOUNT}
      rate: ${ANNUAL-RATE}
      period_start: ${START-DATE|date:%Y%m%d}
      instalments: ${TERM-MONTHS}
      method: equal_principal
  - type: instalment
    dataset: SCHEDULE
    fields:
      customer: ${DUE-CUSTOMER}
      loan: ${DUE-LOAN}
      due: ${DUE-DATE|date:%Y%m%d}
      principal: ${DUE-PRINCIPAL}
      interest: ${DUE-INTEREST}
      currency: CNY
  - type: block
    dataset: FREEZES
    fields:
      customer: ${FREEZE-CUSTOMER}
      account: ${FREEZE-ACCOUNT}
      reference: court order
      scope: debits
      reason: authority
      amount: ${FREEZE-AMOUNT}
      currency: CNY
      last_day: ${FREEZE-LAST-DAY|date:%Y%m%d}
  - type: hold
    dataset: MASTER
    when: { "${ACCOUNT-TYPE}": C, "${HOLD-AMOUNT}": "!0" }
    fields:
      customer: ${CUSTOMER-ID}
      account: ${ACCOUNT-NUMBER}
      reference: card authorization
      amount: ${HOLD-AMOUNT}
      currency: CNY
      last_day: ${HOLD-LAST-DAY|date:%Y%m%d}
  - type: number  # a card; an account reserves its own number
    dataset: MASTER
    when: { "${ACCOUNT-TYPE}": C }
    fields: { number: "${CARD-NUMBER}", account: "${ACCOUNT-NUMBER}", customer: "${CUSTOMER-ID}" }
  - type: request
    dataset: REQUESTS
    fields: { number: "${REQUEST-NUMBER}", key: "${REQUEST-KEY}" }
  - type: ledger
    dataset: LEDGER
    fields: { member: "${LEDGER-MEMBER}", branch: "${LEDGER-BRANCH}", code: "${LEDGER-CODE|lookup:chart}", currency: CNY, balance: "${LEDGER-BALANCE}" }

fallback:
  dataset: POSTINGS
  fields: { POSTING-ID: "${id}", POSTING-NUMBER: "${number}", POSTING-KIND: "${kind}", POSTING-AMOUNT: "${amount}", POSTING-KEY: "${key}" }

replay:
  dataset: TRANSACTIONS
  id: ${POSTING-ID}
  outcome: ${POSTING-KIND}
  affects: ${POSTING-NUMBER|lookup:card-holder}
  requests:
    - path: /v1/accounts/${POSTING-NUMBER}/cash-withdrawals
      body: '{"amount": {"minor": ${POSTING-AMOUNT|abs|shift:2}, "currency": "CNY"}}'
