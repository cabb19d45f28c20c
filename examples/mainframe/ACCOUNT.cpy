000100* The account master file of a legacy core, in CCSID 1388.              ACCT0001
000200 01  ACCOUNT-RECORD.                                                    ACCT0002
000300     05  ACCOUNT-NUMBER          PIC X(19).                             ACCT0003
000400     05  HOLDER-NAME             PIC X(22).                             ACCT0004
000500     05  BALANCE                 PIC S9(13)V99 COMP-3.                  ACCT0005
000600     05  ACCOUNT-TYPE            PIC X.                                 ACCT0006
000700         88  IS-CURRENT          VALUE 'C'.                             ACCT0007
000800         88  IS-TIME-DEPOSIT     VALUE 'T'.                             ACCT0008
000900     05  CURRENT-TERMS.                                                 ACCT0009
001000         10  OVERDRAFT-LIMIT     PIC 9(7)V99 COMP-3.                    ACCT0010
001100         10  FILLER              PIC X(7).                              ACCT0011
001200     05  DEPOSIT-TERMS REDEFINES CURRENT-TERMS.                         ACCT0012
001300         10  MATURITY-DATE       PIC 9(8).                              ACCT0013
001400         10  ANNUAL-RATE         PIC 99V9(4) COMP-3.                    ACCT0014
