// Package disk manages this machine's disk while the agent runs.
//
// [PeerUnlock] and [WitnessUnlock] maintain the set of peers that help to unlock an encrypted disk at boot, and [KeyRecorder]
// records the disk's keys in the ledger. [ErrorMonitor] has a file system checked after an error.
package disk
