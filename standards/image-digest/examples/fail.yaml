name: shop
command: [shop]
image: registry.example/shop:latest
