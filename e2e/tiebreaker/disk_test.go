package tiebreaker

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// One machine loses its disk and rejoins with an empty one. During the join, the other machine loses power. It has the
// only copy, so writes stop until it returns. Once both are in sync, either may fail again.
func TestLongTwoNodeEtcd_RejoinsAfterDiskLoss(t *testing.T) {
	s := newSite(t)
	a, b := s.machines[0], s.machines[1]
	w := s.startWorkload()
	former, err := newClient(t, b).id()
	require.NoError(t, err)
	b.cutPower()
	w.waitForWrite(time.Now())
	require.NoError(t, os.RemoveAll(b.root))
	a.changeMember(cmdRemove, fmt.Sprintf("%x", former))
	b.copyCAs(a)
	b.run("ip", "link", "set", "eth0", "up")
	b.startEtcd(a.ip)
	b.startProxy()
	eventually(t, time.Minute, "b has begun to join", func() error {
		_, err := os.Stat(filepath.Join(b.root, "var/lib/rancher/k3s/server/db/etcd/member"))
		return err
	})
	a.cutPower()
	b.cutPower() // K3s exits if it cannot join
	a.powerOn()
	w.waitForWrite(time.Now())
	b.run("ip", "link", "set", "eth0", "up")
	b.startEtcd(a.ip)
	b.startProxy()
	w.waitForRedundancy()
	w.requireSameHash()
	for _, leader := range []bool{true, false} {
		t.Logf("a power cut; writes went on after %s", powerCut.measure(w, leader))
	}
	t.Log(w.verify())
}
