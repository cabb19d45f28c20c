"""Tests of the backup scripts of the class `redis`, against a real server."""

import socket
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

SOURCE = Path(__file__).resolve().parent.parent / "redis" / "member.py"
ADDRESS = "127.0.0.1"


class BackupTest(unittest.TestCase):
    def setUp(self):
        volume = Path(self.enterContext(tempfile.TemporaryDirectory()))
        with socket.create_server((ADDRESS, 0)) as listener:
            self.port = listener.getsockname()[1]

        self.program = volume / "member.py"
        text = SOURCE.read_text().replace('"/tmp/', '"/volume/').replace('"/volume', f'"{volume}')
        self.program.write_text(text.replace("PORT = 6379", f"PORT = {self.port}"))
        cluster = volume / "cluster.json"
        cluster.write_text('{"accounts": {"shop": "dummy"}, "parameters": {}}')
        self.env = {"PATH": "/usr/bin", "CLUSTER_FILE": cluster, "CLUSTER_SECRET": "secret", "MEMORY_MIB": "128"}
        self.env |= {"MEMBER_ADDRESS": ADDRESS, "MEMBER_ADDRESSES": ADDRESS}

    def start(self):
        server = self.enterContext(subprocess.Popen([sys.executable, self.program, "start"], env=self.env, stdout=subprocess.PIPE))
        self.addCleanup(server.kill)
        self.assertTrue(any(b"Ready to accept" in line for line in server.stdout))
        return server

    def script(self, name, backup=b""):
        return subprocess.run([sys.executable, self.program, name], env=self.env, input=backup, capture_output=True, check=False)

    def call(self, *command):
        return subprocess.check_output(["redis-cli", "-p", str(self.port), *command], env={**self.env, "REDISCLI_AUTH": "dummy"}).split()

    def test_only_a_sound_backup_replaces_the_keys_and_outlasts_a_crash(self):
        server = self.start()
        self.call("SET", "kept", "good")
        backup = self.script("backup").stdout
        self.assertEqual(self.script("verify", backup).returncode, 0)
        self.call("MSET", "kept", "later", "added", "later")

        for damaged in b"", backup[:100], backup.replace(b"good", b"gold"):
            self.assertIn(b"damaged", self.script("restore", damaged).stderr)
        self.assertEqual(self.call("MGET", "kept", "added"), [b"later", b"later"])

        self.assertEqual(self.script("restore", backup).returncode, 0)
        server.kill()
        server.wait()
        self.start()
        self.assertEqual(self.call("MGET", "kept", "added"), [b"good"])
        self.assertIn(b'"locked": false', self.script("status").stdout)
