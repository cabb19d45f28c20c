name: shop
command: [shop]
