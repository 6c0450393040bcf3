// Package assessment decides whether a new OS image or configuration is healthy on this machine, and rolls it back if
// it is not.
//
// [BootAssessor] assesses the running image and [ConfigAssessor] assesses a configuration on trial. Both evaluate an [Observation]
// of the node in its role. [CheckAgent] and [RollBackIfOverdue] run from a systemd timer and take over if the agent is dead.
// [Inventory] records what the A/B slots hold.
package assessment
