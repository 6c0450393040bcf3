package k3s

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/fetch/fetchtest"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
)

var tooEarly = condition.APIServerCertificateNotYetValid.New("time", "2200-01-01 00:00 UTC")

func TestObserver_ReportsClockBeforeCertificateValidity(t *testing.T) {
	server := fetchtest.NewServer(t, 2200)
	for _, role := range []Role{Server, Agent} {
		m := newMachine(t)
		m.write(KubeconfigPath(role), string(kubeapitest.Kubeconfig(t, server, testServerToken)))
		o := &observer{root: m.root, timeout: observeTimeout}
		require.Equal(t, State{Unready: tooEarly}, o.observe(t.Context(), role, "muster-2"), role)
		o.close()
	}
}

func TestWatcher_ReportsClockThatPreventsJoining(t *testing.T) {
	units, systemd := newSystemd(t)
	systemd.unit["MainPID"] = "7"
	w := &watcher{root: systemd.root, units: units}
	o := &observer{root: w.root, timeout: observeTimeout}
	waits := func(server *httptest.Server, after time.Duration) condition.Condition {
		o.clock.lastCheck = o.clock.lastCheck.Add(-after)
		now, _ := w.observe(t.Context(), o, Spec{Role: Agent, NodeName: "muster-2", ServerURL: server.URL}, crashLoop{})
		return now.Unready
	}
	ahead := fetchtest.NewServer(t, 2200)
	require.Equal(t, condition.K3sStarting.New(), waits(ahead, 0), "a node that joins in time asks nobody")
	require.Equal(t, tooEarly, waits(ahead, clockCheckInterval))

	right := httptest.NewTLSServer(http.NotFoundHandler())
	defer right.Close()
	require.Equal(t, tooEarly, waits(right, 0), "it does not ask at each look")
	require.Equal(t, condition.K3sStarting.New(), waits(right, clockCheckInterval))
}

func TestCrashLoop_ReportsCertificateDateError(t *testing.T) {
	_, refused := http.Get(fetchtest.NewServer(t, 2200).URL)
	crashes := crashLoop{count: 1, exitReason: "failed to get CA certs: " + refused.Error()}
	require.Equal(t, condition.K3sCertificateRejected, crashes.condition(Server).Code)
}
