name: shop
command: [shop]
sdk: true
