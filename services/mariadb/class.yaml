kind: ServiceClass
metadata: { name: mariadb }
spec:
  description: MariaDB with Galera replication and one writer, for applications that use MySQL drivers
  versions: ["10.11"]
  memory_mib: 768
  start_timeout_s: 300
  grace_period_s: 60
  command: [python3, start.py]
  files:
    - accounts.py
    - backup.py
    - ballot.py
    - damage.py
    - dump_import.py
    - dump_reader.py
    - election.py
    - loading.py
    - member.py
    - metrics.py
    - server.py
    - start.py
    - status.py
    - volume.py
  parameters: {}
  loss:
    data_center: Nothing that was acknowledged.
    region: Commits that the surviving member had not written to its volume.
  members:
    volume_mib: 1024
    single_writer: true
    can_recover: true
    ports:
      client: { port: 3306 }
      galera: { port: 4567, peers_only: true }
      ist: { port: 4568, peers_only: true }
      sst: { port: 4444, peers_only: true }
    scripts:
      status: [python3, status.py]
      configure: [python3, accounts.py]
      metrics: [python3, metrics.py]
      backup: [python3, backup.py, backup]
      verify: [python3, backup.py, verify]
      restore: [python3, backup.py, restore]
      import: [python3, dump_import.py]
    bindings:
      MYSQL_HOST: $(HOST)
      MYSQL_PORT: "3306"
      MYSQL_USER: $(USER)
      MYSQL_PASSWORD: $(PASSWORD)
      MYSQL_DATABASE: $(NAME)
      MYSQL_URL: mysql://$(USER):$(PASSWORD)@$(HOST):3306/$(NAME)
      MYSQL_JDBC_URL: jdbc:mysql://$(HOST):3306/$(NAME)?user=$(USER)&password=$(PASSWORD)
