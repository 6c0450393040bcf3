// Package disk manages this machine's disk while the agent runs.
//
// [PeerUnlock] and [WitnessUnlock] maintain the set of peers that help to unlock an encrypted disk at boot, and
// [KeyRecorder] records the disk's keys in the ledger. [ErrorMonitor] triggers a file system check after an error.
package disk
