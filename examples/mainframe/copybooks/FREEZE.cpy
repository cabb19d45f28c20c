      *> An amount that a court has frozen.
       01  FREEZE-RECORD.
           05  FREEZE-KEYS.
               10  FREEZE-ACCOUNT      PIC X(19).
               10  FREEZE-CUSTOMER     PIC X(9).
               10  FREEZE-LAST-DAY     PIC X(8).
           05  FREEZE-AMOUNT           PIC 9(9)V99 COMP-3.
