package coordinator

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// slotArgs holds k3s-agent.args by configuration slot.
type slotArgs map[string]string

func (a slotArgs) Configuration(_ decisions.View, slot string, _ bool) (trial.Document, error) {
	return trial.Document{Text: []byte("#cloud-config\nk3s-agent.args: [" + a[slot] + "]")}, nil
}

func TestTaintSync_RequiresTaintsOfBothRevisions(t *testing.T) {
	sync := &TaintSync{WorkerTaints: flags.ParseTaints("own:NoSchedule"), Secrets: slotArgs{
		"a": "--node-taint=old:NoSchedule, --node-taint=both:NoSchedule", "b": "--node-taint=both:NoSchedule",
	}}
	for _, c := range []struct{ target, lastGood, known, required string }{
		{"", "", "own:NoSchedule", "own:NoSchedule"},
		{"b", "", "both:NoSchedule,old:NoSchedule", "both:NoSchedule"},
		{"b", "a", "both:NoSchedule,old:NoSchedule", "both:NoSchedule"},
		{"a", "b", "both:NoSchedule,old:NoSchedule", "both:NoSchedule"},
		{"b", "b", "both:NoSchedule", "both:NoSchedule"},
	} {
		got, err := sync.siteTaints(&site.Snapshot{Configuration: roles.Configuration{Target: c.target, LastGood: c.lastGood}})
		require.NoError(t, err)
		require.Equal(t, flags.ParseTaints(c.known), flags.ParseTaints(flags.FormatTaints(got.Known)), c)
		require.Equal(t, c.required, flags.FormatTaints(got.Required), c)
	}
}
