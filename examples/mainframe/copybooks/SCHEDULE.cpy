      *> One unpaid instalment of a loan.
       01  SCHEDULE-RECORD.
           05  DUE-KEYS.
               10  DUE-LOAN            PIC X(19).
               10  DUE-CUSTOMER        PIC X(9).
               10  DUE-DATE            PIC X(8).
           05  DUE-PRINCIPAL           PIC 9(9)V99 COMP-3.
           05  DUE-INTEREST            PIC 9(9)V99 COMP-3.
