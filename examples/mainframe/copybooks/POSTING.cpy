      *> A card transaction, or a posting that comes back.
       01  POSTING-RECORD.
           05  POSTING-ID              PIC X(64).
           05  POSTING-NUMBER          PIC X(19).
           05  POSTING-KIND            PIC X(20).
           05  POSTING-AMOUNT          PIC S9(13)V99
                                       SIGN LEADING SEPARATE.
           05  POSTING-KEY             PIC X(128).
