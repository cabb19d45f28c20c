      *> The idempotency key of an executed request.
       01  REQUEST-RECORD.
           05  REQUEST-NUMBER          PIC X(19).
           05  REQUEST-KEY             PIC X(128).
