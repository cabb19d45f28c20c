"""A Galera cluster of three plain MariaDB servers, and the load of sysbench."""

import contextlib
import pathlib
import re
import shutil
import subprocess

from . import routed, self_signed, wait_until

NETWORK = "127.93.0."
PASSWORD = "bench"
CLIENTS = 16
# With --mysql-ssl, sysbench reads these files from its working directory.
SYSBENCH_TLS_FILES = ("client-key.pem", "client-cert.pem", "cacert.pem")


def member_options(data):
    """The option file of a running member of the platform whose data directory is `data`."""
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # The process has exited.
            if (process / "comm").read_text() == "mariadbd\n" and bytes(data) in (process / "environ").read_bytes():
                return (process / "root/tmp/mariadb.sock.cnf").read_text()
    raise RuntimeError("no member of MariaDB runs")


class PlainCluster:
    """A cluster with a member's `options`, and without the lease of the writer. `variables` are those of a binding.

    By default, the cluster uses TLS on the loopback interface. With four `hosts` from `routed`, each server and the client have a host,
    and use no TLS.
    """

    def __init__(self, directory, options, database, hosts=None):
        self.directory = directory
        *self._hosts, client = hosts or [[]] * 4
        network = routed.NETWORK if hosts else NETWORK
        self.variables = {"MYSQL_HOST": f"{network}1", "MYSQL_USER": "bench", "MYSQL_PASSWORD": PASSWORD, "MYSQL_DATABASE": database,
                          "TLS_DIRECTORY": None if hosts else directory, "LAUNCHER": client}
        directory.mkdir()
        identity = self_signed(directory)
        for name in SYSBENCH_TLS_FILES:
            (directory / name).symlink_to(identity)

        self._homes = [directory / str(number) for number in (1, 2, 3)]
        for home in self._homes:
            home.mkdir()
            adapted = _adapt(options, home, network)
            (home / "my.cnf").write_text(adapted if hosts else _with_tls(adapted, identity))

        # The other servers start from a copy of the first server's data, so that they need no state transfer.
        first, *others = self._homes
        install = ["mariadb-install-db", f"--defaults-file={first}/my.cnf", "--wsrep-on=OFF", "--skip-innodb-force-primary-key"]
        subprocess.run([*install, "--enforce-storage-engine="], check=True, capture_output=True)
        with _server(self._hosts[0], first, "--wsrep-new-cluster"):
            requirement = "NONE" if hosts else "SSL"
            _sql(first, f"CREATE DATABASE {database}; GRANT ALL ON {database}.* TO bench IDENTIFIED BY '{PASSWORD}' REQUIRE {requirement}")
        for home in others:
            shutil.copytree(first / "data", home / "data")

    @contextlib.contextmanager
    def running(self):
        """The context of a turn. The first server stops last, and may therefore found the cluster again."""
        first, second, third = zip(self._hosts, self._homes)
        with _server(*first, "--wsrep-new-cluster"), _server(*second), _server(*third):
            assert _sql(self._homes[0], "SHOW STATUS LIKE 'wsrep_cluster_size'").split()[-1] == "3"
            yield


def _adapt(options, home, network):
    own_address = re.search(r"^bind_address=(.*)", options, re.M)[1]
    member_network = own_address.rpartition(".")[0] + "."

    options = re.sub(r"^(read_only|init_connect|user|password)=.*", "", options, flags=re.M)
    options = re.sub(r"=/(tmp|volume)\b", f"={home}", options)
    options = re.sub(r"^(?!wsrep_cluster_address)(.*)", lambda line: line[1].replace(own_address, network + home.name), options, flags=re.M)
    return options.replace(member_network, network).replace("[mariadbd]", "[mariadbd]\nuser=root")


def _with_tls(options, identity):
    tls = [f"ssl_{name}={identity}" for name in ("key", "cert", "ca")]
    options = options.replace('wsrep_provider_options="', 'wsrep_provider_options="socket.ssl=yes;' + "".join(f"socket.{option};" for option in tls))
    return options.replace("[mariadbd]", "\n".join(["[mariadbd]", *tls]))


@contextlib.contextmanager
def _server(launcher, home, *arguments):
    def is_synced():
        with contextlib.suppress(subprocess.CalledProcessError):
            return "Synced" in _sql(home, "SHOW STATUS LIKE 'wsrep_local_state_comment'")

    command = [*launcher, "/usr/sbin/mariadbd", f"--defaults-file={home}/my.cnf", f"--log-error={home}/log", *arguments]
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
    tls_directory = variables.get("TLS_DIRECTORY")
    if tls_directory:
        command.insert(2, "--mysql-ssl=on")

    done = subprocess.run([*variables.get("LAUNCHER", []), *command], cwd=tls_directory, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"sysbench ended with {done.returncode}: {done.stderr}{done.stdout}")
    return done.stdout


def run_load(variables, rows, seconds):
    """Returns the committed transactions, and their rate per second."""
    text = sysbench(variables, rows, f"--threads={CLIENTS}", f"--time={seconds}", "run")
    committed, rate = re.search(r"transactions:\s+(\d+)\s+\(([\d.]+) per sec", text).groups()
    return int(committed), float(rate)
