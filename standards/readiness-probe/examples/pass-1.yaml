name: shop
command: [shop]
probe: /health
