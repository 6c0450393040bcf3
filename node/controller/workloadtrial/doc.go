// Package workloadtrial assesses a new OS image or configuration by the cluster's workloads, whoever installed them. It
// runs on the coordinator, and its [rollout.Assessment] is an input of the rollout planner.
//
// The baseline is every workload and declared request that worked when the change began. Its members are identified
// together with their pod template, so one that its owner has changed or removed since is no longer found.
//
// Each observation is assessed in three pure steps:
//
//  1. cluster.go gives each node and each pod one of a few states.
//  2. member.go gives each member a verdict, from its own pods alone.
//  3. rule.go applies the table of docs/guides/rollouts.md to the verdicts.
//
// The only memory is how long each state has been observed. A new coordinator starts those timers again.
package workloadtrial
