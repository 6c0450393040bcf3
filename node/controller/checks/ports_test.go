package checks

import (
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/node/site"
)

// localApplication has ports on this machine, which is also its only pod.
type localApplication []netprobe.Port

func (a localApplication) Ports() []netprobe.Port          { return a }
func (localApplication) Namespaces() []netprobe.Namespace  { return []netprobe.Namespace{netprobe.Host} }
func (localApplication) UnwritableVolumes() condition.List { return nil }

func TestServices_RequiresOnlyWhatAnsweredInThisRelease(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	at := netip.MustParseAddrPort(l.Addr().String())
	app := localApplication{{Name: "db", ClusterIP: at.Addr(), Number: at.Port()}, {Name: "unused", ClusterIP: at.Addr(), Number: 1}}
	services := &Services{Application: app, Pods: app}
	s := &site.Snapshot{}
	require.Equal(t, api.CheckPassing, services.Probe(t.Context(), s).State)
	require.NoError(t, l.Close())
	for range 2 {
		require.Equal(t, []condition.Code{condition.ServiceUnreachable}, services.Probe(t.Context(), s).Causes.Codes())
	}
	s.RolloutState.Application.Attempt++
	require.Equal(t, api.CheckPassing, services.Probe(t.Context(), s).State)
}

func TestProbePublished_FindsOneDeadReplicaOfThree(t *testing.T) {
	var requests atomic.Int32
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1)%3 == 0 {
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	defer proxy.Close()
	at := netip.MustParseAddrPort(proxy.Listener.Addr().String())
	ports := []netprobe.Port{{Name: "till", Number: at.Port(), Scheme: "http"}}
	for range 3 {
		require.Equal(t, condition.VIPNotAnswering, probePublished(t.Context(), at.Addr(), ports)[0].Code)
	}
}
