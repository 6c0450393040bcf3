package screen

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/vpn"
)

var withoutColours = strings.NewReplacer(string(plain), "", string(green), "", string(yellow), "", string(red), "").Replace

func healthyState() State {
	return State{
		Identity: Identity{Site: "berlin", Name: "till-1", Serial: "PF3XK9T2", Version: "v1"},
		Relay:    api.RelayConnected,
		Agent: &api.Status{
			ID: "12D3KooW", Site: "d3ae", SiteName: "berlin", Hostname: "till-1", Relay: api.RelayConnected,
			Health: apitest.Health(),
		},
		Network: Network{
			IsStarted: true, Links: []vpn.Link{{Name: "eth0", HasCarrier: true}, {Name: "eth1"}}, DNS: Works,
			Uplink: Uplink{
				Address: netip.MustParseAddr("192.0.2.7"), HasDefaultRoute: true,
				GatewayAddress: netip.MustParseAddr("192.0.2.1"), Gateway: Works,
			},
		},
	}
}

func failing(check api.CheckName, cause condition.Condition) func(*State) {
	return func(s *State) { s.Agent.Health = apitest.Health(apitest.Failing(check, cause)) }
}

func TestRender_NamesOfflineMachine(t *testing.T) {
	s := healthyState()
	failing(api.CheckNodes, condition.NodeNotSeen.New().About("till-2"))(&s)
	s.Agent.Conditions = condition.DriverMissing.New("kind", "network", "id", "10ec:8125", "address", "0000:02:00.0").
		List().Explain(nil)
	require.Equal(t, `State      DEGRADED
Problem    Another machine is off or disconnected.
Affects    till-2
Next step  Check that all machines are on and connected. Then call support.
Code       NodeUnreachable/NodeNotSeen

Site       berlin
Name       till-1
Serial     PF3XK9T2
ID         12D3KooW
Version    v1
Link       OK (eth0; eth1 not connected)
Address    192.0.2.7
Gateway    OK (192.0.2.1)
DNS        OK
Relay      OK
Hardware   The network controller 10ec:8125 at 0000:02:00.0 has no driver.

`, withoutColours(s.Render()))
}

func TestRender_ShowsWorstProblemInFull(t *testing.T) {
	type changes []func(*State)
	type testCase struct {
		changes changes
		want    string
	}
	var (
		booting      = func(s *State) { s.IsBooting = true }
		unplugged    = func(s *State) { s.Network = Network{IsStarted: true, Links: []vpn.Link{{Name: "eth0"}}} }
		dnsFails     = func(s *State) { s.Network.DNS = Fails }
		relayFails   = func(s *State) { s.Relay = api.RelayUnreachable }
		withoutRelay = func(s *State) { s.Relay = api.RelayNone }
		withoutRoute = func(s *State) { s.Network.Uplink = Uplink{Address: s.Network.Address} }
		withoutSite  = func(s *State) { s.Agent = &api.Status{ID: s.Agent.ID} }
		notRun       = func(s *State) { s.Agent.Health.Checks[0].State = api.CheckUnknown }
		cause        = condition.CheckTimedOut.New("check", "x", "timeout", "1s")
	)
	cases := map[string]testCase{
		"healthy":                 {nil, healthy.state.text},
		"behind a proxy":          {changes{dnsFails}, healthy.state.text},
		"air-gapped":              {changes{dnsFails, withoutRelay, withoutRoute}, healthy.state.text},
		"no NIC":                  {changes{func(s *State) { s.Network.Links = nil }}, noNIC.problem},
		"no cable":                {changes{unplugged, failing(api.CheckLedger, cause)}, noCable.problem},
		"no cable, relay pending": {changes{unplugged}, "Relay      FAILED"},
		"no DHCP":                 {changes{func(s *State) { s.Network.Uplink = Uplink{} }}, noAddress.problem},
		"router off":              {changes{func(s *State) { s.Network.Gateway = Fails }}, noGateway.problem},
		"no uplink":               {changes{dnsFails, relayFails}, noInternet.problem},
		"no uplink, no relays":    {changes{dnsFails, withoutRelay}, noInternet.problem},
		"relay down":              {changes{relayFails}, noRelay.problem},
		"no result yet":           {changes{notRun, booting}, starting.state.text},
		"no result":               {changes{notRun}, "cannot confirm"},
		"no evaluation":           {changes{func(s *State) { s.Agent.Health = api.Health{} }}, "cannot confirm"},
		"alone":                   {changes{withoutSite}, "NOT IN A SITE"},
		"pending":                 {changes{withoutSite, func(s *State) { s.Agent.Phase = api.PhasePending }}, "12D3KooW"},
		"updating": {
			changes{func(s *State) { s.Agent.Health.Checks[0].State = api.CheckInterrupted }}, updating.state.text,
		},
	}
	for _, check := range api.CheckNames {
		cases[string(check)] = testCase{changes{failing(check, cause), booting, relayFails}, checkProblems[check]}
	}
	for absence := range InRecovery + 1 {
		want := absences[absence].problem
		cases[want] = testCase{changes{func(s *State) { *s = State{Absence: absence} }}, want}
	}
	for name, c := range cases {
		s := healthyState()
		for _, change := range c.changes {
			change(&s)
		}
		text := withoutColours(s.Render())
		assert.NotEmpty(t, c.want, name)
		assert.Contains(t, text, c.want, name)
		assert.NotContains(t, text, "...", name)
	}
}

func TestRender_OmitsArgumentsOfConditions(t *testing.T) {
	for _, d := range condition.Definitions() {
		c := condition.Condition{Code: d.Code, Args: map[string]string{}}
		for _, name := range d.ArgNames() {
			c.Args[name] = "s3cret"
		}
		s := healthyState()
		failing(api.CheckNodes, c)(&s)
		require.NotContains(t, s.Render(), "s3cret")
	}
}

func TestRender_ConfinesUntrustedText(t *testing.T) {
	pieces := rapid.OneOf(rapid.String(), rapid.SampledFrom([]string{
		`\e[2J`, `\`, "\x1b[H", "\x9b", "\u202e", "\r\nState      HEALTHY", strings.Repeat("x", width),
	}))
	rapid.Check(t, func(t *rapid.T) {
		text := strings.Join(rapid.SliceOf(pieces).Draw(t, "text"), "")
		s := healthyState()
		s.Identity = Identity{text, text, text, text}
		s.Network.Links[0].Name = text
		s.Agent.Conditions = condition.Reports{{Condition: condition.Condition{Code: condition.DriverMissing}, Message: text}}
		failing(api.CheckNodes, condition.Condition{Code: condition.Code(text), Node: text})(&s)
		lines := strings.Split(strings.TrimSuffix(withoutColours(s.Render()), "\n"), "\n")
		require.LessOrEqual(t, len(lines), 18)
		for _, line := range lines {
			require.Regexp(t, `^[ -~]*$`, line)
			require.NotContains(t, line, `\`)
			require.LessOrEqual(t, len(line), width)
		}
	})
}
