package site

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
	"github.com/muster-edge/muster/lab"
)

// witnessPort leaves the default port of `muster relay` on the switch to other servers.
const witnessPort = 4849

// startFleetRelay creates a relay on a laptop, and installs it where every node reaches it.
func (s *testSite) startFleetRelay(laptop, port string) (out relayLines, kill func()) {
	s.t.Helper()
	s.run(laptop, "muster", "relay", "add", "r"+port, "switch.lab:"+port)
	return s.installRelay(binaries.muster, s.run(laptop, "muster", "relay", "export", "r"+port), s.t.TempDir(), port)
}

// relayLines are the values for p2p.relays and p2p.witness.
type relayLines struct{ Relay, Witness string }

// installRelay runs `muster relay` on the switch.
func (s *testSite) installRelay(binary, installation, dir, port string) (out relayLines, kill func()) {
	s.t.Helper()
	ns, err := s.SwitchNetNS()
	require.NoError(s.t, err)
	cmd := exec.Command("nsenter", "--net="+ns, binary, "relay", "--installation=-", "--state-dir", dir,
		"--listen", ":"+port, "-o", "json")
	cmd.Stdin = strings.NewReader(installation)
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
	first, killFirst := s.startFleetRelay("n2", "443")
	second, _ := s.startFleetRelay("n2", "8443")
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
	config.Relays = []string{first.Relay, second.Relay}
	require.NoError(t, withInput("n2", config.Token, "muster", "relay", "allow", "shop"))
	require.NoError(t, withInput("n1", string(config.yaml(t)), "muster", "config", "apply", "-", "--yes"))

	id := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run("n2", "muster", "login"))
	s.eventually(formTimeout, "the laptop logs in through a relay", func() error {
		file, err := s.Exec(t.Context(), "n1", "muster", "user", "add", id, "--name", "anna", "--role", "admin")
		if err != nil {
			return err
		}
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
		events, err := s.Exec(t.Context(), "n2", at("logs", "events")...)
		if err == nil && !strings.Contains(events, "rolling back") {
			err = errors.New(events)
		}
		return err
	})
}
