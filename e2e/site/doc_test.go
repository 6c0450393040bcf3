// Package site tests the guarantees of a whole site. Real agents run on separate machines (package lab), with real
// or fake K3s.
//
//	make test-e2e
//	make test-e2e RUN=TestSingleNode_FormsSiteWithMinimumOfOne
//
// A scenario's name selects its tier. TestLong… is too slow for every merge, and runs in `make test-long`. TestRelease…
// needs the whole host, so it does not call t.Parallel, and runs in `make test-release`. All others are part of the gate.
// `make -C e2e/bench faults` runs the benchmarks.
//
// A scheduler starts as many sites as the host has CPU for, the longest scenario first (scheduler_test.go). The fake K3s
// simulates pods unless a site is started withRealPods. startFormed saves the time that several masters need to form a
// cluster.
//
// Tests wait for conditions, with deadlines that suit a busy host, and never assert on speed. A failed test prints the
// tail of every agent's log and each node's `muster why`.
package site
