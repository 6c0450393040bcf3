// Package disk manages this machine's disk while the agent runs.
//
// [KeyRecorder] stores the recovery key of an encrypted disk in the ledger, and [EncryptionMonitor] reports a disk that
// should be encrypted. [ErrorMonitor] reboots after a disk error or a hang.
// [DataMounter] mounts the data disk.
package disk
