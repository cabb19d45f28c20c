"""The command and the scripts of the redis class: `member.py start|status|configure|backup|verify|restore`."""

import contextlib
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import time

ADDRESS = os.environ["MEMBER_ADDRESS"]
PORT = 6379
ACL_FILE = "/tmp/users.acl"
VOLUME = "/volume"
# The file that `DEBUG RELOAD` loads. A server that starts reads only its append-only file.
SNAPSHOT = f"{VOLUME}/dump.rdb"
# Exists while the append-only file may differ from the server's keys. Applications stay out until a restore succeeds.
RESTORING = f"{VOLUME}/restoring"
# Applications have the usual databases 0 to 15, so they do not see the key that `status` writes.
STATUS_DATABASE = 16
# The script may write to a full server, which must stay open so that applications can read and delete keys.
STATUS_WRITE = """EVAL "#!lua flags=allow-oom\\nreturn redis.call('SET', 'status', 'written')" 0"""
# For each parameter of the class, the server's option and that option's values. The first value is the default.
PARAMETERS = {
    "eviction": ("maxmemory-policy", {"none": "noeviction", "lru": "allkeys-lru"}),
    "keyspace_events": ("notify-keyspace-events", {"generic": "KEgxe", "all": "KEA", "none": ""}),
}


class CommandError(Exception):
    """An error reply of the server."""


def execute(*commands):
    """Runs commands as the administrator. The reply to each command must be one line."""
    with socket.create_connection((ADDRESS, PORT), timeout=4) as connection, connection.makefile("rw", newline="\r\n") as stream:
        for command in [f"AUTH platform {os.environ['CLUSTER_SECRET']}", *commands]:
            print(command, file=stream, flush=True)
            reply = stream.readline()
            if not reply.startswith("+"):
                raise CommandError(reply.strip("-\r\n") or "the server closed the connection")


def program(name):
    return shutil.which(f"valkey-{name}") or f"redis-{name}"


def client(*arguments, stdout=subprocess.PIPE):
    """Runs the engine's client as the administrator, and returns its output."""
    command = [program("cli"), "-e", "-h", ADDRESS, "-p", str(PORT), "--user", "platform", *arguments]
    env = {**os.environ, "REDISCLI_AUTH": os.environ["CLUSTER_SECRET"]}
    result = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=stdout, stderr=subprocess.PIPE, env=env, text=True, check=False)
    if result.returncode:
        sys.exit(result.stderr.strip() or "the client has failed")
    return result.stdout


def password_rules():
    """The ACL rules that give the user `default` the password of every application. Many clients cannot send a user name."""
    with open(os.environ["CLUSTER_FILE"]) as file:
        passwords = json.load(file)["accounts"].values()
    return " ".join(["resetpass", *(f">{password}" for password in passwords)])


def parameter_options() -> tuple[dict[str, str], list[str]]:
    """Returns the server's options for the service's parameters, and a message for each invalid parameter."""
    with open(os.environ["CLUSTER_FILE"]) as file:
        parameters = json.load(file)["parameters"]

    options = {}
    errors = []
    for name, (option, choices) in PARAMETERS.items():
        default = next(iter(choices))
        value = parameters.get(name, default)
        options[option] = choices.get(value, choices[default])
        if value not in choices:
            errors.append(f'The parameter {name} has "{value}"; write one of {", ".join(choices)}')
    return options, errors


def start():
    if os.environ["MEMBER_ADDRESSES"] != ADDRESS:
        sys.exit("the class redis does not replicate; create the service with one data center")

    with open(ACL_FILE, "w") as file:
        print(f"user platform on ~* +@all >{os.environ['CLUSTER_SECRET']}", file=file)
        print(f"user default on ~* &* +@all -@admin -migrate +config|get {password_rules()}", file=file)

    options = {
        "bind": ADDRESS,
        "port": PORT,
        "aclfile": ACL_FILE,
        "databases": STATUS_DATABASE + 1,
        "dir": VOLUME,
        "enable-debug-command": "yes",
        "save": "",
        "appendonly": "yes",
        "appendfsync": "always",
        # The other half is for the child process that rewrites the append-only file.
        "maxmemory": f"{int(os.environ['MEMORY_MIB']) // 2}mb",
        **parameter_options()[0],
    }
    server = program("server")
    os.execvp(server, [server, *(word for name, value in options.items() for word in (f"--{name}", str(value)))])


def status():
    health = {"ready": True, "has_data": True, "locked": os.path.exists(RESTORING)}
    try:
        execute(f"SELECT {STATUS_DATABASE}", STATUS_WRITE)
    except CommandError as error:
        health.update(ready=False, reason=str(error))
    print(json.dumps(health))


def configure():
    execute(f"ACL SETUSER default {password_rules()}")

    options, errors = parameter_options()
    if errors:
        sys.exit("; ".join(errors))
    execute(*(f'CONFIG SET {option} "{value}"' for option, value in options.items()))


def backup():
    client("--rdb", "-", stdout=None)


@contextlib.contextmanager
def checked_snapshot():
    """Keeps the backup on standard input as `SNAPSHOT`, once all its keys and its checksum have been read."""
    try:
        with open(SNAPSHOT, "wb") as file:
            shutil.copyfileobj(sys.stdin.buffer, file)

        check = subprocess.run([program("check-rdb"), SNAPSHOT], capture_output=True, text=True, errors="replace", check=False)
        if check.returncode:
            sys.exit("the backup is damaged")
        yield
        print(*re.findall(r"\d+ keys read", check.stdout))
    finally:
        os.remove(SNAPSHOT)


def verify():
    with checked_snapshot():
        pass


def wait_for_rewrite():
    """Returns whether the last rewrite of the append-only file has succeeded."""
    while re.search("aof_rewrite_(in_progress|scheduled):1", info := client("INFO", "persistence")):
        time.sleep(0.1)
    return "aof_last_bgrewrite_status:ok" in info


def restore():
    with checked_snapshot():
        with open(RESTORING, "w") as file:
            os.fsync(file)
        client("DEBUG", "RELOAD", "NOSAVE")

        wait_for_rewrite()
        client("BGREWRITEAOF")
        if not wait_for_rewrite():
            sys.exit("the restored keys do not fit on the volume; raise volume_mib, and restore again")
        os.remove(RESTORING)


if __name__ == "__main__":
    {script.__name__: script for script in (start, status, configure, backup, verify, restore)}[sys.argv[1]]()
