# Publishes the bank's account API to the internal zone, and subscribes the mobile application to it.
kind: Api
metadata: { scope: union/core/production, name: bank-accounts-v1 }
spec:
  application: bank
  version: v1
  owner: core-banking
  description: Accounts, statements and transfers. Every request needs an access token of the bank.
  prefixes: [/v1/accounts/, /v1/customers/]
  zone: internal
  openapi:
    openapi: "3.1.0"
    info:
      title: Bank accounts
      version: v1
      description: The operations for customer channels. The bank serves its complete document at /openapi.json.
    security: [{ token: [] }]
    paths:
      /v1/accounts/{account}:
        get:
          summary: Returns an account with its balance
          description: Requires the scope accounts:read.
          parameters:
            - { name: account, in: path, required: true, schema: { type: string, pattern: "^[0-9]{18}$" } }
          responses:
            "200":
              description: The account
              content: { application/json: { schema: { $ref: "#/components/schemas/Account" } } }
            default: { description: A problem document (RFC 9457), content: { application/problem+json: {} } }
      /v1/accounts/{account}/holds:
        get:
          summary: Returns the available balance, and the holds that reduce it
          description: Requires the scope accounts:read.
          parameters:
            - { name: account, in: path, required: true, schema: { type: string, pattern: "^[0-9]{18}$" } }
          responses:
            "200": { description: The balances and the open holds, content: { application/json: {} } }
            default: { description: A problem document (RFC 9457), content: { application/problem+json: {} } }
      /v1/accounts/{account}/payee:
        get:
          summary: Returns the masked name of any account's holder, and checks a name that the payer gives
          description: Requires the scope payments:write.
          parameters:
            - { name: account, in: path, required: true, schema: { type: string, pattern: "^[0-9]{18}$" } }
            - { name: name, in: query, schema: { type: string } }
          responses:
            "200": { description: The account and the masked name, content: { application/json: {} } }
            default: { description: A problem document (RFC 9457), content: { application/problem+json: {} } }
      /v1/accounts/{account}/transfers:
        post:
          summary: Transfers money to another account of the bank
          description: Requires the scope payments:write. A retry with the same Idempotency-Key returns the first result.
          parameters:
            - { name: account, in: path, required: true, schema: { type: string, pattern: "^[0-9]{18}$" } }
            - { name: Idempotency-Key, in: header, required: true, schema: { type: string, maxLength: 128 } }
          requestBody:
            required: true
            content: { application/json: { schema: { $ref: "#/components/schemas/Transfer" } } }
          responses:
            "201":
              description: Completed
              content: { application/json: { schema: { $ref: "#/components/schemas/Receipt" } } }
            "202":
              description: Debited, and in transit to the payee's unit
              content: { application/json: { schema: { $ref: "#/components/schemas/Receipt" } } }
            default: { description: A problem document (RFC 9457), content: { application/problem+json: {} } }
      /v1/accounts/{account}/postings/{posting}:
        get:
          summary: Returns a posting with its current state
          description: Requires the scope accounts:read.
          parameters:
            - { name: account, in: path, required: true, schema: { type: string, pattern: "^[0-9]{18}$" } }
            - { name: posting, in: path, required: true, schema: { type: string, format: uuid } }
          responses:
            "200":
              description: The posting
              content: { application/json: { schema: { $ref: "#/components/schemas/Receipt" } } }
            default: { description: A problem document (RFC 9457), content: { application/problem+json: {} } }
      /v1/accounts/{account}/entries:
        get:
          summary: Returns the entries back to the account's opening, newest first, with their counterparties
          description: Requires the scope accounts:read.
          parameters:
            - { name: account, in: path, required: true, schema: { type: string, pattern: "^[0-9]{18}$" } }
            - { name: before, in: query, schema: { type: integer } }
            - { name: limit, in: query, schema: { type: integer } }
          responses:
            "200": { description: A page of entries, content: { application/json: {} } }
            default: { description: A problem document (RFC 9457), content: { application/problem+json: {} } }
      /v1/accounts/{account}/statement:
        get:
          summary: Returns the entries of a period, with running balances
          description: Requires the scope accounts:read.
          parameters:
            - { name: account, in: path, required: true, schema: { type: string, pattern: "^[0-9]{18}$" } }
            - { name: from, in: query, required: true, schema: { type: string, format: date } }
            - { name: to, in: query, required: true, schema: { type: string, format: date } }
            - { name: after, in: query, schema: { type: integer } }
            - { name: limit, in: query, schema: { type: integer } }
          responses:
            "200": { description: A page of the statement, content: { application/json: {} } }
            default: { description: A problem document (RFC 9457), content: { application/problem+json: {} } }
      /v1/accounts/{account}/time-deposit:
        get:
          summary: Returns a time deposit with its term
          description: Requires the scope accounts:read.
          parameters:
            - { name: account, in: path, required: true, schema: { type: string, pattern: "^[0-9]{18}$" } }
          responses:
            "200": { description: The deposit, content: { application/json: {} } }
            default: { description: A problem document (RFC 9457), content: { application/problem+json: {} } }
      /v1/accounts/{account}/loan:
        get:
          summary: Returns a loan with its schedule
          description: Requires the scope accounts:read.
          parameters:
            - { name: account, in: path, required: true, schema: { type: string, pattern: "^[0-9]{18}$" } }
          responses:
            "200": { description: The loan, content: { application/json: {} } }
            default: { description: A problem document (RFC 9457), content: { application/problem+json: {} } }
      /v1/customers/{customer}:
        get:
          summary: Returns a customer with all accounts
          description: Requires the scope accounts:read.
          parameters:
            - { name: customer, in: path, required: true, schema: { type: string } }
          responses:
            "200": { description: The customer, content: { application/json: {} } }
            default: { description: A problem document (RFC 9457), content: { application/problem+json: {} } }
    components:
      securitySchemes:
        token: { type: http, scheme: bearer, bearerFormat: JWT }
      schemas:
        Money:
          type: object
          required: [minor, currency]
          properties:
            minor: { type: integer, format: int64, description: "Count of minor units, such as fen" }
            currency: { type: string, description: ISO 4217 code }
        Account:
          type: object
          required: [account, customer, state, balance]
          properties:
            account: { type: string }
            customer: { type: string }
            state: { type: string, enum: [pending, active, dormant, closing, closed] }
            balance: { $ref: "#/components/schemas/Money" }
        Transfer:
          type: object
          required: [to, amount]
          properties:
            to: { type: string, pattern: "^[0-9]{18}$" }
            amount: { $ref: "#/components/schemas/Money" }
            text: { type: string, maxLength: 140 }
        Receipt:
          type: object
          required: [posting, kind, state]
          properties:
            posting: { type: string, format: uuid }
            kind: { type: string }
            state: { type: string, enum: [completed, in_transit, reversed] }
---
kind: Subscription
metadata: { scope: qingshen/mobile/edge, name: mobile-bank-accounts-v1 }
spec: { api: union/core/production/bank-accounts-v1, application: mobile, requests_per_second: 100 }
