name: shop
command: [shop]
image: registry.example/shop@sha256:abababababababababababababababababababababababababababababababab
