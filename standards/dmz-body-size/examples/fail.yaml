name: shop
command: [shop]
routes: [{ prefix: /, limits: { body_bytes: 100000000 } }]
