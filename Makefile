# Two commands do everything: make run, make test. Root adds packets: make lab.

GO      ?= $(shell command -v go || echo /usr/local/go/bin/go)
VERSION ?= $(shell packaging/version)
export GO
export CGO_ENABLED ?= 0
# Builds and tests use the same flags, so that each package is compiled once. The build is faster with fewer garbage
# collections and without DWARF. Stack traces and profiles do not need DWARF; for a debugger, use go build.
# With its tracing, gRPC links text/template, which makes the linker keep 6 MB of methods that nothing calls.
export GOFLAGS := $(GOFLAGS) -tags=grpcnotrace -trimpath -gcflags=all=-dwarf=false '-toolexec=env GOGC=400'
BUILD = $(GO) build -ldflags "-w -X main.version=$(VERSION)" -o bin/

# lbd uses epoll, eBPF and namespaces. lbctl also builds for macOS: go build ./cmd/lbctl
SYSTEM      := $(shell uname -s)
NEEDS_LINUX  = $(if $(filter-out Linux,$(SYSTEM)),$(error lbd needs Linux, and this is $(SYSTEM); vagrant/ has virtual machines))

.DEFAULT_GOAL := build
.PHONY: run test build lab deb image dist check macos race fuzz generate clean help e2e bench release

## Use

run: ## the quickstart: lbd with three demo backends; no root
	$(NEEDS_LINUX)
	@echo "Building; the first time takes a few minutes."
	@$(BUILD) ./cmd/lbd ./cmd/lbctl ./cmd/lbd-signer ./examples/demo
	@bin/demo

