package commands

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/settings"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// labelledSite has the masters m1 to m3 and the worker w. It is seen from w, because only that node is then online.
type labelledSite struct {
	*controllertest.LANSite
	Cluster

	t        *testing.T
	metadata map[string][]string // by Node
	readErr  error
}

func newLabelledSite(t *testing.T) *labelledSite {
	s := &labelledSite{LANSite: controllertest.NewLANSite(t), t: t, metadata: map[string][]string{
		"m2": {"stays=true"},
		"w":  {"gpu=true:NoSchedule", "disk=ssd"},
	}}
	s.Join("m3", roles.MasterHA)
	s.Join("w", roles.Worker)
	s.Publish("w", site.Facts{Hostname: "w", Kubernetes: site.KubernetesFacts{NodeReady: true}})
	policy := s.SnapshotOf("w").State.Policy
	policy.AdditionalMasters, policy.Witness = 2, ""
	s.Put(roles.KeyPolicy, policy)
	for i, name := range []string{"m1", "m2", "m3", "w"} {
		address, err := roles.AddressAt(policy.Range, uint64(i+1))
		require.NoError(t, err)
		s.Put(roles.AddressKey(s.ID(name)), roles.Address{Addr: address})
	}
	return s
}

func (s *labelledSite) Bindings(context.Context, []admin.Claim) (map[string]string, error) {
	return map[string]string{}, s.readErr
}

func (s *labelledSite) UnmanagedMetadata(_ context.Context, node string) ([]string, error) {
	return slices.Clone(s.metadata[node]), s.readErr
}

// preview returns the plan and the warnings for a cloud-config, in which WORKER stands for the ID of w.
func (s *labelledSite) preview(text string) (*sitePlan, []string) {
	after, _, err := config.ParseSite("test", []byte("#cloud-config\n"+strings.ReplaceAll(text, "WORKER", string(s.ID("w")))))
	require.NoError(s.t, err)
	now := s.SnapshotOf("w")
	plan, err := settings.NewPlan(now, settings.FileChange{Before: new(config.Config), After: after}, false)
	require.NoError(s.t, err)
	p := &sitePlan{Plan: plan, next: *now}
	c := &Commands{Agent: new(controllertest.Agent), Cluster: s}
	return p, c.previewTable(s.t.Context(), p)
}

func TestPreviewTable_NamesWhatARenamedNodeLoses(t *testing.T) {
	s := newLabelledSite(t)
	_, warnings := s.preview("nodes: {nuc: {id: WORKER}}")
	require.Len(t, warnings, 2, "the loss and the remedy")
	require.Regexp(t, "Node w .*: gpu=true:NoSchedule, disk=ssd$", warnings[0])

	_, warnings = s.preview("nodes: {nuc: {id: WORKER, labels: {disk: ssd}}}")
	require.Regexp(t, ": gpu=true:NoSchedule$", warnings[0])

	_, warnings = s.preview(`nodes: {nuc: {id: WORKER, labels: {disk: ssd}, taints: ["gpu=true:NoSchedule"]}}`)
	require.Empty(t, warnings, "the remedy was followed")

	_, warnings = s.preview("nodes: {w: {id: WORKER}}")
	require.Empty(t, warnings, "the Node stays")
}

func TestPreviewTable_SaysThatLossIsUnknownWithoutKubernetes(t *testing.T) {
	s := newLabelledSite(t)
	s.readErr = errors.New("connection refused")
	_, warnings := s.preview("nodes: {nuc: {id: WORKER}}")
	require.Regexp(t, "Node w .* unknown.*connection refused", warnings[0])
}

func TestPreviewTable_BoundsWhatAWorkerWrote(t *testing.T) {
	s := newLabelledSite(t)
	s.metadata["w"] = slices.Repeat([]string{"a\n\x1b[2J" + strings.Repeat("b", 1000)}, 1000)
	_, warnings := s.preview("nodes: {nuc: {id: WORKER}}")
	require.Less(t, len(warnings[0]), 2500)
	require.NotRegexp(t, "[[:cntrl:]]", warnings[0])
	require.Contains(t, warnings[0], "990 more")
}

func TestPreviewTable_UsesTheNewPolicy(t *testing.T) {
	const table = "nodes: {w: {role: master}}\n"
	s := newLabelledSite(t)
	p, _ := s.preview(table)
	require.False(t, p.next.State.Reassignments.Blocked.Has(condition.RoleMoveManual))
	p, _ = s.preview(table + "p2p.dynamic_roles: false")
	require.True(t, p.next.State.Reassignments.Blocked.Has(condition.RoleMoveManual))

	p, _ = s.preview("p2p.masters: 5")
	policy, err := p.NextPolicy()
	require.NoError(t, err)
	require.Equal(t, 5, policy.MasterCount())
}

func TestRejoiningNodes_AreReplacedMasterAndSuccessor(t *testing.T) {
	s := newLabelledSite(t)
	in := s.SnapshotOf("w").Input(time.Now())
	master, worker := s.ID("m2"), s.ID("w")
	require.Equal(t, []roles.NodeID{master, worker}, rejoiningNodes(in, master, roles.RequestReplace))
	require.Equal(t, []roles.NodeID{worker}, rejoiningNodes(in, master, roles.RequestRemove))
	require.Empty(t, rejoiningNodes(in, s.Join("other", roles.Worker), roles.RequestRemove))
}
