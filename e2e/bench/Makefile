# Benchmarks. Run `make -C e2e/bench NAME` as root. All but `disk` and `wear` rewrite their tables in docs/reference/benchmarks.md.
SHELL := /bin/bash
.DEFAULT_GOAL := help
# Benchmarks that ran at the same time would disturb each other.
.NOTPARALLEL:

ROOT := $(abspath ../..)
GO ?= go
# The same flags as in the main Makefile, to share Go's build cache.
export CGO_ENABLED ?= 0
export GOFLAGS := $(GOFLAGS) -trimpath -gcflags=all=-dwarf=false
export MUSTER_BENCH_OUT := $(ROOT)/docs/reference/benchmarks.md
export MUSTER_BIN := $(ROOT)/bin/muster
export MUSTER_VM_LOGS ?= $(ROOT)/build/vm-logs

# $(call bench,PACKAGE,REGEXP,ROUNDS) runs the package's matching benchmarks.
bench = $(GO) test -C $(ROOT) -v -vet=off -timeout 4h -run '^$$' -bench '$(2)' -benchtime $(3)x ./$(1)
WITH_K3S = K3S_BIN=$${K3S_BIN:-$$($(ROOT)/e2e/k3slab/build)}
# $(call scenario,REGEXP,ROUNDS) runs benchmarks in the lab, on K3S_BIN or the fake K3s.
scenario = $(WITH_K3S) $(call bench,e2e/site,$(1),$(2))
CHARTS = $(MAKE) -C $(ROOT) charts

.PHONY: help
help: ## list the benchmarks
	@awk -F ':.*## ' '/^[a-z]+:.*## / { printf "%-10s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: build
build:
	$(MAKE) -C $(ROOT) build

.PHONY: lab
lab: build
	$(ROOT)/hack/prepare

.PHONY: all
all: peers faults scale workers images bundles sim ## peers, faults, scale, workers, images, bundles and sim (hours)

.PHONY: peers
peers: build ## comparison with EdgeVPN, Nebula and wireguard-go (BENCH_ARGS; see `e2e/bench/run -h`)
	./run
	$(CHARTS)

.PHONY: faults
faults: lab ## failure detection, elections, replacement, commits, revocation and idle links (80 minutes; BENCH=NAME selects one)
	$(call scenario,$(or $(BENCH),.),20) -skip '^Benchmark(Scale|IdleWorkers|IdleWrites|Images|MasterLost|VIPOutage|Failover.*)$$'

.PHONY: failover
failover: lab ## failover after N (10) power cuts of each kind (BENCH=ThreeMasters[/Follower|/Leader], TwoMasters or Idle selects a part)
	$(ROOT)/hack/install keepalived
	$(call scenario,^BenchmarkFailover$(BENCH),$(or $(N),10))
	$(CHARTS)

.PHONY: wear
wear: lab ## bytes that an idle site with PostgreSQL writes per day, over N (1) times ten minutes (BENCH=machines=1 selects a size)
	$(call scenario,^BenchmarkIdleWrites$$/$(BENCH),$(or $(N),1))

.PHONY: vip
vip: lab ## moves of the virtual IP during N (30) seconds of 10 % loss, and N outages of one second (2 minutes)
	$(call scenario,^BenchmarkVIPOutage$$,$(or $(N),30))

.PHONY: scale
scale: lab ## first boot and power cut of 10, 30 and 60 nodes, N times each (3; 15 minutes; BENCH=30 selects a size)
	$(call scenario,^BenchmarkScale$$/$(BENCH),$(or $(N),3))

.PHONY: workers
workers: lab ## the cost of an idle worker among 10, 30 and 60 nodes, N times each (5; 50 minutes)
	$(call scenario,^BenchmarkIdleWorkers$$,$(or $(N),5))

.PHONY: bundles
bundles: lab ## the uplink traffic of a bundle for 2, 5 and 10 nodes, N times each (3; 3 minutes)
	$(call scenario,^BenchmarkBundles$$,$(or $(N),3))

.PHONY: images
images: lab ## image distribution to 2, 5 and 10 nodes over a slow uplink, N times each (3; 25 minutes)
	$(call scenario,^BenchmarkImages$$,$(or $(N),3))
	$(CHARTS)
	@# Bytes that one node pulls when 1, 10 and 100 % of an image changed. BENCH_TREES=OLD:NEW also compares two rootfs
	@# directories.
	$(call bench,upgrade/image,^BenchmarkUpgrade$$,$(or $(N),3))

.PHONY: two
two: masters etcd ## two-node failover: masters, then etcd (80 minutes)

.PHONY: masters
masters: lab ## the loss of one of two or three masters under write load, N times (20; 30 minutes)
	$(call scenario,^BenchmarkMasterLost$$,$(or $(N),20))

.PHONY: etcd
etcd: ## two-node etcd failover under write load, with N power cuts and N link failures (100; 50 minutes)
	$(call bench,e2e/tiebreaker,.,$(or $(N),100))

.PHONY: disk
disk: ## encrypted throughput with and without AES instructions (10 minutes; needs Debian's user-mode-linux)
	$(call bench,upgrade/diskcrypt,^BenchmarkDisk$$,$(or $(N),5))

.PHONY: sim
sim: ## convergence time and traffic of simulated sites of 3 to 1000 nodes
	$(call bench,e2e/sim,Convergence,1)

.PHONY: vm
vm: build ## boot phases, and an upgrade against dd
	$(ROOT)/e2e/os/prepare
	$(WITH_K3S) $(call bench,e2e/os,.,1)
