# Entry points for users and developers. `make help` lists them.
SHELL := /bin/bash
TARGET := $(or $(CARGO_TARGET_DIR),target)
MANIFEST ?= examples/two-regions.yaml
# A file without Settings is added to the default manifest.
ADD_ON = $(or $(shell grep -Ls '^kind: Settings' $(MANIFEST)),/dev/null)
# The data center that `make drill` kills.
DC ?= chengdu-1
ARGS ?=
# `make up DEMO=0` starts the default manifest without made-up customers and payments.
DEMO ?= 1
EXAMPLES = --deploy examples/mobile $(if $(filter 0,$(DEMO)),,--demo examples/demo/run)
# For `make verify`: a duration such as 60m, and names or groups of parts.
BUDGET ?=
PARTS ?=
# For `make release`, `make package` and `make bundle`: amd64 or arm64. Another architecture than this machine's is cross-compiled.
ARCH ?= $(shell dpkg --print-architecture)
# For `make bundle`: the private key that signs the bundle.
KEY ?=
# All release builds select the same packages, so that they share features and compiled dependencies.
RELEASE = @scripts/portable $(ARCH) scripts/with-progress cargo build --release --locked --features dujiang-logs/bundled-sqlite \
  $(addprefix -p dujiang-,cli launcher bank bank-tools lab logs platform)
RELEASED = $(TARGET)/$(shell scripts/portable $(ARCH) sh -c 'echo $${CARGO_BUILD_TARGET:+$$CARGO_BUILD_TARGET/}')release

.PHONY: help up down build release release-tools sm-tls package bundle provider test test-crate engines test-engines verify guide docs pictures reference drill lint clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-18s %s\n", $$1, $$2 }' Makefile

# A file of pools extends the default platform, and needs Incus. So does a file with an object store, which needs SeaweedFS, or with services.
up: build ## build and run examples/two-regions.yaml until Ctrl-C; ARGS=--ha runs etcd with a witness, DEMO=0 omits the demonstration, MANIFEST=examples/cloud.yaml adds Incus, examples/storage.yaml buckets, examples/services.yaml MariaDB and Kafka
ifneq ($(filter --ha,$(ARGS)),)
	@scripts/install-deps etcd
endif
ifneq ($(shell grep -ls '^kind: ObjectStore' $(ADD_ON)),)
	@scripts/install-deps storage
	@TARGET=$(TARGET) scripts/add-on up $(MANIFEST) $(ARGS)
else ifneq ($(shell grep -ls '^kind: Service$$' $(ADD_ON)),)
	@scripts/install-deps services
	@TARGET=$(TARGET) scripts/add-on up $(MANIFEST) $(ARGS)
else ifeq ($(shell grep -ls '^kind: Pool' $(ADD_ON)),)
	@$(TARGET)/debug/dujiang up -f $(MANIFEST) $(if $(filter examples/two-regions.yaml,$(MANIFEST)),$(EXAMPLES)) $(ARGS)
else
	@scripts/install-deps incus
	@scripts/incus start
	@TARGET=$(TARGET) scripts/cloud up $(MANIFEST) $(ARGS)
endif

down: ## stop a detached platform
	$(TARGET)/debug/dujiang down $(ARGS)

# Selects the same features as the tests do, so that `make test` reuses everything compiled here.
build: ## build the binaries and the console for local use; installs missing packages
	@scripts/install-deps up
	@scripts/build-console
	@scripts/with-progress cargo build --locked --workspace --bin dujiang --bin dujiang-bank --bin dujiang-bank-tools

release: ## build optimized binaries for glibc 2.28 and later; ARCH=arm64 cross-compiles
	@scripts/install-deps up
	@scripts/install-deps $(if $(filter arm64,$(ARCH)),arm64,release)
	@scripts/build-console
	$(RELEASE) --bin dujiang --bin dujiang-launcher --bin dujiang-bank --bin dujiang-bank-tools

# Adds the fault injector and the other programs that `make verify` runs.
release-tools: release
	$(RELEASE) --bin dujiang-lists --bin chaos --example dujiang-next

