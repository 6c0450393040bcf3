// Package site tests the guarantees of a whole site. Real agents run on separate machines (package lab), with real
// or fake K3s.
//
//	make test-e2e
//	make test-e2e RUN=TestSingleNode_FormsSiteWithMinimumOfOne
//
// Tests named TestLong… are too slow for every merge; they run nightly, in the shards of e2e/shards.txt.
// `make -C e2e/bench faults` runs the benchmarks.
//
// A scheduler starts sites while the host's CPU pressure is low (scheduler_test.go). A scenario that needs an idle host
// does not call t.Parallel. The fake K3s simulates pods unless a site is started withRealPods. startFormed saves the
// time that several masters need to form a cluster.
//
// Tests wait for conditions, with deadlines that suit a busy host, and never assert on speed. A failed test prints the
// tail of every agent's log and each node's `muster why`.
package site
