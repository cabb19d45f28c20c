# One RabbitMQ node. The host needs Debian's package rabbitmq-server. Before the deployment, run
# `dujiang secret set rabbitmq password`. Clients connect to rabbitmq:5672, as the user `app` with that password.
name: rabbitmq
owner: middleware
data_centers: [chengdu-1]
cpu_millis: 1000
memory_mib: 512
start_timeout_s: 180
command: [sh, -e, start.sh]
env:
  PASSWORD: $(secret.password)
members:
  volume_mib: 1024
  disposable: true
  ports: { amqp: { port: 5672 } }
  scripts: { status: [bash, -c, ': < "/dev/tcp/$MEMBER_ADDRESS/5672"'] }
