name: shop
command: [monolith]
