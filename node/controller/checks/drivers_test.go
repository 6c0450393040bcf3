package checks

import (
	"strings"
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

func TestDriversCheck_NamesControllerAndPrintsItOnce(t *testing.T) {
	h := &fakeDriverHost{found: []host.PCIController{{Kind: "network", ID: "10ec:8125", Address: "0000:02:00.0"}}}
	var consoles strings.Builder
	d := &Drivers{Host: h, Consoles: &consoles}
	want := condition.DriverMissing.New("kind", "network", "id", "10ec:8125", "address", "0000:02:00.0").List()
	require.Equal(t, want, reconcile(t, d, nil))
	require.Equal(t, want, reconcile(t, d, nil))
	require.Equal(t, 1, strings.Count(consoles.String(), "10ec:8125"))

	h.found, h.busy = nil, true
	require.Equal(t, want, reconcile(t, d, nil))
	h.busy = false
	require.Empty(t, reconcile(t, d, nil))
}
