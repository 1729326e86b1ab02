# Everything a person or CI does here, from a fresh machine with Python 3.15 and make.

SHELL := /bin/sh
VENV := .venv
BIN := $(VENV)/bin
LOWEST := .venv-lowest
CLIENTS := .venv-clients
DEPLOY_TOOLS := .venv-deploy
RECIPES := .venv-recipes
NODE_STAMP := $(VENV)/.installed-node
STAMP := $(VENV)/.installed
DOCS_STAMP := $(VENV)/.installed-docs
MUTATIONS_STAMP := $(VENV)/.installed-mutations
LIVE := tests/live tests/browser
# These tests need programs that are not in .venv.
NOT_INSTALLED := tests/clients tests/deploy tests/recipes
UPGRADES := $(wildcard tests/live/test_upgrade*.py) tests/live/differential \
	$(patsubst %,tests/live/test_%.py,backward_compatibility package)
UPGRADE_WORKERS ?= auto
IGNORED :=
# `make test DONE="lint types"` does not repeat those checks.
DONE :=
RESULTS := build/ci
BASE := HEAD
# `make CONSTRAINTS=/dev/null` installs the newest versions that setup.py allows.
CONSTRAINTS ?= constraints.txt
# $(call install,ENVIRONMENT) installs with pip, or with the faster uv after `make UV=uv`.
install = $(if $(UV),"$(UV)" pip install --python $(1)/bin/python,$(1)/bin/python -m pip install \
	--disable-pip-version-check --no-compile) --quiet --config-settings editable_mode=compat
# `make SCRATCH=/dev/shm/tests` keeps the files of the tests in that existing folder.
PYTEST = -m pytest --durations=10 $(CENSUS:%=--census=%) $(ONLY:%=--only=%) $(SCRATCH:%=--basetemp=%/$@)
# One worker runs a whole file, in order. Tests that share a cluster thus always find the same state.
BY_FILE := -n auto --dist loadfile --no-loadscope-reorder
# jemalloc with huge pages, if it is installed, speeds up simulated clusters. Live tests do not use
# it, because they must run nodes as users do.
JEMALLOC := $(wildcard /usr/lib/$(shell uname -m)-linux-gnu/libjemalloc.so.2)
ALLOCATOR := $(if $(JEMALLOC),LD_PRELOAD=$(JEMALLOC) PYTHONMALLOC=malloc MALLOC_CONF=thp:always)
# The nodes of all live tests together write many gigabytes.
LIVE_OPTIONS := $(BY_FILE) --maxprocesses 8 $(if $(SCRATCH),-o tmp_path_retention_policy=failed)
TIER := not long
MARKERS = ($(TIER)) and not repetition
NAME = list
SEEDS ?= 200
START ?= 1
unexport PYTHONPATH PYTHONHOME VIRTUAL_ENV
# Without compiled files, each node that a test starts compiles all its modules again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help run test test-clients test-long explore check lint types unit offline live lowest pictures quick sim mutants mutations bench soak clean constraints fuzz package docs
.PHONY: archives venv reference release test-recipes test-deploy test-containers test-changed test-release test-repetitions test-upgrades census plan costs imports style eslint tsc
.DEFAULT_GOAL := help

help: ## this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "  make %-13s %s\n", $$1, $$2}' $(firstword $(MAKEFILE_LIST))

venv: $(NODE_STAMP) ## install the program into .venv

# Python must keep the compiled code, or each start takes seconds longer.
run: $(NODE_STAMP) ## start three nodes on this machine, as an interactive demo
	@PYTHONDONTWRITEBYTECODE= $(BIN)/python -m dynamo.demo

# Sets of strings iterate in the same order in each run, so all tests use the same examples.
explore offline live quick test-changed test-clients test-upgrades: export PYTHONHASHSEED := 0

# The live tests leave much of the processor idle, and all else runs in those gaps. It is `nice`,
# so that the nodes get the processor first.
test: $(STAMP) ## linters, types, and the first tier of tests: for every commit
	@$(MAKE) --no-print-directory $(DONE:%=--old-file=%) lint
	@$(MAKE) --no-print-directory $(DONE:%=--old-file=%) --jobs=3 types offline live

check: lint types ## linters and types

lint: $(STAMP)
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	@$(MAKE) --no-print-directory --jobs=2 imports style eslint

imports: $(STAMP)
	$(BIN)/lint-imports --no-cache

style: $(STAMP)
	$(BIN)/python -m tests.support.style

