      *> One general ledger balance, positive for a credit.
       01  LEDGER-RECORD.
           05  LEDGER-KEYS.
               10  LEDGER-MEMBER       PIC X(4).
               10  LEDGER-BRANCH       PIC X(4).
               10  LEDGER-CODE         PIC X(4).
           05  LEDGER-BALANCE          PIC S9(15)V99 COMP-3.
