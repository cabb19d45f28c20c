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
    - binlog.py
    - damage.py
    - differences.py
    - dump_import.py
    - dump_reader.py
    - election.py
    - export.py
    - loading.py
    - member.py
    - metrics.py
    - rewind.py
    - schemas.py
    - server.py
    - session.py
    - settings.py
    - start.py
    - status.py
    - volume.py
  parameters:
    schemas:
      default: ""
      description: Further schemas besides the service's own, separated by commas. Removing a name keeps its data
    lower_case_table_names:
      default: "0"
      choices: ["0", "1"]
      fixed: true
      description: With 1, the names of schemas and tables are stored in lower case, and match in any case
    sql_mode:
      default: STRICT_TRANS_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_AUTO_CREATE_USER,NO_ENGINE_SUBSTITUTION
      description: The SQL mode of new sessions
    slow_query_s:
      default: ""
      description: Logs each statement that takes more seconds than this, with its values. Empty logs nothing
    accept_differences:
      default: "false"
      choices: ["false", "true"]
      description: Whether an import loads the constructs of MySQL that MariaDB treats differently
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
      rewind: [python3, rewind.py]
      import: [python3, dump_import.py]
      export: [python3, export.py]
      session: [python3, session.py]
    bindings:
      MYSQL_HOST: $(HOST)
      MYSQL_PORT: "3306"
      MYSQL_USER: $(USER)
      MYSQL_PASSWORD: $(PASSWORD)
      MYSQL_DATABASE: $(NAME)
      MYSQL_URL: mysql://$(USER):$(PASSWORD)@$(HOST):3306/$(NAME)
      MYSQL_JDBC_URL: jdbc:mysql://$(HOST):3306/$(NAME)?user=$(USER)&password=$(PASSWORD)
