# One Seata 2.0 server, which keeps its transactions in files. Copy the JARs of Seata's distribution into `lib`, beside this file.
# Clients set seata.registry.type=file and seata.service.grouplist.default=seata:8091.
name: seata
owner: middleware
data_centers: [chengdu-1]
cpu_millis: 1000
memory_mib: 1024
start_timeout_s: 180
command: [java, -Xmx512m, -Duser.home=/tmp, -cp, "lib/*", io.seata.server.ServerApplication]
env:
  SEATA_IP: $(MEMBER_ADDRESS)
  SEATA_STORE_MODE: file
  SEATA_STORE_FILE_DIR: /volume/sessions
  SEATA_STORE_FILE_FLUSHDISKMODE: sync
members:
  volume_mib: 512
  disposable: true
  ports: { transactions: { port: 8091 } }
  scripts: { status: [bash, -c, ': < "/dev/tcp/$MEMBER_ADDRESS/8091"'] }
