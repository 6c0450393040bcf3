package scenario

import (
	"encoding/json"
	"errors"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/deploy/lab"
)

// witnessPort leaves the default port of `muster relay` on the switch to other servers.
const witnessPort = 4849

// startFleetRelay runs `muster relay` where every node reaches it, and returns the line for p2p.relays.
func (s *testSite) startFleetRelay(dir, port string) (line string, kill func()) {
	s.t.Helper()
	lines, kill := s.startRelayWith("--state-dir", dir, "--listen", ":"+port)
	return lines.Relay, kill
}

// relayLines are the values for p2p.relays and p2p.witness.
type relayLines struct{ Relay, Witness string }

func (s *testSite) startRelayWith(flags ...string) (out relayLines, kill func()) {
	s.t.Helper()
	return s.startRelayBinary(binaries.muster, flags...)
}

func (s *testSite) startRelayBinary(binary string, flags ...string) (out relayLines, kill func()) {
	s.t.Helper()
	ns, err := s.SwitchNetNS()
	require.NoError(s.t, err)
	args := []string{"--net=" + ns, binary, "relay", "--address", "switch.lab", "-o", "json"}
	cmd := exec.Command("nsenter", append(args, flags...)...)
	stdout, err := cmd.StdoutPipe()
	require.NoError(s.t, err)
	require.NoError(s.t, cmd.Start())
	kill = func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }
	s.t.Cleanup(kill)
	require.NoError(s.t, json.NewDecoder(stdout).Decode(&out))
	return out, kill
}

// The site and the laptop are each behind a symmetric NAT, and nothing is forwarded.
func TestLongFleetRelay_ReachesSiteAndRollsBackLossOfRelays(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 1
	laptop := newConfig(t)
	laptop.NoK3s, laptop.JoinOnly = true, true
	s := startSite(t, 2, config, withoutK3sBinary, withNodeConfig(t, "n2", laptop), func(o *siteOptions) {
		o.NAT = map[string]lab.NAT{"n1": lab.NATSymmetric, "n2": lab.NATSymmetric}
	})
	first, killFirst := s.startFleetRelay(t.TempDir(), "443")
	second, _ := s.startFleetRelay(t.TempDir(), "8443")
	s.waitReady(formTimeout, "n1")
	require.NoError(t, s.KillAgent(t.Context(), "n2", unix.SIGKILL))
	withInput := func(node, input string, args ...string) error {
		var out strings.Builder
		err := s.Run(t.Context(), node, lab.Command{Args: args, Stdin: strings.NewReader(input), Stdout: &out, Stderr: &out})
		t.Logf("%s: %v: %v\n%s", node, args, err, out.String())
		return err
	}
	at := func(args ...string) []string { return append([]string{"muster", "--site", "shop"}, args...) }
	withoutRelays := string(config.yaml(t))
	config.Relays = []string{first, second}
	require.NoError(t, withInput("n1", string(config.yaml(t)), "muster", "config", "apply", "-", "--yes"))

	id := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run("n2", "muster", "login"))
	s.eventually(formTimeout, "the laptop logs in through a relay", func() error {
		file, err := s.Exec(t.Context(), "n1", "muster", "user", "add", id, "--name", "anna", "--role", "admin")
		if err != nil {
			return err
		}
		require.NotContains(t, file, first, "the site file has no password")
		return withInput("n2", file, "muster", "login", "-", "--name", "shop")
	})

	killFirst()
	var rows []api.Node
	require.NoError(t, s.runJSON("n2", &rows, at("nodes", "-o", "json")...))
	require.Len(t, rows, 1)
	s.waitOutput(shortTimeout, "switch.lab:443", "n2", at("why")...)

	// The command loses the site while the configuration is on trial, so only the outcome is checked.
	_ = withInput("n2", withoutRelays, at("config", "apply", "-", "--yes")...)
	s.eventually(5*formTimeout, "the node rolls back and is reachable again", func() error {
		events, err := s.Exec(t.Context(), "n2", at("events")...)
		if err == nil && !strings.Contains(events, "rolling back") {
			err = errors.New(events)
		}
		return err
	})
}
