# RocketMQ 5's name server and one broker. Copy the directory `lib` of RocketMQ's distribution beside this file.
# Clients use the name server rocketmq:9876. Every application that lists rocketmq in `uses` can use every topic.
name: rocketmq
owner: middleware
data_centers: [chengdu-1]
cpu_millis: 1000
memory_mib: 1536
start_timeout_s: 180
command: [bash, -e, start.sh]
members:
  volume_mib: 2048
  disposable: true
  ports: { names: { port: 9876 }, broker: { port: 10911 } }
  scripts: { status: [bash, -c, ': < "/dev/tcp/$MEMBER_ADDRESS/9876" && : < "/dev/tcp/$MEMBER_ADDRESS/10911"'] }
