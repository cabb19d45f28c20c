      *> The KYC record of one customer.
       01  IDENTITY-RECORD.
           05  IDENTITY-HOLDER         PIC X(9).
           05  REGISTER-NUMBER         PIC X(13).
           05  BIRTH-DATE              PIC X(8).
           05  ISSUE-DATE              PIC X(8).
           05  VERIFIED-FLAG           PIC X.
