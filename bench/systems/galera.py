"""A Galera cluster of three plain MariaDB servers, and the load of sysbench."""

import contextlib
import pathlib
import re
import shutil
import subprocess

from . import wait_until

NETWORK = "127.93.0."
PASSWORD = "bench"
CLIENTS = 16


def member_options(data):
    """The option file of a running member of the platform whose data directory is `data`."""
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # The process has exited.
            if (process / "comm").read_text() == "mariadbd\n" and bytes(data) in (process / "environ").read_bytes():
                return (process / "root/tmp/mariadb.sock.cnf").read_text()
    raise RuntimeError("no member of MariaDB runs")


@contextlib.contextmanager
def plain_cluster(directory, options, database):
    """Runs the cluster with a member's `options`, without the lease of the writer. Yields the variables of a binding."""
    homes = [directory / str(number) for number in (1, 2, 3)]
    for home in homes:
        home.mkdir(parents=True)
        (home / "my.cnf").write_text(_adapt(options, home))

    # The other servers start from a copy of the first server's data, so that they need no state transfer.
    first = homes[0]
    install = ["mariadb-install-db", f"--defaults-file={first}/my.cnf", "--wsrep-on=OFF", "--skip-innodb-force-primary-key"]
    subprocess.run([*install, "--enforce-storage-engine="], check=True, capture_output=True)
    with _server(first, "--wsrep-new-cluster"):
        _sql(first, f"CREATE DATABASE {database}; GRANT ALL ON {database}.* TO bench IDENTIFIED BY '{PASSWORD}'")
    for home in homes[1:]:
        shutil.copytree(first / "data", home / "data")

    with _server(first, "--wsrep-new-cluster"), _server(homes[1]), _server(homes[2]):
        assert _sql(first, "SHOW STATUS LIKE 'wsrep_cluster_size'").split()[-1] == "3"
        yield {"MYSQL_HOST": f"{NETWORK}1", "MYSQL_USER": "bench", "MYSQL_PASSWORD": PASSWORD, "MYSQL_DATABASE": database}


def _adapt(options, home):
    own_address = re.search(r"^bind_address=(.*)", options, re.M)[1]
    member_network = own_address.rpartition(".")[0] + "."

    options = re.sub(r"^(read_only|init_connect|user|password)=.*", "", options, flags=re.M)
    options = re.sub(r"=/(tmp|volume)\b", f"={home}", options)
    options = re.sub(r"^(?!wsrep_cluster_address)(.*)", lambda line: line[1].replace(own_address, NETWORK + home.name), options, flags=re.M)
    return options.replace(member_network, NETWORK).replace("[mariadbd]", "[mariadbd]\nuser=root")


@contextlib.contextmanager
def _server(home, *arguments):
    def is_synced():
        with contextlib.suppress(subprocess.CalledProcessError):
            return "Synced" in _sql(home, "SHOW STATUS LIKE 'wsrep_local_state_comment'")

    command = ["/usr/sbin/mariadbd", f"--defaults-file={home}/my.cnf", f"--log-error={home}/log", *arguments]
    with subprocess.Popen(command, cwd=home) as process:
        try:
            wait_until(f"the server in {home} has joined its cluster", is_synced)
            yield
        finally:
            process.terminate()


def _sql(home, statements):
    return subprocess.run(["mariadb", f"--defaults-file={home}/my.cnf", "-Ne", statements], check=True, capture_output=True, text=True).stdout


def sysbench(variables, rows, *arguments):
    """Runs a command of the workload `oltp_read_write`, whose transactions have 14 reads and 4 writes. Returns the output."""
    names = {"host": "HOST", "user": "USER", "password": "PASSWORD", "db": "DATABASE"}
    connection = [f"--mysql-{option}={variables[f'MYSQL_{name}']}" for option, name in names.items()]
    command = ["sysbench", "oltp_read_write", *connection, f"--table-size={rows}", "--rand-type=uniform", *arguments]

    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"sysbench ended with {done.returncode}: {done.stderr}{done.stdout}")
    return done.stdout


def run_load(variables, rows, seconds):
    """Returns the committed transactions, and their rate per second."""
    text = sysbench(variables, rows, f"--threads={CLIENTS}", f"--time={seconds}", "run")
    committed, rate = re.search(r"transactions:\s+(\d+)\s+\(([\d.]+) per sec", text).groups()
    return int(committed), float(rate)
