package node

import (
	"context"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/node/controller/checks"
)

// testHardware is the test's machine, whose own disks must not decide a verdict.
type testHardware struct {
	checks.Linux

	isFull atomic.Bool
}

func (*testHardware) FailingDisks(context.Context) []string { return nil }

func (h *testHardware) Usage(dir string) (checks.Usage, error) {
	switch {
	case strings.HasPrefix(dir, upstream.DataDir):
		return checks.Usage{}, os.ErrNotExist
	case h.isFull.Load():
		return checks.Usage{Bytes: 100}, nil
	}
	return checks.Usage{Bytes: 100, FreeBytes: 50}, nil
}

func TestHealth_AllNodesGiveTheSameVerdict(t *testing.T) {
	t.Parallel()
	token := testToken(t)
	master := newTestAgent(t, "n1", loopbackConfig(token, "", 1))
	master.start()
	master.waitUntil("healthy", func() bool { return master.status().Health.Verdict() == api.SiteHealthy })
	require.Equal(t, api.CheckNotApplicable, master.status().Health.Check(api.CheckKubernetes).State)

	worker := newTestAgent(t, "n2", workerConfig(token, master.bootstrap()))
	hardware := &testHardware{}
	hardware.isFull.Store(true)
	worker.opts.Hardware = hardware
	worker.start()
	for _, a := range []*testAgent{master, worker} {
		a.waitUntil("the worker's disk fails its check", func() bool {
			disks := a.status().Health.Check(api.CheckDisks)
			return disks.Causes.Has(condition.DiskFilling) && slices.Equal(disks.Subjects, []string{"n2"})
		})
	}
	hardware.isFull.Store(false)
	for _, a := range []*testAgent{master, worker} {
		a.waitUntil("healthy", func() bool { return a.status().Health.Verdict() == api.SiteHealthy })
	}
	master.stop()
	worker.waitUntil("the master is missed", func() bool {
		return worker.status().Health.Check(api.CheckNodes).Causes.Has(condition.NodeUnreachable)
	})
	worker.waitUntil("the lost node is not listed as running", func() bool {
		return slices.ContainsFunc(worker.nodes(), func(n api.Node) bool { return n.Phase == api.PhaseUnreachable })
	})
}
