openapi: 3.1.0
paths:
  /v1/accounts:
    get: { responses: { default: { content: { application/problem+json: {} } } } }
