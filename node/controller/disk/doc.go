// Package disk manages this machine's disk while the agent runs.
//
// [PeerUnlock] and [WitnessUnlock] maintain the set of peers that help to unlock an encrypted disk at boot, and
// [KeyRecorder] records the disk's keys in the ledger. [ErrorMonitor] reboots after a disk error or a hang.
// [DataMounter] mounts the data disk.
package disk
