package site

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/lab"
)

// n1 and n2 form the site. n3 is the laptop, and has an idle agent that wants K3s.
func TestLongIPv6Only_FormsSiteAndReportsWhatDoesNotWork(t *testing.T) {
	t.Parallel()
	idle, config := newConfig(t), newConfig(t)
	idle.JoinOnly, config.NoK3s, config.MinimumNodes = true, true, 2
	s := startSite(t, 3, idle, withoutK3sBinary)
	for _, name := range []string{"n1", "n2", "n3"} {
		require.NoError(t, s.KillAgent(t.Context(), name, unix.SIGKILL))
		s.run(name, "ip", "-4", "address", "flush", "dev", "eth0")
		if name != "n3" {
			require.NoError(t, s.Configure(t.Context(), name, config.yaml(t)))
		}
		require.NoError(t, s.Start(t.Context(), name))
	}
	s.waitWhy(shortTimeout, "n1", "only link-local addresses (on eth0)")

	for i, name := range []string{"n1", "n2", "n3"} {
		s.run(name, "ip", "address", "add", fmt.Sprintf("fd00:6::%d/64", i+1), "dev", "eth0", "nodad")
	}
	s.waitReady(formTimeout, "n1", "n2")
	s.waitFailedChecks("n1")
	require.NotContains(t, s.waitWhy(shortTimeout, "n1"), "link-local")
	s.waitWhy(shortTimeout, "n3", "pods have only IPv4 addresses")
	s.waitPaths("n1", "n2", "direct")
	for _, address := range []string{"10.187.0.1", "10.187.0.2"} {
		s.waitOutput(shortTimeout, " 0% packet loss", "n1", "ping", "-c", "1", "-s", "2000", address)
	}

	id := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run("n3", "muster", "login"))
	file := s.run(s.masters()[0], "muster", "user", "add", id, "--name", "anna", "--role", "viewer")
	login := lab.Command{Args: []string{"muster", "login", "-", "--name", "shop"}}
	s.eventually(shortTimeout, "the laptop logs in", func() error {
		login.Stdin = strings.NewReader(file)
		return s.Run(t.Context(), "n3", login)
	})
	require.Contains(t, s.run("n3", "muster", "--site", "shop", "nodes", "-o", "wide"), "10.187.0.2")
}
