datasets:
  ACCT: { copybook: account }
  GL: { copybook: ledger }
copybooks:
  account: >-
    01 R. 05 ACCT-NO PIC 9(12). 05 CUST PIC X(8). 05 BAL PIC S9(7) COMP-3.
    05 FREEZE-CODE PIC X. 05 FREEZE-AMT PIC S9(7)V99 COMP-3.
  ledger: 01 R. 05 GL-CODE PIC X(6). 05 GL-BAL PIC S9(7)V99 COMP-3.
lookups:
  frozen: { values: { C: "yes", P: "yes", "N": "no" } }
control_totals:
  balances: { items: [ACCT.BAL], fields: [account.balance] }
  freezes: { items: [ACCT.FREEZE-AMT], fields: [hold.amount] }
  ledger: { items: [GL.GL-BAL], fields: [ledger.balance] }
records:
  - { type: customer, dataset: ACCT, fields: { customer: "${CUST}", name: Li Bing } }
  - type: account
    dataset: ACCT
    fields: { number: "${ACCT-NO}", customer: "${CUST}", member: "0002", branch: "0001", currency: CNY, product: personal-current, balance: "${BAL}" }
  - type: hold
    dataset: ACCT
    when: { "${FREEZE-CODE|lookup:frozen}": "yes" }
    fields: { customer: "${CUST}", account: "${ACCT-NO}", reference: freeze, amount: "${FREEZE-AMT}", currency: CNY, last_day: "2999-01-15" }
  - type: ledger
    dataset: GL
    fields: { member: "0002", branch: "0001", code: "${GL-CODE}", currency: CNY, balance: "${GL-BAL}" }
