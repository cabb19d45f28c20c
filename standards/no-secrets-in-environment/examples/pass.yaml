name: shop
command: [shop]
env: { TOKEN_LIFETIME: "60", DB_PASSWORD: $(PGPASSWORD), API_KEY: $(secret.key) }
