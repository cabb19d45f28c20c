name: greeter
owner: sales
module: web
cpu_millis: 1000
memory_mib: 384
hostnames: [greeter.localhost]
routes: [{ prefix: / }]
