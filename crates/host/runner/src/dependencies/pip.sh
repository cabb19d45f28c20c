# Installs requirements.txt into a virtual environment that works at any path.
# The caller defines the functions `check_locked` and `relocate`, which run locked.py and relocate.py.
inputs=$({ /usr/bin/python3 -VV; echo "$PIP_INDEX_URL"; cat requirements.txt; } | sha256sum)

# A later step may have changed the environment.
if [ -f .venv/.inputs ] && [ -n "$(find .venv -mindepth 1 -name __pycache__ -prune -o -newer .venv/.inputs -print -quit)" ]; then
  rm .venv/.inputs
fi

# The digest covers neither included files nor local packages.
if [ "$(cat .venv/.inputs 2>/dev/null)" = "$inputs" ] && ! grep -qE '^(-[rce]|--(req|con|edi|find)|\.|[^#:]*/)|file:' requirements.txt; then
  echo "requirements.txt has not changed"
  check_locked
  exit
fi
: "${PIP_INDEX_URL:?an operator must create the PackageMirror named pypi}"

rm -rf .venv
/usr/bin/python3 -m venv --without-pip .venv
/usr/bin/python3 -m pip --python .venv/bin/python3 install --no-compile --no-cache-dir --progress-bar off --requirement requirements.txt
check_locked
relocate

# A package has no modification times. As with pip, a module that does not compile is not an error.
/usr/bin/python3 -m compileall -qq -j 0 --invalidation-mode checked-hash .venv/lib || true
grep -rlIZF "$PWD/.venv/bin/" .venv/bin | xargs -0r sed -i "1,2s|\"\?$PWD/.venv/bin/python[0-9.]*\"\?|/usr/bin/env python3|"
echo "$inputs" >.venv/.inputs
