name: shop
command: [shop]
routes: [{ prefix: /, limits: { timeout_s: 121 } }]
