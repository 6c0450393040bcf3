// Package process runs child processes.
//
// [Run], [Output] and [Pipe] run a program to completion. This binary can also run itself:
//
//   - [RunWorker] handles one request at low priority, and stops with its parent.
//   - [StartDetached] outlives its parent, so that an agent's restart, crash or upgrade interrupts neither WireGuard nor
//     writes to the datastore.
//   - A [Job] outlives the login session that started it.
//
// [Sleep] is the cancelable pause of polling loops.
package process
