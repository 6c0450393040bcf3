// Package unlock seals a machine's disk key with its TPM, so that the disk unlocks without user input.
//
// The sealed key is stored in a lock file on the unencrypted part of the disk. Only the TPM that sealed it can unseal
// it, and does so for any program on that machine. That protects a disk that is removed or discarded, but not a stolen
// machine.
//
// A machine whose TPM was cleared or replaced needs the recovery key, which this package does not store.
package unlock
