// Package checks runs the probes whose results make a site healthy (package health), and exchanges those with the
// masters. It also reports missing drivers, failed units and an unsynchronised clock, and collects the host data for
// `muster support`.
package checks