# Most tests wait for timers and other processes, so several run per CPU, and the slowest packages begin first.
# RAPID_CHECKS is the number of cases per property test. make check runs vet, and compiles the packages without tests.
# After a short run, REPEAT=rights leaves out the tests that would only do the same again. REPEAT=thorough does that for
# LBD_TEST_THOROUGH=once, which runs all tests with the short run's amounts.
SLOWEST = ./daemon ./internal/l7/proxy ./l4 ./cmd/lbctl ./daemon/internal/acme ./daemon/internal/etcdmember ./cluster
PRODUCT = . ./bpf/... ./cluster/... ./cmd/... ./config/... ./daemon/... ./health/... ./internal/... ./l4/... ./l7/...
ifdef LBD_TEST_THOROUGH
# These tests compute more, so fewer run at once; otherwise they would starve the tests that have timeouts.
# -count=1 turns the result cache off, because go test does not notice a variable that is read before the first test.
TESTED     = ./test/conformance/behave ./...
TEST_FLAGS = -parallel 4 -count=1
else
# The short run tests the product. It leaves out the documents, the examples, the packaging and the suites' own tests.
TESTED     = $(PRODUCT)
TEST_FLAGS = -parallel 8 -short
endif
test: export RAPID_CHECKS ?= $(if $(filter-out once,$(LBD_TEST_THOROUGH)),100,10)
test: export LBD_TEST_BIN = $(CURDIR)/bin
test: build ## the short tests, as root with those for packets; LBD_TEST_THOROUGH=1 runs all; ARGS=-count=1 ignores earlier results
	@$(GO) tool -n pebble >/dev/null && $(GO) tool -n pebble-challtestsrv >/dev/null # build the test CA before tests wait for it
	@packages=$$($(GO) list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' $(SLOWEST) $(TESTED)) && \
	  $(if $(REPEAT),packages=$$($(GO) run ./internal/testselect -seen '$(PRODUCT)' $(REPEAT) $$packages) &&) \
	  $(GO) run ./internal/testreport $(if $(SKIPS),-skips $(SKIPS)) \
	  $(GO) test -json -vet=off -timeout 30m -p $$((2 * $$(nproc))) $(TEST_FLAGS) $(ARGS) $$packages

build: ## bin/lbd, bin/lbctl, bin/lbd-signer for RSA keys, and bin/lbd-store for clusters
	$(NEEDS_LINUX)
	@echo "Building; the first time takes a few minutes."
	@$(BUILD) ./cmd/lbd ./cmd/lbctl ./cmd/lbd-signer ./cmd/lbd-store

lab: build ## as root: a scripted tour of a cluster in network namespaces; KEEP=1 keeps it, SMOKE=1 is short
	$(GO) run ./test/lab $(if $(KEEP),-keep) $(if $(SMOKE),-smoke) $(ARGS)

deb: ## the Debian package for this architecture, in dist/
	rm -f dist/lbd_*.deb
	packaging/build deb

image: ## the container image for this architecture, in dist/
	rm -f dist/lbd-*.image.tar
	packaging/build image

bin/lab: # the backend of the virtual machines
	GOOS=linux $(GO) build -o $@ ./test/lab

dist: ## all packages, archives and images in dist/, with checksums; KEY=file signs them
	rm -f dist/lbd[-_]* dist/SHA256SUMS*
	packaging/build -arch amd64,arm64 $(if $(KEY),-key "$(KEY)") deb rpm tar image sbom

## Develop

# errcheck omits tests and suites: their clients and backends find a failed write by the missing response.
check: export GOGC = 400
check: ## go.mod, vet, staticcheck, errcheck and gofmt
	$(GO) mod tidy -diff
	$(GO) vet ./...
	$(GO) tool staticcheck ./...
	$(GO) tool errcheck -ignoretests -ignoregenerated -exclude test/repo/errcheck.txt $$($(GO) list ./... | grep -Ev '/(bench|test|testing)/')
	@out=$$(gofmt -l $$(git ls-files '*.go')); [ -z "$$out" ] || { echo "gofmt wants to change:"; echo "$$out"; exit 1; }

macos: ## check that lbctl and the filter API compile for macOS
	GOOS=darwin GOARCH=arm64 $(GO) build ./cmd/lbctl ./config ./daemon ./daemon/daemontest ./l7 ./l7/nethttp ./packaging/completion

PACKAGES ?= ./...
race: ## the tests of PACKAGES (all) with the race detector; needs gcc
	CGO_ENABLED=1 $(GO) test -race -vet=off -timeout 30m -p $$((2 * $$(nproc))) $(ARGS) $(PACKAGES)

FUZZTIME ?= 30s
fuzz: ## every fuzz target for 30 s (FUZZTIME)
	@for pkg in $$(grep -rl --include='*_test.go' '^func Fuzz' . | xargs -n1 dirname | sort -u); do \
	  for f in $$(grep -ho '^func Fuzz[A-Za-z0-9_]*' $$pkg/*_test.go | cut -d' ' -f2); do \
	    echo "$$pkg $$f"; \
	    $(GO) test -vet=off $$pkg -run '^$$' -fuzz "^$$f\$$" -fuzztime $(FUZZTIME) || exit 1; \
	  done; \
	done
	@echo "no fuzz target failed in $(FUZZTIME)"

# The tests that compare a derived file with its source also write it.
generate: ## all derived files; after a change in bpf/ it needs clang-19 and llvm-19
	$(GO) test -vet=off ./bpf -run BuiltFromTheseSources >/dev/null || $(GO) generate ./bpf
	$(GO) test -vet=off ./internal/config -run Descriptions -update
	UPDATE=1 $(GO) test -vet=off -count=1 ./internal/config/generate
	UPDATE=1 $(GO) test -vet=off -count=1 ./daemon ./cmd/lbctl ./internal/admin -run 'TheManualIs|TheReferenceIs|TheFullExample|ThePageOfMetrics'
	$(GO) run ./test/lab vagrantfile >vagrant/Vagrantfile

clean: ## remove bin/ and dist/
	rm -rf bin dist

help: ## list the targets
	@awk -F ':.*## ' '/^## / { print substr($$0, 4) } /^[a-z0-9]+:.*## / { printf "  %-10s %s\n", $$1, $$2 }' Makefile

## Long runs

e2e: ## a suite that ends with a verdict: SUITE=name ARGS=flags; without SUITE, the list
	@test/suite e2e "$(SUITE)" $(ARGS)

release: ## as root: test this commit for a release, in about 3 hours; ARGS=names runs only these suites
	@test/release $(ARGS)

bench: ## a suite that ends with numbers: SUITE=name ARGS=flags; without SUITE, the list
	@test/suite bench "$(SUITE)" $(ARGS)
