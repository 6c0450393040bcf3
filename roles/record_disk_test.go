package roles

import (
	"bytes"
	"strings"
	"testing"
)

func TestDisk_RestrictsWriterAndSize(t *testing.T) {
	f := newFixture(t)
	const text = "-----BEGIN AGE ENCRYPTED FILE-----\nYWdl+/8=\n-----END AGE ENCRYPTED FILE-----\n"
	for _, id := range []NodeID{f.w1, f.master, f.coordinator} {
		f.requireAllowed(id, DiskKey(id), Disk{RecoveryKey: text})
	}
	for _, other := range []NodeID{f.w2, f.master, f.coordinator} {
		f.requireRefused("only the node itself", other, DiskKey(f.w1), Disk{RecoveryKey: text})
	}
	f.requireRefused("not a member", f.nonMember, DiskKey(f.nonMember), Disk{RecoveryKey: text})
	f.requireRefused("not encrypted with age", f.w1, DiskKey(f.w1), Disk{RecoveryKey: "\x1b[2J"})
	f.requireAllowed(f.w1, DiskKey(f.w1), withProof(f.w1, Disk{
		RecoveryKey: strings.Repeat(strings.Repeat("x", 63)+"\n", MaxRecoveryKeySize/64), SigningKey: make([]byte, 65), SealingKey: make([]byte, 32),
	}))
	f.requireRefused("the limit is", f.w1, DiskKey(f.w1), Disk{RecoveryKey: strings.Repeat("x", MaxRecoveryKeySize+1)})
}

// withProof adds a proof that the fake [fakeVerifier.HoldsLock] accepts. It has the size of a real one.
func withProof(id NodeID, d Disk) Disk {
	digest := d.ProofDigest(id)
	d.Proof = bytes.Repeat(digest[:], 2)
	return d
}

func (fakeVerifier) HoldsLock(id NodeID, d Disk) bool {
	return bytes.Equal(d.Proof, withProof(id, d).Proof)
}

func TestDisk_RequiresProofOfPossession(t *testing.T) {
	f := newFixture(t)
	lock := Disk{SigningKey: []byte("sign"), SealingKey: []byte("seal")}
	f.requireAllowed(f.w2, DiskKey(f.w2), withProof(f.w2, lock))
	for _, claim := range []Disk{lock, withProof(f.w2, lock), {SealingKey: lock.SealingKey}} {
		f.requireRefused("no valid proof", f.w1, DiskKey(f.w1), claim)
	}
}

func TestDisk_RecoveryKeyIsWrittenOnce(t *testing.T) {
	f := newFixture(t)
	f.put(DiskKey(f.w1), Disk{})
	f.requireAllowed(f.w1, DiskKey(f.w1), Disk{RecoveryKey: "first"})
	f.put(DiskKey(f.w1), Disk{RecoveryKey: "first"})
	f.requireRefused("cannot be changed", f.w1, DiskKey(f.w1), Disk{RecoveryKey: "another file for the same owner"})
	f.requireRefused("cannot be changed", f.w1, DiskKey(f.w1), Disk{})
	f.requireAllowed(f.w1, DiskKey(f.w1), withProof(f.w1, Disk{RecoveryKey: "first", SigningKey: []byte("a new lock")}))
}
