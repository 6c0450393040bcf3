// Package application installs the site's application with Helm, and assesses it. It runs on the coordinator.
//
// The rollout's state says which pair of an application and values should be installed
// ([rollout.State.DesiredApplication]). The [Controller] applies each chart whose release differs from it, in the bundle's
// order. It keeps only timers in memory, so another coordinator can continue after any step.
//
// A new pair is on trial: each changed chart runs its hooks, and must be ready before the next is
// applied. The other charts are only repaired. The verdict is one of three (assessor.go):
//
//   - Passed: every object is ready, and no container has restarted or been replaced for the soak time.
//   - Failed: at once if waiting cannot help, for example after a failed hook or an invalid object. Otherwise, when
//     Helm has failed three times for an unknown reason, or the deadline passes.
//   - Undecided: only an offline or restarting node, or the API server, is in the way. The deadline does not run.
//
// A failure is committed first. That changes what should be installed, so a rollback is the same loop with the previous
// pair. It first uninstalls the releases that the failed version added (releases.go). It runs no
// hooks, and needs neither Helm's history nor a network. It has a verdict too, so it always ends. The same loop also
// repairs an application after a restore of the datastore. Other drift stays until the next trial or [rollout.Repair].
//
// Every observation is also evidence for the site's application check (monitor.go). After the trial, a failure rolls
// nothing back, but the next trial does not blame it on an unrelated change (baseline.go).
package application
