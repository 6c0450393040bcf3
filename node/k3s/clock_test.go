package k3s

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/internal/fetch/fetchtest"
	"github.com/muster-edge/muster/node/k3s/kubeapi/kubeapitest"
)

const tooEarly = "this machine's clock is before 2200-01-01 00:00 UTC, when the server's certificate begins: " +
	fetch.ClockHint

func TestANodeWhoseClockIsBeforeItsCertificatesSaysSo(t *testing.T) {
	server := fetchtest.NewServer(t, 2200)
	for _, role := range []Role{Server, Agent} {
		m := newMachine(t)
		m.write(Kubeconfig(role), string(kubeapitest.Kubeconfig(t, server, testServerToken)))
		o := &observer{root: m.root, timeout: observeTimeout}
		require.Equal(t, State{Waiting: tooEarly}, o.look(t.Context(), role, "muster-2"), role)
		o.close()
	}
}

func TestANodeThatCannotJoinForItsClockSaysSo(t *testing.T) {
	units, systemd := newSystemd(t)
	systemd.unit["MainPID"] = "7"
	w := &watcher{root: systemd.root, units: units}
	o := &observer{root: w.root, timeout: observeTimeout}
	waits := func(server *httptest.Server, after time.Duration) string {
		o.dates.asked = o.dates.asked.Add(-after)
		now, _ := w.look(t.Context(), o, Spec{Role: Agent, NodeName: "muster-2", Join: server.URL}, ends{})
		return now.Waiting
	}
	ahead := fetchtest.NewServer(t, 2200)
	require.Equal(t, noCertificates, waits(ahead, 0), "a node that joins in time asks nobody")
	require.Equal(t, tooEarly, waits(ahead, datesPause))

	right := httptest.NewTLSServer(http.NotFoundHandler())
	defer right.Close()
	require.Equal(t, tooEarly, waits(right, 0), "it does not ask at each look")
	require.Equal(t, noCertificates, waits(right, datesPause))
}

func TestAK3sThatEndsForTheDatesOfACertificateIsNotBlamedOnASetting(t *testing.T) {
	_, refused := http.Get(fetchtest.NewServer(t, 2200).URL)
	said := ends{count: 1, words: "failed to get CA certs: " + refused.Error()}.sentence(Server)
	require.Contains(t, said, fetch.ClockHint)
	require.NotContains(t, said, "k3s.args")
}
