# shellcheck shell=bash
cat > /tmp/broker.conf <<END
brokerName=$CLUSTER_NAME
brokerIP1=$MEMBER_ADDRESS
namesrvAddr=127.0.0.1:9876
flushDiskType=SYNC_FLUSH
mappedFileSizeCommitLog=67108864
END

export ROCKETMQ_HOME=/tmp
options=(-Duser.home=/volume -cp 'lib/*' --add-opens java.base/java.nio=ALL-UNNAMED --add-exports java.base/sun.nio.ch=ALL-UNNAMED)
trap 'kill $(jobs -p); wait' EXIT
java -Xmx128m "${options[@]}" org.apache.rocketmq.namesrv.NamesrvStartup &
java -Xmx768m "${options[@]}" org.apache.rocketmq.broker.BrokerStartup -c /tmp/broker.conf &
wait -n
