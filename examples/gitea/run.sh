# Writes Gitea's configuration from the environment, and runs a command of Gitea, such as `web` or `admin user list`.
set -eu

# No other instance is running, so a lock file can only be left from a crash. Such a file would block its branch.
if [ "$1" = web ] && [ -d /volume/repositories ]; then
  find /volume/repositories -name objects -prune -o -type f -name '*.lock' -exec rm {} +
fi

cat > /tmp/app.ini <<END
[server]
HTTP_ADDR = $HOST
HTTP_PORT = $PORT
ROOT_URL = https://gitea.localhost:8080/
APP_DATA_PATH = /volume/data
APP_TEMP_PATH = /tmp
DISABLE_SSH = true

[repository]
ROOT = /volume/repositories

[database]
DB_TYPE = postgres
HOST = $PGHOST:$PGPORT
NAME = $PGDATABASE
USER = $PGUSER
PASSWD = $PGPASSWORD

[git]
HOME_PATH = /tmp/git

[git.config]
core.fsync = all

[indexer]
ISSUE_INDEXER_TYPE = db

[queue]
TYPE = channel

[security]
INSTALL_LOCK = true
END

exec /app/gitea --work-path /tmp/gitea --config /tmp/app.ini "$@"
