name: shop
command: [shop]
cpu_millis: 500
memory_mib: 256
