openapi: 3.1.0
servers: [{ url: "https://bank.example/open-banking/v3.1" }]
paths:
  /accounts:
    get: {}
