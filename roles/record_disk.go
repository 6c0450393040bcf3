package roles

import (
	"errors"
	"fmt"
	"strings"
)

// PrefixDisk is the key prefix of the records that hold each node's disk recovery key.
const PrefixDisk = "disk/"

// DiskKey returns the key of a node's Disk.
func DiskKey(id NodeID) string { return PrefixDisk + string(id) }

// Disk describes a node's encrypted disk. The record outlives the node, because its data may still need to be
// recovered.
type Disk struct {
	// RecoveryKey unlocks the disk. It is age-encrypted text for the SSH keys of the machine's owners, and is written
	// once.
	RecoveryKey string `json:"recovery_key,omitempty"`
}

// MaxRecoveryKeySize limits a recovery key, in bytes. It fits three 4096-bit RSA recipients or 20 Ed25519 recipients.
const MaxRecoveryKeySize = maxOwnRecordSize - 512

func checkDisk(c change[Disk]) error {
	if err := c.checkMembership(); err != nil {
		return err
	}
	if size := len(c.new.RecoveryKey); size > MaxRecoveryKeySize {
		return fmt.Errorf("the recovery key has %d bytes; the limit is %d", size, MaxRecoveryKeySize)
	}
	// The key is printed to terminals.
	if strings.ContainsFunc(c.new.RecoveryKey, func(r rune) bool { return (r < ' ' || r > '~') && r != '\n' }) {
		return errors.New("the recovery key is not encrypted with age")
	}
	// The owner decrypts this file. A machine that is compromised later must not be able to substitute another one.
	if c.old.RecoveryKey != "" && c.new.RecoveryKey != c.old.RecoveryKey {
		return fmt.Errorf("the recovery key of %s cannot be changed", c.node)
	}
	return nil
}
