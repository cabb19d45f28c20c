openapi: 3.1.0
paths:
  /v1/accounts:
    get: { security: [{ token: [] }] }
