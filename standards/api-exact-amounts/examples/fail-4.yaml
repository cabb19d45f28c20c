openapi: 3.1.0
paths:
  /v1/accounts:
    get: { responses: { "200": { content: { application/json: { schema: { properties: { acctBal: { type: number } } } } } } } }
