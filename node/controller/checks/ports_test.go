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

// serveInTurn starts an HTTP server that cycles through the status codes.
func serveInTurn(t *testing.T, codes ...int) netip.AddrPort {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(codes[int(requests.Add(1)-1)%len(codes)])
	}))
	t.Cleanup(server.Close)
	return netip.MustParseAddrPort(server.Listener.Addr().String())
}

func TestProbePublished_FindsOneBadReplica(t *testing.T) {
	for _, test := range []struct {
		replicas []int
		want     condition.Code
	}{
		{[]int{200, 200, 502}, condition.VIPNotAnswering},
		{[]int{200, 503}, condition.ServiceFailing},
		{[]int{200, 404}, condition.ServiceFailing},
		{[]int{500, 200}, condition.ServiceFailing},
		{[]int{200, 401}, ""},
		{[]int{404, 404}, ""},
	} {
		at := serveInTurn(t, test.replicas...)
		ports := []netprobe.Port{{Name: "till", Number: at.Port(), Scheme: "http"}}
		require.Equal(t, test.want, probePublished(t.Context(), at.Addr(), ports)[0].Code, test.replicas)
	}
}

func TestServices_FailsWhenAPortAnswersWorseThanBefore(t *testing.T) {
	at := serveInTurn(t, 404, 503, 404, 200, 404, 500, 200)
	app := localApplication{{Name: "till", ClusterIP: at.Addr(), Number: at.Port(), Scheme: "http"}}
	services := &Services{Application: app, Pods: app}
	for i, passes := range []bool{true, false, true, true, false, false, true} {
		require.Equal(t, passes, services.Probe(t.Context(), &site.Snapshot{}).State.IsOK(), "probe %d", i)
	}
}