# These check the console's JavaScript.
eslint tsc: $(STAMP)
	$(BIN)/python -m tools.javascript $@

# Several workers would need half as much processor time again.
types: $(STAMP) tsc
	nice $(BIN)/mypy

unit: offline live

offline: $(STAMP)
	$(ALLOCATOR) nice $(BIN)/python $(PYTEST) $(BY_FILE) -m "$(MARKERS)" \
		$(LIVE:%=--ignore=%) $(NOT_INSTALLED:%=--ignore=%)

live: $(STAMP)
	$(BIN)/python $(PYTEST) $(LIVE_OPTIONS) -m "$(MARKERS)" $(LIVE) $(IGNORED:%=--ignore=%)

test-long: $(STAMP) ## the second tier: upgrades, browser, simulator seeds (ARGS="-k upgrade")
ifdef ARGS
	PYTHONHASHSEED=0 $(BIN)/python $(PYTEST) -m "long and not repetition" $(ARGS)
else
	@$(MAKE) --no-print-directory --jobs=2 TIER=long offline live
endif

test-upgrades: $(STAMP)
	$(BIN)/python $(PYTEST) $(LIVE_OPTIONS) -n $(UPGRADE_WORKERS) -m "long and not repetition" \
		$(UPGRADES)

test-changed: $(STAMP) ## both tiers for the packages that differ from a commit (BASE=main)
	@set -e; tests=$$($(BIN)/python -m tests.support.changed "$(BASE)"); \
	if [ -z "$$tests" ]; then echo "No package differs from $(BASE)."; exit; fi; \
	echo "Testing $$tests"; \
	$(BIN)/python $(PYTEST) $(LIVE_OPTIONS) -m "not repetition" $$tests $(ARGS)

test-repetitions: $(STAMP)
	@$(MAKE) --no-print-directory --jobs=2 MARKERS=repetition offline live
	@$(MAKE) --no-print-directory test-clients ARGS="-m repetition"

test-release: $(STAMP) ## every test, with all earlier releases and all seeds: before a release
	@rm -rf build/release; status=0; \
	for target in test test-long test-clients test-deploy test-recipes test-repetitions; do \
		$(MAKE) --no-print-directory $$target CENSUS=build/release/$$target.jsonl || status=1; \
	done; \
	$(MAKE) --no-print-directory census RESULTS=build/release && exit $$status

# Only the clients' environment can collect the whole suite.
census: $(CLIENTS)/.installed
	PYTHONHASHSEED=0 $(CLIENTS)/bin/python -m tests.support.census $(RESULTS)

plan: $(CLIENTS)/.installed
	PYTHONHASHSEED=0 $(CLIENTS)/bin/python -m tests.support.plan $(RESULTS) "$(BASE)"

costs: $(STAMP) ## the time that the tests of the last .ci/run took, by stage, file and test
	@$(BIN)/python -m tests.support.census --costs $(RESULTS)

explore: $(STAMP) ## property tests and seeded tests, with a new seed (NEW_SEED=N replays one)
	@export NEW_SEED=$${NEW_SEED:-$$(date +%s)}; echo "NEW_SEED=$$NEW_SEED"; \
	$(BIN)/python -m pytest $(BY_FILE) -m "hypothesis or new_seed" --hypothesis-profile=all \
		--hypothesis-seed=$$NEW_SEED $(NOT_INSTALLED:%=--ignore=%) $(ARGS)

quick: $(STAMP) ## linters, types and the quick tests of the core, in under a minute
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/python -m pytest $(BY_FILE) -m "not slow" tests/kernel/model tests/kernel/ring \
		tests/kernel/quorum tests/kernel/gossip tests/kernel/wire tests/config tests/text

mutants: $(STAMP) ## mutation tests: check that the simulator detects each seeded bug (ARGS="--only NAME")
	@$(BIN)/python -m tests.mutants $(ARGS)

mutations: $(MUTATIONS_STAMP) ## generated mutations of the rules that erase or authorize (ARGS="locks --gate")
	@PYTHONHASHSEED=0 $(BIN)/python -m tests.mutants.generated $(SAMPLE_SEED:%=--seed=%) $(ARGS)

fuzz: $(STAMP) ## fuzz with mutated requests of real clients for ten minutes (ARGS="--seconds 60")
	@$(BIN)/python -m tests.fuzz $(ARGS)

sim: $(STAMP) ## simulate clusters under fault injection (SEEDS=200, START=1)
	@$(BIN)/python -m sim --seeds $(SEEDS) --start $(START)

