# Fails if pip has installed another version of a package than a lock file of the project pins.
import glob, json, os, sys
from importlib.metadata import distributions

from pip._vendor.packaging.utils import canonicalize_name, canonicalize_version

try:
    import tomllib
except ImportError:
    from pip._vendor import tomli as tomllib


def pins(file):
    with open(file, "rb") as stream:
        if file == "Pipfile.lock":
            packages = [{"name": name, **fields} for name, fields in json.load(stream).get("default", {}).items()]
        else:
            lock = tomllib.load(stream)
            packages = lock.get("package", lock.get("packages", []))

    # A lock file can have several versions of a package, for different platforms.
    versions = {}
    for package in packages:
        if "version" in package:
            versions.setdefault(canonicalize_name(package["name"]), []).append(package["version"].lstrip("="))
    return versions


for file in filter(os.path.isfile, ["uv.lock", "poetry.lock", "Pipfile.lock", "pdm.lock", "pylock.toml"]):
    pinned = pins(file)
    for installed in distributions(path=glob.glob(".venv/lib/*/site-packages")):
        name = installed.metadata["Name"]
        versions = pinned.get(canonicalize_name(name), [installed.version])
        if canonicalize_version(installed.version) not in map(canonicalize_version, versions):
            sys.exit(
                f"error: {file} pins {name} {' or '.join(versions)}, but requirements.txt installs {installed.version}; "
                f"export {file} to requirements.txt again, or delete {file}"
            )
