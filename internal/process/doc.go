// Package process runs child processes.
//
// [Run], [Output] and [Pipe] run a program to completion. [StartDetached] runs this program again as a process that
// outlives its parent, so that an agent's restart, crash or upgrade interrupts neither WireGuard nor writes to the
// datastore. [Sleep] is the cancelable pause of polling loops.
package process
