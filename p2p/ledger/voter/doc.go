// Package voter runs hashicorp/raft on a master. It handles elections, leadership and membership changes.
//
// It commits commands and applies them to a [replica.Replica]; package ledger validates and authorizes them. [Plan] is
// a pure function that computes the next membership change.
package voter
