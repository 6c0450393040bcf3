package checks

import (
	"context"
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
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// localApplication has ports on this machine, which is also its only pod.
type localApplication []netprobe.Port

func (a localApplication) Ports() []netprobe.Port          { return a }
func (localApplication) Namespaces() []netprobe.Namespace  { return []netprobe.Namespace{netprobe.Host} }
func (localApplication) UnwritableVolumes() condition.List { return nil }

func (localApplication) Requests(context.Context, *site.Snapshot) ([]netprobe.Port, error) {
	return nil, nil
}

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

type endpoints []k3s.Endpoint

func (e endpoints) Endpoints(context.Context, netprobe.Backend) ([]k3s.Endpoint, error) {
	return e, nil
}

func TestRequester_FindsWhatFailsARequest(t *testing.T) {
	closed := netip.MustParseAddrPort("127.0.0.1:1")
	good := k3s.Endpoint{Address: serveInTurn(t, 200), Pod: "a", Node: "n1"}
	bad := k3s.Endpoint{Address: serveInTurn(t, 500), Pod: "b", Node: "n2"}
	for name, c := range map[string]struct {
		at         netip.AddrPort
		isDeclared bool
		pods       endpoints
		want       condition.Code
	}{
		"it works":                {good.Address, true, nil, ""},
		"one bad replica":         {serveInTurn(t, 200, 200, 500), true, endpoints{good, bad}, condition.PodsFailRequests},
		"a proxy has no route":    {serveInTurn(t, 404), true, endpoints{good}, condition.ServiceFailing},
		"no pods":                 {closed, true, nil, condition.ServiceWithoutPods},
		"only the pods answer":    {closed, true, endpoints{good}, condition.ServiceNotForwarded},
		"an unused port":          {closed, false, nil, ""},
		"no page at the root":     {serveInTurn(t, 404), false, nil, ""},
		"500 from the very first": {bad.Address, false, endpoints{bad}, condition.PodsFailRequests},
	} {
		port := netprobe.Port{
			ClusterIP: c.at.Addr(), Number: c.at.Port(), Scheme: "http", IsDeclared: c.isDeclared, Backend: netprobe.Backend{Service: "till"},
		}
		r := Requester{c.pods}.Send(t.Context(), &site.Snapshot{}, []netprobe.Port{port})[0]
		require.Equal(t, c.want, r.Problem.Code, name)
		if c.want == condition.PodsFailRequests {
			require.Equal(t, "b", r.Problem.Args["pod"])
			require.Equal(t, []string{"n2"}, r.FailingOn)
		}
	}
}

func TestRequester_RefusesLocalAddressesAndHostNames(t *testing.T) {
	at := serveInTurn(t, 200)
	for _, text := range []string{"127.0.0.1", "::ffff:127.0.0.1", "::1", "0.0.0.0", "169.254.169.254", "fe80::1", "lb.example"} {
		address, _ := netip.ParseAddr(text)
		port := netprobe.Port{Addresses: []netip.Addr{address}, Number: at.Port(), Scheme: "http", IsDeclared: true}
		r := Requester{}.Send(t.Context(), &site.Snapshot{}, []netprobe.Port{port})[0]
		require.Equal(t, condition.ProbeRefused, r.Problem.Code, text)
	}
}

func TestAddressOf_GoesTheWayThatClientsDo(t *testing.T) {
	ip := netip.MustParseAddr
	master, worker, virtual, own := ip("10.1.0.1"), ip("10.1.0.2"), ip("192.0.2.10"), ip("192.0.2.20")
	lan := controllertest.NewLANSite(t)
	lan.Join("w", roles.Worker)
	lan.Publish("m1", site.Facts{Hostname: "m1", LANs: controllertest.Prefixes("192.0.2.0/24")})
	s := lan.SnapshotOf("m1")
	s.OnMesh = true
	s.State.Addresses = map[roles.NodeID]netip.Addr{lan.ID("m1"): master, lan.ID("w"): worker}
	status := func(all ...netip.Addr) netprobe.Port { return netprobe.Port{Addresses: all} }
	for name, c := range map[string]struct {
		port             netprobe.Port
		withVIP, without netip.Addr
	}{
		"unpublished":     {netprobe.Port{ClusterIP: own}, own, own},
		"MetalLB":         {status(own), own, own},
		"ServiceLB":       {status(master, worker), virtual, master},
		"only on workers": {status(worker), worker, worker},
		"a NodePort":      {netprobe.Port{IsNodePort: true}, virtual, master},
		"a host port":     {netprobe.Port{}, virtual, netip.Addr{}},
	} {
		s.State.Policy.VIP = virtual
		require.Equal(t, c.withVIP, addressOf(s, c.port), name)
		s.State.Policy.VIP = netip.Addr{}
		require.Equal(t, c.without, addressOf(s, c.port), name)
	}
}
