name: shop
command: [shop]
owner: retail