lowest: $(STAMP) ## all tests with the lowest version of every dependency that setup.py allows
	@rm -rf $(LOWEST)
	@$(BIN)/python -m venv $(LOWEST)
	@$(BIN)/python -m tests.support.lowest > $(LOWEST)/requirements.txt
	@$(LOWEST)/bin/python -m pip install --quiet --disable-pip-version-check \
		--requirement $(LOWEST)/requirements.txt
	$(LOWEST)/bin/python -m pytest $(ARGS)

test-clients: $(CLIENTS)/.installed ## real S3 clients against a cluster, over HTTP and TLS (ARGS="-k rclone")
	$(CLIENTS)/bin/python $(PYTEST) tests/clients -m "not repetition" $(ARGS)

test-deploy: $(STAMP) $(DEPLOY_TOOLS)/.installed ## the image, Compose, the unit and the chart, with Podman, as root (ARGS="-k chart")
	PATH="$(abspath $(DEPLOY_TOOLS))/bin:$$PATH" $(BIN)/python $(PYTEST) tests/deploy $(ARGS)

# The part of test-deploy that CI runs. It needs no Kubernetes.
test-containers: $(STAMP)
	$(BIN)/python $(PYTEST) tests/deploy -m "not repetition"

test-recipes: $(STAMP) $(RECIPES)/.installed ## docs/guides/recipes.md, with the real programs (ARGS="-k restic")
	$(BIN)/python $(PYTEST) tests/recipes $(ARGS)

bench: $(STAMP) ## a benchmark (NAME=s3 ARGS=--quick; NAME=list shows all)
	$(call run-named,bench)

soak: $(STAMP) ## real nodes under faults, for minutes (NAME=sleeping; NAME=list shows all)
	$(call run-named,tests/soak)

# Run the module NAME of a folder, or list the modules with the first lines of their docstrings.
define run-named
	@if [ -f $(1)/$(NAME).py ]; then exec $(BIN)/python -m $(subst /,.,$(1)).$(NAME) $(ARGS); fi; \
	echo "make $@ NAME=... takes one of these. ARGS=--help tells more."; \
	for file in $(1)/[a-z]*.py; do \
		printf '  %-12s %s\n' $$(basename $$file .py) "$$(sed -n '1s/"""//gp' $$file)"; \
	done; \
	[ "$(NAME)" = list ]
endef

docs: $(DOCS_STAMP) ## build the manual as a site in build/docs; fails on a broken link
	@rm -rf build/docs
	$(BIN)/python -m sphinx --quiet --fail-on-warning --fresh-env --jobs auto --conf-dir docs \
		--doctree-dir build/doctrees . build/docs
	@echo "Open build/docs/index.html, or serve it: python3 -m http.server -b 127.0.0.1 -d build/docs"

reference: $(NODE_STAMP) ## regenerate docs/reference/commands.md from the help texts
	@$(BIN)/python -m docs.command_reference

archives: $(STAMP) ## let a release write its data for the upgrade tests (ARGS=1.0.0, or ARGS=0.7.0-eviction)
	@$(BIN)/python -m tests.live.archives $(ARGS)

pictures: $(STAMP) ## regenerate the console screenshots in the README and the manual; three minutes
	@$(BIN)/python -m docs.pictures.take

# Files of an earlier build would get into the package again.
package: $(NODE_STAMP) ## build the packages dynamo-node and dynamo-client, in dist/
	@rm -rf build/lib build/bdist.* client/build dist
	$(BIN)/python -m pip wheel --quiet --no-deps --wheel-dir dist . ./client

release: $(STAMP) ## build the wheels, the sdist and the chart in dist/; TAG=vX.Y.Z checks the release list
	@$(BIN)/python -m tools.release $(if $(TAG),--tag "$(TAG)")

constraints: $(MUTATIONS_STAMP) $(DOCS_STAMP) ## write the versions of all packages here to constraints.txt
	@{ echo "# The versions with which the tests passed. To install a node with the same ones:"; \
		echo "#     pip install --constraint constraints.txt ."; \
		$(BIN)/python -m pip freeze --all --exclude pip --exclude-editable; } > constraints.txt

