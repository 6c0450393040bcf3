package site

import (
	"encoding/json"
	"errors"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/lab"
)

// A laptop that knows only obsolete addresses finds its site by mDNS. The witness then moves and a master is lost, and
// the laptop restores quorum by setting the witness's new address.
func TestLongAddressChange_PeersAreFoundByKey(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.Masters, config.MinimumNodes = true, 1, 2
	server := openWitness(t, t.TempDir(), config.Token)
	config.Witness = server.spec.String()
	laptop := newConfig(t) // a different token; its agent is killed below
	laptop.NoK3s, laptop.JoinOnly = true, true
	s := startSite(t, 3, config, withoutK3sBinary, withNodeConfig(t, "n3", laptop))
	_, stopWitness := s.serveWitness(server, witnessPort)
	s.waitReady(formTimeout, "n1", "n2")
	require.NoError(t, s.KillAgent(t.Context(), "n3", unix.SIGKILL))

	waitForWitness := func(spec string) {
		_, address, _ := strings.Cut(spec, "@")
		for _, name := range []string{"n1", "n2"} {
			s.waitOutput(shortTimeout, "while the witness at "+address, name, "muster", "status")
		}
		s.eventually(shortTimeout, "nothing is pending", func() error { return s.checkNoConditions("n1", "n2") })
	}
	waitForWitness(config.Witness)

	id := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run("n3", "muster", "login"))
	site, err := api.ParseSite([]byte(s.run("n1", "muster", "user", "add", id, "--name", "anna", "--role", "admin")))
	require.NoError(t, err)
	for i := range site.Members {
		site.Members[i].Addresses = []string{"192.0.2.1:4847"}
	}
	file, err := json.Marshal(site)
	require.NoError(t, err)
	require.NoError(t, s.Run(t.Context(), "n3", lab.Command{
		Args: []string{"muster", "login", "-", "--name", "berlin"}, Stdin: strings.NewReader(string(file)),
	}))

	stopWitness()
	spec, _ := s.serveWitness(server, witnessPort+100)
	require.NoError(t, s.Kill(t.Context(), "n2"))
	s.waitOutput(shortTimeout, "WitnessRequired", "n1", "muster", "status", "-o", "json")
	s.runWithStdin("n3", s.editedConfig("n1", map[string]any{"p2p.witness": spec}), "sh", "-c", "cat >/tmp/site.yaml")
	apply := strings.Fields("muster --site berlin config apply --yes /tmp/site.yaml")
	require.Contains(t, s.requireExit(api.ExitTimeout, "n3", apply...), "uses the witness's new address")
	s.eventually(shortTimeout, "n1 commits the new address alone", func() error {
		if got := s.policy("n1").Witness; got != spec {
			return errors.New(got)
		}
		return nil
	})
	s.run("n3", apply...)
	require.NoError(t, s.Start(t.Context(), "n2"))
	s.waitReady(formTimeout, "n1", "n2")
	waitForWitness(spec)
}
