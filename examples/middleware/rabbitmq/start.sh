# shellcheck shell=sh
# RabbitMQ creates the user at its first start only.
cat > /tmp/rabbitmq.conf <<END
listeners.tcp.default = $MEMBER_ADDRESS:5672
total_memory_available_override_value = ${MEMORY_MIB}MB
log.console = true
log.file = false
END

export HOME=/volume RABBITMQ_MNESIA_BASE=/volume RABBITMQ_LOG_BASE=/tmp RABBITMQ_NODENAME=rabbit@localhost
export RABBITMQ_CONFIG_FILE=/tmp/rabbitmq.conf RABBITMQ_ENABLED_PLUGINS_FILE=/volume/enabled_plugins
export RABBITMQ_DEFAULT_USER=app RABBITMQ_DEFAULT_PASS="$PASSWORD"
exec /usr/lib/rabbitmq/bin/rabbitmq-server
