# Muster. `make help` lists the targets, and `make -C e2e/bench` the benchmarks.
SHELL := /bin/bash
.DEFAULT_GOAL := help

VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
LDFLAGS := -s -w -X github.com/muster-edge/muster/api.Version=$(VERSION)
# Muster is pure Go. Only the race detector needs cgo.
export CGO_ENABLED ?= 0
GO ?= go
# The binaries, the tests and the fake K3s use the same flags, so that they share the build cache. Omitting DWARF cuts
# build time by a quarter.
export GOFLAGS := $(GOFLAGS) -trimpath -gcflags=all=-dwarf=false
TESTFLAGS ?= -v -count=1 -timeout 20m
D ?= 10m
SEED ?= 1
MACHINES ?= 3
# Building Helm first keeps the build out of the tests' timeouts.
WITH_HELM = HELM_BIN=$${HELM_BIN:-$$(e2e/helm/build)}

describe = for target in $(1); do printf '%-22s%s\n' $$target "$$(sed -n "s/^$$target:.*\#\# //p" Makefile)"; done

.PHONY: help
help:
	@$(call describe,build demo test test-system test-long test-release test-e2e lint docs clean help-all)

.PHONY: help-all
help-all: ## list every target, including releases, images and the long suites
	@$(call describe,$$(sed -nE 's/^([a-z0-9-]+):.*## .*/\1/p' Makefile))
	@echo; echo 'For the benchmarks, run: make -C e2e/bench'

.PHONY: build
build: ## build the static binaries bin/muster and bin/muster-init
	@# The first build takes minutes, so show its progress.
	@if [ -x bin/muster ]; then $(MAKE) --no-print-directory compile; else set -o pipefail; { \
		$(GO) list -deps -f '{{if .Stale}}+ {{.ImportPath}} {{.Dir}}{{end}}' ./cmd/muster; \
		GOFLAGS="$$GOFLAGS -v" $(MAKE) --no-print-directory compile; } 2>&1 | $(GO) run ./hack/progress muster; fi

.PHONY: compile
compile:
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/muster ./cmd/muster
	GOOS=linux $(GO) build -ldflags '-s -w' -o bin/muster-init ./cmd/muster-init
ifdef OS_ARCH
	@# Binaries for the OS image (deploy/os/build).
	GOARCH=$(OS_ARCH) $(GO) build -ldflags '$(LDFLAGS)' -o bin/$(OS_ARCH)/ ./cmd/muster
	GOARCH=$(OS_ARCH) $(GO) build -ldflags '-s -w' -o bin/$(OS_ARCH)/ ./cmd/muster-init
endif

.PHONY: build-edgevpn
build-edgevpn: ## build bin/muster-edgevpn, a bridge between a site and an EdgeVPN network (docs/guides/migrate-from-kairos.md)
	$(GO) build -C vpn/edgevpn -ldflags '-s -w -X main.version=$(VERSION)' -o $(CURDIR)/bin/muster-edgevpn ./cmd/muster-edgevpn

# Release platforms, as GOOS/GOARCH. Nodes run Linux; the other platforms are for the CLI on users' laptops.
PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64

.PHONY: release
release: ## build a complete release in build/release (needs root; COSIGN_KEY also signs it, and REGISTRY pushes the images)
	VERSION=$(VERSION) PLATFORMS='$(PLATFORMS)' deploy/release/build
	$(if $(COSIGN_KEY),deploy/release/sign)

