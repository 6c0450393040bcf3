package roles

import (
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
	f.requireAllowed(f.w1, DiskKey(f.w1), Disk{
		RecoveryKey: strings.Repeat(strings.Repeat("x", 63)+"\n", MaxRecoveryKeySize/64),
	})
	f.requireRefused("the limit is", f.w1, DiskKey(f.w1), Disk{RecoveryKey: strings.Repeat("x", MaxRecoveryKeySize+1)})
}

func TestDisk_RecoveryKeyIsWrittenOnce(t *testing.T) {
	f := newFixture(t)
	f.put(DiskKey(f.w1), Disk{})
	f.requireAllowed(f.w1, DiskKey(f.w1), Disk{RecoveryKey: "first"})
	f.put(DiskKey(f.w1), Disk{RecoveryKey: "first"})
	f.requireRefused("cannot be changed", f.w1, DiskKey(f.w1), Disk{RecoveryKey: "another file for the same owner"})
	f.requireRefused("cannot be changed", f.w1, DiskKey(f.w1), Disk{})
}
