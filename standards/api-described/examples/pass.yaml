kind: Api
metadata: { name: orders-v1 }
spec: { application: shop, version: v1, owner: retail, prefixes: [/v1/], openapi: { openapi: "3.1.0", info: { title: Orders, version: v1 }, paths: {} } }
