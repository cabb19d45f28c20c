openapi: 3.1.0
paths:
  /v1/transfers:
    post: { parameters: [{ name: Idempotency-Key, in: header }] }
