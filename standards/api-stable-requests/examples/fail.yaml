openapi: 3.1.0
paths:
  /v1/accounts:
    get: { parameters: [{ name: day, in: query, required: true }] }
x-previous:
  openapi: 3.1.0
  paths:
    /v1/accounts:
      get: {}
