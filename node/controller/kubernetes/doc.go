// Package kubernetes runs K3s on this node. It derives the K3s configuration from the ledger, decides whether local
// data is kept, reset, restored or wiped, restarts K3s, drains the node, observes etcd and replicates snapshots.
package kubernetes
