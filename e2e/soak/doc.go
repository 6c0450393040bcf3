// Package soak runs random actions against a site in the lab. After each one it waits until the site has settled, and
// checks that:
//
//   - There is one site and one coordinator, and every live node sees every other.
//   - All nodes have the same decisions, and a new one can be committed.
//   - With -k3s, every node is Ready and the API server accepts a write.
//   - An identity keeps its address and name, no address is reused, and there are never more masters than requested.
//
// Finally it checks every agent for leaks of goroutines, memory, open files and state files, compared with the newly
// settled site. No agent restarts in the last third of the run, so that leaks accumulate. The seed, which is printed,
// determines the actions, their targets and their durations. The nodes are not deterministic, so the outcome may
// differ.
//
//	make soak D=10m SEED=1
package soak
