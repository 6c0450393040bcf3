package checks

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/host"
)

type fakeDriverHost struct {
	found []host.PCIController
	busy  bool
}

func (h *fakeDriverHost) DriverlessControllers() ([]host.PCIController, bool) {
	return h.found, !h.busy
}

func TestDriversCheck_NamesController(t *testing.T) {
	h := &fakeDriverHost{found: []host.PCIController{{Kind: "network", ID: "10ec:8125", Address: "0000:02:00.0"}}}
	d := &Drivers{Host: h}
	want := condition.DriverMissing.New("kind", "network", "id", "10ec:8125", "address", "0000:02:00.0").List()
	require.Equal(t, want, reconcile(t, d, nil))

	h.found, h.busy = nil, true
	require.Equal(t, want, reconcile(t, d, nil))
	h.busy = false
	require.Empty(t, reconcile(t, d, nil))
}
