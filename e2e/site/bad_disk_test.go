package site

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/lab"
)

func TestLongHungDisk_MasterStepsAside(t *testing.T) {
	t.Parallel()
	s := startVIPSite(t)
	s.waitVIPVoters("n1", 3)
	watch := s.watchAddress(labVIP)
	hung := s.coordinator()
	if holder := watch.waitHolder(s.names()...); holder != hung {
		s.withHungDisk(hung, func() {})
		hung = holder
	}
	s.withHungDisk(hung, func() { watch.waitHolder(s.others(hung)...) })
	watch.requireExclusive()
}

// A follower that still answered heartbeats would keep the witness from standing in for it.
func TestLongHungDisk_OtherOfTwoMastersDecides(t *testing.T) {
	t.Parallel()
	s := startFormed(t, twoMasters)
	w := s.startWriter(s.names()...)
	hung := s.coordinator()
	s.moveEtcdLeader(hung)
	for range 2 { // the second time, it follows
		s.withHungDisk(hung, func() {
			before := w.count()
			s.eventually(shortTimeout, "Kubernetes accepts writes", func() error { return w.checkCountAbove(before) })
		})
	}
	w.requireNoLostWrites(s.names()...)
}

// withHungDisk calls check once the site has made a decision without the node, and every node names the cause.
func (s *testSite) withHungDisk(hung string, check func()) {
	s.t.Helper()
	ctx := s.t.Context()
	s.waitFailedChecks(hung)
	require.NoError(s.t, s.FreezeDisk(ctx, hung))
	s.waitOutput(2*shortTimeout, "", s.others(hung)[0], "muster", "site", "dns", "set", "till", "192.0.2.1")
	for _, name := range s.names() {
		s.eventually(2*shortTimeout, name+" reports the disk", func() error {
			ctx, cancel := context.WithTimeout(ctx, shortTimeout)
			defer cancel()
			_, summaryErr := lab.Call(ctx, s.Lab, name, api.GetSummary, nil)
			status, err := s.status(name)
			if disks := status.Health.Check(api.CheckDisks); !disks.Causes.Has(condition.DiskUnresponsive) {
				err = errors.Join(err, fmt.Errorf("the check is %s", disks.State))
			}
			return errors.Join(summaryErr, err)
		})
	}
	check()
	s.t.Log(s.why(hung))
	s.run(s.others(hung)[0], "muster", "site", "dns", "set", "till", "192.0.2.2")
	require.NoError(s.t, s.ThawDisk(ctx, hung))
	s.waitFailedChecks(hung)
}

func TestLongFullDisk_AcceptsASmallRelease(t *testing.T) {
	t.Parallel()
	config, dir := newConfig(t), t.TempDir()
	config.MinimumNodes = 1
	s := startSite(t, 1, config, withRealPods, withHelm(t), withDir(dir))
	s.waitReady(readyTimeout)
	release := func(version string) {
		path := filepath.Join(dir, version+".tar")
		files := map[string]string{
			"templates/till.yaml": "{apiVersion: v1, kind: ConfigMap, metadata: {name: till}, data: {version: " + version + "}}",
		}
		charts := []bundletest.Chart{{Name: "till", Namespace: "shop", Files: files}}
		bundletest.Build(t, bundletest.Spec{Version: version, Charts: charts}).WriteArchive(t, path)
		s.waitOutput(shortTimeout, "", "n1", "muster", "rollout", "start", "ocifile:"+path)
		s.eventually(2*shortTimeout, "Helm has applied "+version, func() error {
			got, err := s.kubectl("get", "configmap", "till", "-n", "shop", "-o", "jsonpath={.data.version}")
			if err == nil && got != version {
				err = fmt.Errorf("it has applied %s", got)
			}
			return err
		})
	}
	release("v1")
	s.waitApplication("n1", "v1")
	filler, err := s.FillDisk(t.Context(), "n1")
	require.NoError(t, err)
	defer filler.Close()
	s.waitCondition(shortTimeout, "n1", condition.KubeNodePressure)
	release("v2")
	t.Log(s.why("n1"))
}