.PHONY: release-binaries
release-binaries: build/tools/nfpm ## build only a release's static binaries for PLATFORMS and its Linux packages, in build/release
	@# Builds are reproducible for a given commit and Go version: no timestamps or paths.
	set -e; for platform in $(PLATFORMS); do for program in muster muster-edgevpn; do \
		export GOOS=$${platform%/*} GOARCH=$${platform#*/}; out=$(CURDIR)/build/release/$$program-$$GOOS-$$GOARCH; \
		if [ $$program != muster ] && [ $$GOOS != linux ]; then continue; fi; \
		if [ $$GOOS = windows ]; then suffix=.exe; else suffix=; fi; \
		if [ $$program = muster-edgevpn ]; then module=vpn/edgevpn; else module=.; fi; \
		$(GO) build -C $$module -buildvcs=false -ldflags '$(LDFLAGS) -X main.version=$(VERSION)' -o $$out$$suffix ./cmd/$$program; \
		if [ $$program-$$GOOS = muster-linux ]; then deploy/package/build $$out $$GOARCH $(VERSION) build/release; fi; \
	done; done

.PHONY: build/tools/nfpm
build/tools/nfpm:
	GOBIN=$(CURDIR)/build/tools $(GO) install github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.45.2

.PHONY: package
package: build build/tools/nfpm ## build the .deb and .rpm for the host's architecture in build/ (docs/guides/existing-linux.md)
	deploy/package/build bin/muster $$($(GO) env GOARCH) $(VERSION) build

.PHONY: relay-image
relay-image: build ## build the container image muster-relay:VERSION for the host's architecture (needs Docker)
	docker build --file deploy/relay/Dockerfile --tag muster-relay:$(VERSION) bin

.PHONY: os-image
os-image: build ## build the Muster OS image with a K3s release in build/os, or build/os-arm64 with OS_ARCH=arm64 (needs root; docs/guides/os-image.md)
	set -e; helm=$${HELM_BIN-$$(GOARCH=$(OS_ARCH) e2e/helm/build)}; \
	HELM_BIN=$$helm K3S_BIN=$${K3S_BIN:-download} VERSION=$(VERSION) MUSTER_BIN=$(CURDIR)/bin/muster deploy/os/build

.PHONY: libvirt
libvirt: require-root os-image ## build the OS image, and create a site of MACHINES (3) VMs from it; LIBVIRTFLAGS=-h lists more (needs root)
	hack/install /etc/libvirt/libvirtd.conf:libvirt-daemon-system virsh:libvirt-clients dnsmasq:dnsmasq-base qemu-img:qemu-utils \
		swtpm_setup:swtpm-tools $(qemu-$(or $(OS_ARCH),$(shell $(GO) env GOARCH)))
	bin/muster deploy libvirt ocifile:$(or $(OS_OUT),build/os$(OS_ARCH:%=-%))/muster-os.tar --nodes $(MACHINES) $(OS_ARCH:%=--platform linux/%) $(LIBVIRTFLAGS)

qemu-amd64 = qemu-system-x86_64:qemu-system-x86 /usr/share/OVMF/OVMF_CODE_4M.fd:ovmf
qemu-arm64 = qemu-system-aarch64:qemu-system-arm /usr/share/AAVMF/AAVMF_CODE.fd:qemu-efi-aarch64

.PHONY: demo
demo: ## show a site form, upgrade, run pods and survive a power cut (needs root; DEMO_EXIT=1 takes it down afterwards)
	@hack/demo

.PHONY: test
test: ## run the fast tests, which need only Go
	@hack/test short

.PHONY: test-system
test-system: require-root test build ## after `make test`, run the rest of the merge gate: lint, race detector, OS image and lab (needs root)
	@hack/test system

# The directories in e2e whose build scripts the long scenarios run.
LONG_FIXTURES = addons fixtures/baseline fixtures/certmanager fixtures/postgres fixtures/shop

.PHONY: test-long
test-long: require-root build ## run the long lab and systemd scenarios, or continue an interrupted run (needs root)
	@SUITE= SKIP= RUN='^TestLong' FIXTURES='$(LONG_FIXTURES)' hack/test-e2e queue

.PHONY: test-release
test-release: ## run the release check: the scenarios that need the whole host, the long package tests, and the VMs (needs root)
	$(MAKE) --jobs=1 --keep-going test-whole-host test-packages test-properties test-vms

