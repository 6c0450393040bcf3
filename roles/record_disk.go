package roles

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
)

// PrefixDisk is the key prefix of the records that hold each node's disk recovery key and the public keys of its lock.
const PrefixDisk = "disk/"

// DiskKey returns the key of a node's Disk.
func DiskKey(id NodeID) string { return PrefixDisk + string(id) }

// Disk describes a node's encrypted disk. The record outlives the node, because its data may still need to be
// recovered.
type Disk struct {
	// RecoveryKey unlocks the disk. It is age-encrypted text for the SSH keys of the machine's owners, and is written
	// once.
	RecoveryKey string `json:"recovery_key,omitempty"`
	// SigningKey and SealingKey are the public keys that other machines use to help the node unlock its disk
	// (docs/reference/protocol.md §28). They are not gossiped as a fact, because a locked node could not publish them again to a peer
	// that has lost them.
	SigningKey []byte `json:"signing_key,omitempty"`
	SealingKey []byte `json:"sealing_key,omitempty"`
	// Proof shows that the node holds the lock: the ECDSA signature of [Disk.ProofDigest] by SigningKey, as r and s of 32 bytes
	// each.
	Proof []byte `json:"proof,omitempty"`
}

// ProofDigest returns the SHA-256 digest that a lock signs to bind its public keys to one node.
func (d Disk) ProofDigest(id NodeID) [32]byte {
	return sha256.Sum256(fmt.Appendf(nil, "muster disk owner v1 %s %x %x", id, d.SigningKey, d.SealingKey))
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
	hasLock := len(c.new.SigningKey) > 0 || len(c.new.SealingKey) > 0
	if hasLock && !c.Verifier.HoldsLock(c.node, c.new) {
		return fmt.Errorf("%s has no valid proof that it holds this disk lock", c.node)
	}
	return nil
}
