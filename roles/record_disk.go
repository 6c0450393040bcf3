package roles

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
)

// PrefixDisk is where the nodes keep the recovery keys of their disks, and the public keys of their locks.
const PrefixDisk = "disk/"

// DiskKey is where a node's Disk lies.
func DiskKey(id NodeID) string { return PrefixDisk + string(id) }

// Disk is what the site knows of a node's encrypted disk. It stays when the node is gone: somebody may want its data then.
type Disk struct {
	// RecoveryKey opens the disk. It is a text of age's, encrypted for the SSH keys of the machine's owners.
	// It is written once.
	RecoveryKey string `json:"recovery_key,omitempty"`
	// SigningKey and SealingKey are the public keys by which other machines help the node to open the disk (PROTOCOL.md §28). They are
	// no fact: a machine that has forgotten them would leave the node locked, and a locked node cannot say them again.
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

// MaxRecoveryKeySize is how long one may be, in bytes: enough for three RSA keys of 4096 bits, or 20 of Ed25519.
const MaxRecoveryKeySize = maxOwnRecordSize - 512

// maxDiskRecordsSize bounds all these records together, in bytes: whoever has the token can be many nodes, and a full ledger decides
// nothing.
const maxDiskRecordsSize = 4 << 20

func checkDisk(c change[Disk]) error {
	if err := c.checkMembership(); err != nil {
		return err
	}
	if size := len(c.new.RecoveryKey); size > MaxRecoveryKeySize {
		return fmt.Errorf("the recovery key has %d bytes, more than %d", size, MaxRecoveryKeySize)
	}
	// It is printed on people's terminals.
	if strings.ContainsFunc(c.new.RecoveryKey, func(r rune) bool { return (r < ' ' || r > '~') && r != '\n' }) {
		return errors.New("the recovery key is not what age writes")
	}
	// The owner decrypts this file. A machine that is compromised later must not be able to substitute another one.
	if c.old.RecoveryKey != "" && c.new.RecoveryKey != c.old.RecoveryKey {
		return fmt.Errorf("the recovery key of %s cannot be changed", c.node)
	}
	hasLock := len(c.new.SigningKey) > 0 || len(c.new.SealingKey) > 0
	if hasLock && !c.Verifier.HoldsLock(c.node, c.new) {
		return fmt.Errorf("%s has no valid proof that it holds this disk lock", c.node)
	}
	// Token holders can use up the limit, and their records are never deleted.
	if c.isFromMaster() || IsApproved(c.Before, c.node) {
		return nil
	}
	size := 0
	for _, e := range c.After.List(PrefixDisk) {
		size += len(e.Value)
	}
	if size > maxDiskRecordsSize {
		return fmt.Errorf("the site has no room for another recovery key: they have %d bytes, more than %d", size, maxDiskRecordsSize)
	}
	return nil
}
