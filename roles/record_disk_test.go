package roles

import (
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
	c.allowed(c.w1, DiskKey(c.w1), Disk{
		RecoveryKey: strings.Repeat(strings.Repeat("x", 63)+"\n", MaxRecoveryKey/64), Sign: make([]byte, 65), Seal: make([]byte, 32),
	})
	c.refused("more than", c.w1, DiskKey(c.w1), Disk{RecoveryKey: strings.Repeat("x", MaxRecoveryKey+1)})
	for i := range maxDisks / maxOwnRecord {
		c.put(fmt.Sprint(PrefixDisk, i), Disk{RecoveryKey: strings.Repeat("x", maxOwnRecord)})
	}
	c.refused("no room", c.w1, DiskKey(c.w1), Disk{RecoveryKey: text})
}