# Gateways and the console find the program beside the dujiang executable.
sm-tls: ## build the program that adds SM2, SM3 and SM4 to TLS; compiles Tongsuo
	@scripts/install-deps $(if $(filter arm64,$(ARCH)),arm64,release)
	@scripts/portable $(ARCH) scripts/with-progress cargo build --release --locked --bins --examples --manifest-path deploy/sm-tls/Cargo.toml --target-dir $(TARGET)/sm-tls
	@install -D -t $(RELEASED) $(patsubst $(TARGET)/%,$(TARGET)/sm-tls/%,$(RELEASED))/dujiang-sm-tls
	@$(if $(filter $(TARGET)/release,$(RELEASED)),install -D -t $(TARGET)/debug $(RELEASED)/dujiang-sm-tls)

package: release sm-tls ## build the Debian packages and RPMs into target/packages
	@scripts/package --rpm $(RELEASED) $(TARGET)/packages

bundle: ## build the signed offline bundle with its engines: KEY=release.key; ARGS="--add linux-image-amd64"
	@test -r "$(KEY)" || { echo "error: KEY must name the private key that signs the bundle; see docs/operate/install.md" >&2; exit 2; }
	@scripts/install-deps bundle
	@set -o pipefail; packages=$$($(MAKE) --no-print-directory package | grep '\.deb$$') && \
	  scripts/bundle --key "$(KEY)" --out $(TARGET)/packages $(ARGS) $$packages

provider: ## build the OpenTofu provider into target/opentofu
	@scripts/build-provider target/opentofu

test: ## unit tests, the main integration tests, the browser and a data-center loss; ARGS=SUBSTRING selects tests
	@scripts/install-deps test
	@scripts/verify test $(ARGS)

# The first call compiles the crate and the crates below it again, to fill the compiler's cache.
test-crate: ## the quick loop while you edit: one crate's tests, compiled incrementally; CRATE=gateway, ARGS=SUBSTRING
	@test -n "$(CRATE)" || { echo "error: name a crate, as in CRATE=gateway" >&2; exit 2; }
	CARGO_INCREMENTAL=1 cargo test --locked --package dujiang-$(CRATE) --tests -- $(ARGS)

engines:
	@scripts/install-deps test
	@scripts/install-deps incus
	@scripts/install-deps kubernetes
	@scripts/install-deps nginx
	@scripts/install-deps storage

test-engines: engines ## short tests that need root or Incus
	@scripts/verify test --tier engines $(ARGS)

# Make reports every failure as status 2. For a status that tells "failed" from "not run", call scripts/verify directly.
verify: ## all tests, guides, the package proof, the fault matrix and the benchmarks; resumable: BUDGET=60m, PARTS="guide bench"
	@set -f; exec scripts/verify run $(if $(BUDGET),--budget $(BUDGET)) $(ARGS) $(PARTS)

guide: build ## run the commands of one guide of the manual on a temporary platform, such as NAME=tour; all guides without NAME=
	@TARGET=$(TARGET) scripts/guide $(NAME)

docs: ## build the documentation site into target/docs/site, and check its links, its summary and its Chinese editions
	@scripts/check-docs
	@scripts/install-deps docs
	@scripts/build-docs

pictures: build ## record docs/images from a temporary demonstration platform; stop yours first; ARGS=zh selects a language
	@scripts/install-deps pictures
	@TARGET=$(TARGET) scripts/record-pictures $(ARGS)

reference: ## regenerate docs/reference from the sources
	UPDATE=1 scripts/verify test reference_is_current

# With --strict, an outage longer than its limit fails the drill.
# At this rate, a debug build on two shared CPUs quickly catches up with the requests that the outage has delayed.
drill: build ## kill a data center under load and prove that nothing acknowledged is lost
	TARGET=$(TARGET) scripts/drill dc-loss $(DC) --strict $(if $(findstring --rate,$(ARGS)),,--rate 8) $(ARGS)

lint: ## check formatting and lints: Rust and the console, and all new Python, shell and JavaScript files
	@scripts/install-deps lint
	@scripts/lint
	cargo clippy --workspace --all-targets -- -D warnings

clean: ## remove build outputs; platform data is kept
	cargo clean