.PHONY: test-whole-host
test-whole-host: require-root build ## run the lab scenarios that need the whole host, or continue an interrupted run (needs root)
	@SUITE=site SKIP= RUN='^TestRelease' FIXTURES='$(LONG_FIXTURES) fixtures/homelab' hack/test-e2e queue

.PHONY: test-vms
test-vms: require-root build ## run the VM scenarios, or continue an interrupted run (needs root)
	e2e/os/prepare libvirt
	@SUITE=os SKIP= RUN=. TIMEOUT=0 hack/test-e2e queue

.PHONY: test-durations
test-durations: ## record how long each scenario took in the latest runs, so that the longest start first
	hack/test-durations

.PHONY: require-root
require-root:
	@[ "$$(id -u)" = 0 ] || { echo 'This target needs root. Run: sudo env "PATH=$$PATH" make $(MAKECMDGOALS)' >&2; exit 1; }

# The timers of a synctest bubble share one race context, and the detector aborts if two threads use it at the same
# time (golang/go#78156). It does not need parallel threads to find a race, and packages still run in parallel.
RACETEST = CGO_ENABLED=1 $(GO) test -race -cpu 1

.PHONY: test-e2e
test-e2e: require-root build ## run the lab and systemd scenarios, or those that RUN or SUITE selects (needs root; e2e/README.md)
	@RUN='$(value RUN)' SKIP='$(value SKIP)' hack/test-e2e

# The role planner's properties alone take over an hour on a slow core.
PROPERTYTEST = $(GO) test $(TESTFLAGS) -timeout 3h

.PHONY: test-properties
test-properties: ## run the long property tests and simulations, which need no root
	$(PROPERTYTEST) -run KeepsGuarantees ./roles/planner -rapid.checks=20000
	$(PROPERTYTEST) -run 'Guarantees|FixedPoint' ./roles/rollout -rapid.checks=10000
	$(PROPERTYTEST) -run KeepGuaranteesTogether ./node/site -rapid.checks=10000
	$(PROPERTYTEST) -run KeepsGuarantees ./node/controller/workloadtrial -rapid.checks=5000
	MUSTER_SIM_SEEDS=$${MUSTER_SIM_SEEDS:-200} $(PROPERTYTEST) -run 'UnderFaults|OverlappingViews|ClockSkew|Deterministic' -skip '^TestLong' ./e2e/sim
	MUSTER_SIM_SEEDS=20 $(PROPERTYTEST) -run '^TestSim_SimultaneousBoot' ./e2e/sim
	packages=$$(hack/packages simulated) && $(PROPERTYTEST) -run '^TestLong' $$packages

.PHONY: test-packages
test-packages: require-root build ## run the long package tests, and the tests of the other modules (needs root)
	hack/prepare
	cd e2e/k3slab && ./run-go test -count=1 -vet=off ./... && ./smoke_test.sh
	e2e/ui/prepare
	e2e/os/prepare
	packages=$$(hack/packages sequential) && $(RACETEST) $(TESTFLAGS) -vet=off -skip '^TestLong' $$packages
	cd vpn/edgevpn && $(GO) vet ./... && $(GO) test $(TESTFLAGS) -vet=off ./...
	e2e/bench/prepare
	$(GO) test -C e2e/bench $(TESTFLAGS) -vet=off ./...
	@# test-system runs one round of power cuts under the race detector; this runs all thousand.
	$(GO) test $(TESTFLAGS) -vet=off -run '^TestSlots_StayBootableAfterPowerCut' ./upgrade
	packages=$$(hack/packages unsimulated) && $(WITH_HELM) $(GO) test $(TESTFLAGS) -timeout 30m -run '^TestLong' $$packages

