# Two commands do everything: make run, make test. Root adds packets: make lab.

GO      ?= $(shell command -v go || echo /usr/local/go/bin/go)
VERSION ?= $(shell packaging/version)
export CGO_ENABLED ?= 0
# Builds and tests have the same flags, so that each package is compiled once.
export GOFLAGS := $(GOFLAGS) -trimpath

.PHONY: help deb dist dist-test install-test systemd-test build run lab edge edge-bgp edge-peers applications consistency quic test check race fuzz chaos partitions soak bench bench-l4 bench-idle profile behaviours h2spec cache-tests cache-soak cache-model floods overload grpc generate clean

build: ## bin/lbd and bin/lbctl
	$(GO) build -ldflags "-X main.version=$(VERSION)" -o bin/ ./cmd/lbd ./cmd/lbctl

run: build ## the quickstart: lbd with three demo backends; no root
	$(GO) build -o bin/ ./examples/demo
	@bin/demo

lab: build ## as root: a scripted tour of a cluster in network namespaces; KEEP=1 keeps it, SMOKE=1 is short
	$(GO) run ./test/lab $(if $(KEEP),-keep) $(if $(SMOKE),-smoke)

edge: build ## as root: three nodes, a client and a CA without a router; one dies, one drains, all are upgraded under load
	$(GO) run ./test/edge

edge-bgp: build ## as root: the same nodes behind BIRD and FRR; nodes die, drain, are upgraded, and lose their supervisors
	$(GO) run ./test/edge -routers "$(or $(ROUTER),bird frr)"

edge-peers: build ## as root: the same events with lbd, with keepalived and HAProxy, and with keepalived and Caddy
	$(GO) run ./test/edge -peers

# lbd with another layout of the maps, for upgrades.
.PHONY: build-other nat
build-other:
	$(GO) build -ldflags "-X github.com/cirque-lb/lb/l4.spare=8" -o bin/lbd-other ./cmd/lbd

nat: build build-other ## as root: flows of NAT services through changes of routes, backends and nodes; FROM=an earlier lbd
	$(GO) run ./test/edge -nat bin/lbd-other -from "$(FROM)"

applications: build ## as root: what users of real programs notice during drains, upgrades and deaths of nodes; ONLY=event
	$(GO) run ./test/applications $(if $(ONLY),-only "$(ONLY)")

consistency: build build-other ## as root: lost connections per kind of change; CONNECTIONS=2500, ROWS=text,text, ROUNDS=n
	$(GO) run ./test/lab -consistency $(or $(CONNECTIONS),2500) $(if $(ROWS),-rows "$(ROWS)") $(if $(ROUNDS),-rounds $(ROUNDS))

quic: build ## as root: HTTP/3 connections that lbd, nginx and HAProxy lose per kind of change; PEER=lbd for one, ROWS=text,text
	$(GO) run ./test/lab -quic "$(or $(PEER),lbd nginx haproxy)" $(if $(ROWS),-rows "$(ROWS)")

help: ## list the targets
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | awk -F ':.*## ' '{ printf "  %-14s %s\n", $$1, $$2 }'

check: ## vet, staticcheck, gofmt, go.mod
	$(GO) mod tidy -diff
	$(GO) vet ./...
	$(GO) tool staticcheck ./...
	@out=$$(gofmt -l $$(git ls-files '*.go')); [ -z "$$out" ] || { echo "gofmt wants to change:"; echo "$$out"; exit 1; }

# The vet of check includes the one of go test. Tests wait half of their time, so two packages run
# per CPU, and the slowest ones begin first. On a busy machine these exceed the default time-out.
# RAPID_CHECKS is the number of cases per property test.
SLOWEST = ./cmd/lbd/app ./l7 ./cmd/lbd/internal/worker ./cmd/lbd/internal/acme ./cmd/lbctl ./l4 ./docs
test: export RAPID_CHECKS ?= $(if $(LBD_TEST_THOROUGH),100,25)
test: check ## all tests; as root also the packet and namespace tests; LBD_TEST_THOROUGH=1 for longer runs; SKIPS=file fails on other skips
	$(GO) run ./internal/testreport $(if $(SKIPS),-skips $(SKIPS)) $(GO) test -json -vet=off -timeout 30m -p $$((2 * $$(nproc))) $(SLOWEST) ./...