clean: ## remove the environment, caches and the demo's data
	rm -rf $(VENV) $(LOWEST) $(CLIENTS) $(DEPLOY_TOOLS) $(RECIPES) .venv-bench .venv-tools build dist *.egg-info client/build client/*.egg-info data/n[1-9]* conf/*.store twisted/plugins/dropin.cache
	rm -rf .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache _trial_temp
	find dynamo sim tests -type d -name __pycache__ -prune -exec rm -rf {} +

# The environment is rebuilt when its requirements change. The stamp comes last, so a broken
# installation is tried again. `editable_mode=compat` lets twistd find twisted/plugins.
$(NODE_STAMP): setup.py constraints.txt
	@set -e; \
	python=; \
	for candidate in $(PYTHON) python3.15 python3; do \
		if "$$candidate" -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null; \
		then python=$$candidate; break; fi; \
	done; \
	if [ -z "$$python" ]; then \
		echo "make: Python 3.15 or newer is needed and none was found; install it," \
			"or say where it is: make PYTHON=/path/to/python3.15" >&2; \
		exit 1; \
	fi; \
	echo "Installing into $(VENV) with $$($$python --version); this takes a minute..."; \
	start=$$(date +%s); \
	"$$python" -m venv --clear $(VENV); \
	$(call install,$(VENV)) --constraint $(CONSTRAINTS) --editable .; \
	touch $@; \
	echo "Installed in $$(( $$(date +%s) - start )) s."

$(STAMP): $(NODE_STAMP)
	@echo "Installing the development tools into $(VENV)..."
	@$(call install,$(VENV)) --constraint $(CONSTRAINTS) --editable '.[dev]'
	@touch $@

$(MUTATIONS_STAMP): $(STAMP)
	@$(call install,$(VENV)) --constraint $(CONSTRAINTS) --editable '.[mutations]'
	@touch $@

$(DOCS_STAMP): $(NODE_STAMP)
	@$(call install,$(VENV)) --constraint $(CONSTRAINTS) --editable '.[docs]'
	@touch $@

$(DEPLOY_TOOLS)/.installed:
	@rm -rf $(DEPLOY_TOOLS)
	micromamba create --quiet --yes --prefix $(abspath $(DEPLOY_TOOLS)) --channel conda-forge \
		docker-compose=5.5.1 etcd=3.4.16 kubernetes-helm=4.2.0 \
		kubernetes-client=1.34.3 kubernetes-server=1.34.3 traefik=3.7.1 vault=2.0.1
	@touch $@

$(RECIPES)/.installed: $(NODE_STAMP) tests/recipes/install examples/recipes/django/requirements.txt
	tests/recipes/install $(RECIPES) $(BIN)/python
	@touch $@

# The clients need their own versions of the AWS libraries, and awscli an older docutils.
# Restic comes from the system's packages. Only its file is taken, so this needs no root privileges.
# MinIO, its client, Garage, SeaweedFS and OpenTofu come from conda-forge.
$(CLIENTS)/.installed: $(STAMP) tests/clients/requirements.txt tests/clients/package.json
	@set -e; \
	echo "Installing S3 clients into $(CLIENTS); this takes a few minutes..."; \
	$(BIN)/python -m venv --clear $(CLIENTS); \
	sed -E '/^(boto3|botocore|s3transfer|python-dateutil|docutils)==/d' $(CONSTRAINTS) > $(CLIENTS)/constraints.txt; \
	$(call install,$(CLIENTS)) --constraint $(CLIENTS)/constraints.txt --editable '.[dev]' \
		--requirement tests/clients/requirements.txt; \
	if command -v npm >/dev/null; then \
		cp tests/clients/package.json $(CLIENTS); \
		npm install --prefix $(CLIENTS) --no-audit --no-fund --loglevel=error; \
	fi; \
	if ! command -v restic >/dev/null && command -v apt-get >/dev/null; then \
		(cd $(CLIENTS) && apt-get download --quiet=2 restic && dpkg -x restic_*.deb restic \
			&& mv restic/usr/bin/restic bin/) || true; \
	fi; \
	if command -v micromamba >/dev/null; then \
		micromamba create --quiet --yes --prefix $(abspath $(CLIENTS))/stores --channel conda-forge \
			minio-server=2025.01.20 minio-client=2025.08.13.08.35.41 garage=2.2.0 seaweedfs=4.18 \
			opentofu=1.11.5 \
			&& ln -s $(addprefix ../stores/bin/,minio mc garage weed tofu) $(CLIENTS)/bin; \
		for release in 2024.02.06 2023.08.23; do \
			micromamba create --quiet --yes --prefix $(abspath $(CLIENTS))/minio-$$release \
				--channel conda-forge minio-server=$$release \
				&& ln -s ../minio-$$release/bin/minio $(CLIENTS)/bin/minio-$$release; \
		done; \
	fi; \
	touch $@
