      *> One account. The balance of a loan is what is owed.
       01  MASTER-RECORD.
           05  MASTER-KEYS.
               10  ACCOUNT-NUMBER      PIC X(19).
               10  CUSTOMER-ID         PIC X(9).
               10  MEMBER-CODE         PIC X(4).
               10  BRANCH-CODE         PIC X(4).
               10  ACCOUNT-TYPE        PIC X.
                   88  IS-CURRENT      VALUE 'C'.
                   88  IS-CONTRACT     VALUE 'T' 'L'.
           05  BALANCE                 PIC S9(13)V99 COMP-3.
           05  ACCRUED-INTEREST        PIC S9(9)V99 COMP-3.
           05  CURRENT-TERMS.
               10  CARD-NUMBER         PIC X(16).
               10  HOLD-LAST-DAY       PIC X(8).
               10  FILLER              PIC X(3).
               10  HOLD-AMOUNT         PIC 9(9)V99 COMP-3.
           05  CONTRACT-TERMS REDEFINES CURRENT-TERMS.
               10  LINKED-ACCOUNT      PIC X(19).
               10  START-DATE          PIC X(8).
               10  ANNUAL-RATE         PIC 99V9(4) COMP-3.
               10  TERM-MONTHS         PIC 999 COMP-3.