race: ## all tests with the race detector
	CGO_ENABLED=1 $(GO) test -race ./...

FUZZTIME ?= 30s
fuzz: ## every fuzz target for 30 s (FUZZTIME)
	@for pkg in $$(grep -rl --include='*_test.go' '^func Fuzz' . | xargs -n1 dirname | sort -u); do \
	  for f in $$(grep -ho '^func Fuzz[A-Za-z0-9_]*' $$pkg/*_test.go | cut -d' ' -f2); do \
	    echo "$$pkg $$f"; $(GO) test $$pkg -run '^$$' -fuzz "^$$f\$$" -fuzztime $(FUZZTIME) || exit 1; \
	  done; \
	done

chaos: build ## failed requests during upgrades, crashes and reloads; QUICK=1, PEER=nginx or haproxy, RUSH=1
	$(GO) run ./test/chaos $(if $(QUICK),-quick) $(if $(SEED),-seed $(SEED)) $(if $(PEER),-peer $(PEER)) $(if $(RUSH),-rush)

PARTITIONS ?= 10m
partitions: ## agreement of five nodes after network partitions; as root also of five daemons with wrong clocks
	$(GO) test ./cmd/lbd/app -run PartitionsHeal -v -timeout 20m -partitions $(PARTITIONS) -heal 15s
	@mkdir -p bin/skew; std=$$($(GO) env GOROOT)/src/time; \
	sed '/^func Now() Time {/,/^}/s/runtimeNow()$$/&; sec += skew/' $$std/time.go > bin/skew/time; \
	printf '%s\n' 'package time' 'import "syscall"' 'var skew = func() (n int64) {' '	text, _ := syscall.Getenv("LBD_WORKER_TEST_SKEW")' \
	  '	sign := int64(1)' '	for _, c := range text {' '		if c == 45 { sign = -1 } else { n = 10*n + int64(c-48) }' '	}' '	return sign * n' '}()' > bin/skew/skew; \
	printf '{"Replace":{"%s/time.go":"%s/bin/skew/time","%s/skew.go":"%s/bin/skew/skew"}}' $$std "$$PWD" $$std "$$PWD" > bin/skew/overlay.json
	$(GO) test -overlay bin/skew/overlay.json ./cmd/lbd/app -run DaemonsOfARackHeal -v -timeout 25m -partitions $(PARTITIONS) -heal 15s

DURATION ?= 20m
soak: build ## mixed load for 20 minutes (DURATION), every response verified; SEED=1 repeats a run
	$(GO) run ./test/soak -duration $(DURATION) $(if $(SEED),-seed $(SEED))

bench: build ## CPU per request beside nginx and HAProxy; as root also ns per packet; ONLY=row, QUICK=1
	@$(GO) run ./bench/l7 -go $(GO) $(if $(QUICK),-quick) $(if $(ONLY),-only "$(ONLY)"); missed=$$?; \
	if [ -n "$(ONLY)" ]; then :; elif [ $$(id -u) = 0 ]; then $(MAKE) --no-print-directory bench-l4 || missed=1; else echo "ns per packet: skipped, needs root"; fi; \
	exit $$missed

behaviours: build ## responses of lbd, nginx and HAProxy to 200 unusual or malformed messages; PEER=nginx for one
	$(GO) run ./test/conformance/behave $(if $(PEER),-peer $(PEER))

.PHONY: features
features: build ## lost sessions, requests and identities per feature, beside four other proxies; ONLY=name, PEER=name
	$(GO) run ./bench/features -only "$(ONLY)" -peer "$(PEER)"

h2spec: build ## HTTP/2 conformance tests, with and without TLS
	$(GO) run ./test/conformance/h2spec -go $(GO)

cache-tests: build ## the public suite for HTTP caches on lbd; PEER=nginx, haproxy or varnish; ONLY=test; needs node, npm, git
	$(GO) run ./test/conformance/cachetests $(if $(PEER),-peer $(PEER)) $(if $(ONLY),-only "$(ONLY)") $(if $(SOURCE),-source "$(SOURCE)")

cache-soak: build ## the HTTP cache during upgrades, crashes and purges, beside Varnish and nginx; QUICK=1, ONLY=cold, steady, purge or ratio
	$(GO) run ./test/cachesoak $(if $(QUICK),-quick) $(if $(ONLY),-only $(ONLY))

cache-model: build ## 10 million random operations on a shared cache, with upgrades and kills; OPERATIONS, SEED, LIMIT=10m
	$(GO) run ./test/cachemodel -nodes 2 -upgrades 20 -kills 20 -operations $(or $(OPERATIONS),10000000) $(if $(SEED),-seed $(SEED)) $(if $(LIMIT),-limit $(LIMIT))

floods: build ## 21 attacks on lbd, nginx and HAProxy, and their effect on other clients; PEER=lbd for one
	$(GO) run ./bench/floods $(if $(PEER),-peer $(PEER)) $(if $(CONNECTIONS),-connections $(CONNECTIONS))

overload: build ## up to four times the permitted connections of lbd, nginx and HAProxy; PEER=lbd for one
	$(GO) run ./bench/overload $(if $(PEER),-peer $(PEER)) $(if $(ONLY),-only "$(ONLY)")

grpc: build ## gRPC interoperability tests, then 20 000 calls during 20 upgrades
	cd test/conformance/grpc && $(GO) run . -bin ../../../bin

profile: ## CPU profile of a worker under load: bin/cpu.prof
	$(GO) build -o bin/profiled ./bench/l7/profiled
	$(GO) run ./bench/l7 -lbd bin/profiled -length 5s -profile bin/cpu.prof

bench-l4: ## as root: ns per packet and frames per second, beside a Maglev ring with a flow table
	$(GO) run ./bench/l4

.PHONY: interop bench-http3
interop: build ## the server cases of the QUIC interop runner, with quic-go and ngtcp2; ONLY=case; needs Debian
	$(GO) run ./test/conformance/interop $(if $(ONLY),-only "$(ONLY)")

bench-http3: build ## CPU and memory of HTTP/3 beside nginx, HAProxy and Caddy; ONLY=row; needs Debian and two cores
	$(GO) build -o bin/ ./bench/http3
	taskset -c 1 bin/http3 $(if $(ONLY),-only "$(ONLY)")

bench-idle: build ## memory of 100 000 idle connections
	$(GO) run ./bench/idle

generate: ## BPF objects from their sources; needs clang-19 and llvm-19
	$(GO) generate ./bpf

deb: ## the Debian package for this architecture, in dist/
	rm -f dist/lbd_*.deb
	GO=$(GO) packaging/build deb

dist: ## all packages, archives and images in dist/, with checksums; KEY=file signs them
	rm -f dist/lbd[-_]* dist/SHA256SUMS*
	GO=$(GO) packaging/build -arch amd64,arm64 $(if $(KEY),-key "$(KEY)") deb rpm tar oci sbom

dist-test: ## as root: the same bytes again, the signature, the image, and arm64 programs in an emulator
	GO=$(GO) packaging/dist-test

install-test: ## as root, with debootstrap: install, upgrade under load and remove the package; FORMAT=rpm
	GO=$(GO) FORMAT=$(FORMAT) packaging/install-test $(ROOT)

systemd-test: ## as root: the unit under systemd in namespaces, with kills, upgrades and restarts under load
	GO=$(GO) packaging/systemd-test

clean:
	rm -rf bin dist
