"""The `metrics` script: prints the server's most useful counters in the Prometheus text format."""

import pymysql

import member

# Name, type, MariaDB's status variable, and help text.
METRICS = [
    ("connections", "gauge", "threads_connected", "Open sessions."),
    ("running_threads", "gauge", "threads_running", "Sessions that are running a statement."),
    ("queries_total", "counter", "questions", "Statements that clients have sent."),
    ("slow_queries_total", "counter", "slow_queries", "Statements that took more than 10 seconds."),
    ("deadlocks_total", "counter", "innodb_deadlocks", "Deadlocks between transactions."),
    ("buffer_pool_misses_total", "counter", "innodb_buffer_pool_reads", "Pages that were read from the volume."),
    ("cluster_size", "gauge", "wsrep_cluster_size", "Members in this member's Galera component."),
    ("apply_queue_length", "gauge", "wsrep_local_recv_queue", "Transactions that were received but not yet applied."),
    ("flow_control_pauses_total", "counter", "wsrep_flow_control_sent", "Times that this member slowed the writer down."),
]


def print_metric(name, kind, value, description):
    print(f"# HELP mariadb_{name} {description}\n# TYPE mariadb_{name} {kind}\nmariadb_{name} {value}")


def main():
    try:
        with member.connect(timeout_s=3) as connection:
            status = {name.lower(): value for name, value in member.query(connection, "SHOW GLOBAL STATUS")}
    except pymysql.OperationalError:
        status = {}

    usable_bytes = max(0, member.free_mib() - member.reserve_mib()) << 20
    print_metric("up", "gauge", int(bool(status)), "Whether the server answers.")
    print_metric("usable_bytes", "gauge", usable_bytes, "Space that can be used before the server stops.")
    for name, kind, variable, description in METRICS:
        if variable in status:
            print_metric(name, kind, status[variable], description)


if __name__ == "__main__":
    member.run(main)
