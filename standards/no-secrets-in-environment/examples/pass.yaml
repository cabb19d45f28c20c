name: shop
command: [shop]
env: { TOKEN_LIFETIME: "60" }
