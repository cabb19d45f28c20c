datasets:
  ACCT: { copybook: account }
  GL: { copybook: ledger }
copybooks:
  account: >-
    01 R. 05 CUST PIC X(8). 05 BAL PIC S9(9)V99 COMP-3. 05 ACCRUED PIC S9(7)V99 COMP-3.
    05 START-DAY PIC X(10). 05 RATE PIC 9V9(6) COMP-3.
  ledger: 01 R. 05 GL-CODE PIC X(6). 05 GL-BAL PIC S9(9)V99 COMP-3.
control_totals:
  balances: { items: [ACCT.BAL], fields: [account.balance, time-deposit.balance] }
  interest: { items: [ACCT.ACCRUED], fields: [time-deposit.accrued_interest] }
  ledger: { items: [GL.GL-BAL], fields: [ledger.balance] }
records:
  - { type: customer, dataset: ACCT, fields: { customer: "${CUST}", name: Li Bing } }
  # The legacy deposit has no current account, so this rule opens an empty one for the payout.
  - type: account
    dataset: ACCT
    fields:
      <<: &place { customer: "${CUST}", member: "0002", branch: "0001", currency: CNY }
      number: "620001"
      product: personal-current
      balance: "0"
  - type: time-deposit
    dataset: ACCT
    fields:
      <<: *place
      number: "620002"
      product: personal-term.legacy
      balance: ${BAL}
      accrued_interest: ${ACCRUED}
      linked_account: "620001"
      rate: ${RATE}
      term_start: ${START-DAY}
      months: "12"
      renews: "false"
  - { type: ledger, dataset: GL, fields: { member: "0002", branch: "0001", code: "${GL-CODE}", currency: CNY, balance: "${GL-BAL}" } }
