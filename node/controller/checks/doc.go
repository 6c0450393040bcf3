// Package checks reports host problems that affect a node: slow storage, low memory, undervoltage, missing drivers and
// an unsynchronised clock. It also collects the host data for `muster support`.
package checks
