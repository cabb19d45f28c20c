      *> One customer. The name is in CCSID 1388.
       01  CUSTOMER-RECORD.
           05  HOLDER-ID               PIC X(9).
           05  HOLDER-NAME             PIC X(22).
