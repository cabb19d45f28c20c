name: shop
command: [shop]
routes: [{ prefix: / }]
