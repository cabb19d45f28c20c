# Installs the dependencies of package.json, including those that only the build command needs.
inputs=$({ node --version; echo "$NPM_CONFIG_REGISTRY"; cat package*.json npm-shrinkwrap.json 2>/dev/null || true; } | sha256sum)

# A later step may have added or removed packages, as `npm prune` does.
state() {
  echo "$inputs"
  cat node_modules/.package-lock.json 2>/dev/null | sha256sum
}

# The digest covers neither local packages nor what the project's own scripts do.
if [ "$(cat node_modules/.inputs 2>/dev/null)" = "$(state)" ] && ! grep -qE '"(file:|workspaces"|prepare"|(pre|post)?install")' package.json; then
  echo "package.json has not changed"
  exit
fi
: "${NPM_CONFIG_REGISTRY:?an operator must create the PackageMirror named npm}"

rm -rf node_modules
if [ -f package-lock.json ] || [ -f npm-shrinkwrap.json ]; then command=ci; else command=install; fi
npm "$command" --no-audit --no-fund --no-update-notifier

mkdir -p node_modules
state >node_modules/.inputs
