"""The rotation of all keys under an ordinary application."""

import unittest

import cluster
from applications import Application
from clients import Load
from cluster import DATA_CENTERS, dujiang, unique, wait_for


class Rotation(unittest.TestCase):
    def test_program_notices_nothing(self):
        notes = Application("notes", data_centers=DATA_CENTERS, database=True, cache={"memory_mib": 16}).start()
        secret = unique("secret")
        dujiang("secret", "set", "notes", "old", stdin=secret)
        wait_for("the database", lambda: notes.sql("CREATE TABLE IF NOT EXISTS notes (dc text)", "SELECT true"))
        for dc in DATA_CENTERS:
            wait_for(f"the cache in {dc}", lambda: notes.via(dc).cache("SET kept yes"))
        instances = notes.instances()

        def use(dc):
            """Each call logs in to the database and to the cache, and also uses a connection that stays open."""
            notes.via(dc).sql(["INSERT INTO notes VALUES (%s) RETURNING dc", dc])
            for session in [None, "open"]:
                self.assertEqual(notes.via(dc).cache("GET kept", session=session), "yes")

        with Load(use, interval=0.2) as load:
            cluster.rotate_keys("--all")

        self.assertEqual(notes.sql("SELECT count(*) FROM notes"), [[load.count]])
        self.assertEqual(notes.instances(), instances)

        dujiang("secret", "set", "notes", "new", stdin=secret)
        for key in ["new", "old"]:
            notes.wait_for_setting("secrets", key, secret)