.PHONY: e2e-k3s
e2e-k3s: build ## test Muster on K3S_BIN or a downloaded K3s, and write a report (RUN=regexp selects tests)
	@[ "$$(id -u)" = 0 ] || { echo "e2e-k3s: creating namespaces requires root" >&2; exit 1; }
	@rm -f build/e2e-k3s.md
	hack/prepare
	@# Six machines for the site merge: the default of twenty fits into memory only with the fake's hollow nodes.
	set -e; if [ "$${K3S_BIN:-download}" = download ]; then K3S_BIN=$$(hack/download-k3s); fi; \
	$(WITH_HELM) MUSTER_BIN=$(CURDIR)/bin/muster K3S_BIN=$$(realpath -s "$$K3S_BIN") MUSTER_SWITCHED=$${MUSTER_SWITCHED:-6} \
		$(GO) run ./e2e/realk3s -run '$(value RUN)'

.PHONY: soak
soak: build ## inject random faults into a shop of MACHINES (3) for D (10m) with SEED (1), and judge Muster's verdicts; SOAKFLAGS=-h lists more
	hack/prepare
	command -v sops || GOBIN=$(CURDIR)/build/tools $(GO) install github.com/getsops/sops/v3/cmd/sops@v3.13.1
	PATH="$$PATH:$(CURDIR)/build/tools" $(GO) run ./e2e/soak/run -machines $(MACHINES) -d $(D) -seed $(SEED) -helm "$${HELM_BIN:-$$(e2e/helm/build)}" \
		-k3s "$${K3S_BIN:-$$(e2e/k3slab/build)}" -addons "$$(e2e/addons/build)" $(SOAKFLAGS)

.PHONY: soak-kubectl
soak-kubectl: build ## like soak, but the application comes from kubectl, and the releases are good and bad OS images
	hack/prepare lab
	$(GO) run ./e2e/soak/run -kubectl -machines $(MACHINES) -d $(D) -seed $(SEED) -k3s "$${K3S_BIN:-$$(e2e/k3slab/build)}" $(SOAKFLAGS)

.PHONY: lint
lint: ## run ShellCheck and golangci-lint; LINTFLAGS=--fix also formats
	hack/shellcheck
	$(GO) run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.15.0 run $(LINTFLAGS)

.PHONY: vulncheck
vulncheck: ## run govulncheck on the release binaries; fails on findings not accepted in docs/reference/dependencies.md (VULNDB=URL)
	GOBIN=$(CURDIR)/build/tools $(GO) install golang.org/x/vuln/cmd/govulncheck@v1.10.0
	@# Not stripped: without symbols govulncheck reports every vulnerability of a module, linked or not.
	GOOS=linux $(GO) build -o build/vulncheck/ ./cmd/muster ./cmd/muster-init
	GOOS=linux $(GO) build -C vpn/edgevpn -o $(CURDIR)/build/vulncheck/ ./cmd/muster-edgevpn
	GOVULNCHECK='build/tools/govulncheck $(if $(VULNDB),-db $(VULNDB))' hack/vulncheck docs/reference/dependencies.md build/vulncheck/*

.PHONY: charts
charts: ## redraw the charts of docs/reference/benchmarks.md from its tables
	$(GO) test -vet=off ./hack/charts -run '^TestDocument' -update

.PHONY: fuzz
fuzz: ## run every fuzz target for FUZZTIME (60s)
	hack/fuzz $${FUZZTIME:-60s}

.PHONY: docs
docs: charts ## regenerate the reference pages, and build the site and the man pages in build/
	$(GO) test -vet=off ./api/condition ./deploy/monitoring ./cli ./config ./node -run '^TestDocument' -update
	$(GO) test -vet=off ./e2e/repo -run '^TestSurface' -update
	$(GO) run ./cli/manpages build/man
	hack/docs/prepare
	PYTHONDONTWRITEBYTECODE=1 mkdocs build

.PHONY: clean
clean: ## tear down the demo and remove build output
	-[ -x bin/muster ] && bin/muster lab down
	rm -rf bin build .cache
