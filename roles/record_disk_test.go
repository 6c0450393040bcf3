package roles

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
)

func TestANodeKeepsItsOwnRecoveryKeyAmongTheDecisionsAndNobodyFillsThem(t *testing.T) {
	c := newCourt(t)
	const text = "-----BEGIN AGE ENCRYPTED FILE-----\nYWdl+/8=\n-----END AGE ENCRYPTED FILE-----\n"
	for _, id := range []NodeID{c.w1, c.master, c.coordinator} {
		c.allowed(id, DiskKey(id), Disk{RecoveryKey: text})
	}
	for _, other := range []NodeID{c.w2, c.master, c.coordinator} {
		c.refused("only the node itself", other, DiskKey(c.w1), Disk{RecoveryKey: text})
	}
	c.refused("not a member", c.out, DiskKey(c.out), Disk{RecoveryKey: text})
	c.refused("not what age writes", c.w1, DiskKey(c.w1), Disk{RecoveryKey: "\x1b[2J"})
	c.allowed(c.w1, DiskKey(c.w1), withProof(c.w1, Disk{
		RecoveryKey: strings.Repeat(strings.Repeat("x", 63)+"\n", MaxRecoveryKey/64), Sign: make([]byte, 65), Seal: make([]byte, 32),
	}))
	c.refused("more than", c.w1, DiskKey(c.w1), Disk{RecoveryKey: strings.Repeat("x", MaxRecoveryKey+1)})
	for i := range maxDisks / maxOwnRecord {
		c.put(fmt.Sprint(PrefixDisk, i), Disk{RecoveryKey: strings.Repeat("x", maxOwnRecord)})
	}
	c.refused("no room", c.w1, DiskKey(c.w1), Disk{RecoveryKey: text})
	c.allowed(c.master, DiskKey(c.master), Disk{RecoveryKey: text})
	c.put(ApprovalKey(c.w1), Approval{})
	c.allowed(c.w1, DiskKey(c.w1), Disk{RecoveryKey: text})
}

// withProof adds a proof that the fake [words.HoldsLock] accepts. It has the size of a real one.
func withProof(id NodeID, d Disk) Disk {
	digest := d.ProofDigest(id)
	d.Proof = bytes.Repeat(digest[:], 2)
	return d
}

func (words) HoldsLock(id NodeID, d Disk) bool { return bytes.Equal(d.Proof, withProof(id, d).Proof) }

func TestDisk_RequiresProofOfPossession(t *testing.T) {
	c := newCourt(t)
	lock := Disk{Sign: []byte("sign"), Seal: []byte("seal")}
	c.allowed(c.w2, DiskKey(c.w2), withProof(c.w2, lock))
	for _, claim := range []Disk{lock, withProof(c.w2, lock), {Seal: lock.Seal}} {
		c.refused("no valid proof", c.w1, DiskKey(c.w1), claim)
	}
}

func TestDisk_RecoveryKeyIsWrittenOnce(t *testing.T) {
	c := newCourt(t)
	c.put(DiskKey(c.w1), Disk{})
	c.allowed(c.w1, DiskKey(c.w1), Disk{RecoveryKey: "first"})
	c.put(DiskKey(c.w1), Disk{RecoveryKey: "first"})
	c.refused("cannot be changed", c.w1, DiskKey(c.w1), Disk{RecoveryKey: "another file for the same owner"})
	c.refused("cannot be changed", c.w1, DiskKey(c.w1), Disk{})
	c.allowed(c.w1, DiskKey(c.w1), withProof(c.w1, Disk{RecoveryKey: "first", Sign: []byte("a new lock")}))
}
