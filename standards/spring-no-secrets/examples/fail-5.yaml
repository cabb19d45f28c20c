sm4.key: example
