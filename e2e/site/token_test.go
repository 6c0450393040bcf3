package site

import (
	"crypto/rand"
	"encoding/base32"
	"encoding/base64"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// A node with a different token is invisible, even on the same LAN.
func TestToken_NodeWithOtherTokenIsInvisible(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s = true
	foreign := newConfig(t)
	foreign.NoK3s = true
	s := startSite(t, 3, config, withNodeConfig(t, "n3", foreign))
	s.waitReady(formTimeout, "n1", "n2")

	// Add a node with the right token, to show that discovery has had enough time.
	added, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.waitReady(formTimeout, added...)
	s.requireSees("n1", "n1", "n2", added[0])
	s.requireSees("n2", "n1", "n2", added[0])
	s.requireSees("n3", "n3")

	s.waitCondition(shortTimeout, "n3", condition.TooFewNodes)
	why := s.why("n3")
	secrets := map[string]string{"network token": config.Token, "foreign token": foreign.Token}
	requireNoLeak(t, secrets, "why", why)
	for _, name := range []string{"n1", "n2", "n3"} {
		s.requireClean(secrets, "log of "+name, s.agentLog(name))
	}
}

// requireSees asserts that a node's agent lists exactly these nodes.
func (s *testSite) requireSees(name string, others ...string) {
	s.t.Helper()
	list, err := s.ListNodes(s.t.Context(), name)
	require.NoError(s.t, err)
	var got, want []string
	for _, row := range list {
		got = append(got, row.ID)
	}
	rows := s.rows()
	for _, other := range others {
		want = append(want, rows[other].ID)
	}
	require.ElementsMatch(s.t, want, got, "whom %s sees", name)
}

func TestToken_AgentRejectsTruncatedToken(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	fullToken := config.Token
	config.Token = fullToken[:len(fullToken)-7]
	s := startSite(t, 1, config)
	out := s.requireExit(2, "n1", "muster", "agent")
	require.Contains(t, out, "network_token")
	require.Regexp(t, `checksum|length|encoding`, out)
	requireNoLeak(t, map[string]string{"network token": fullToken}, "the refusal", out)
	require.NoDirExists(t, filepath.Join(s.NodeDir("n1"), "usr-local", ".muster"))

	// The agent started at boot rejects it too.
	s.eventually(shortTimeout, "the agent at boot refuses too", func() error {
		if log := s.agentLog("n1"); log == "" {
			return fmt.Errorf("its log is empty")
		}
		if pid := s.rows()["n1"].AgentPID; pid != 0 {
			return fmt.Errorf("it runs as process %d", pid)
		}
		return nil
	})
	s.requireClean(map[string]string{"network token": fullToken}, "log", s.agentLog("n1"))
}

// A token from a Kairos cloud-config still works.
func TestToken_SiteFormsWithEdgeVPNToken(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Token = edgeVPNToken()
	config.NoK3s = true
	s := startSite(t, 2, config)
	s.waitReady(formTimeout)
	require.Len(t, s.byRole()["master"], 1)
	require.Len(t, s.byRole()["worker"], 1)
	s.requireOneSite(2)
	for _, name := range []string{"n1", "n2"} {
		s.requireClean(map[string]string{"network token": config.Token}, "log of "+name, s.agentLog(name))
	}
}

// edgeVPNToken returns a token like that of `edgevpn -g -b`: base64 YAML with random 43-character base32 keys.
func edgeVPNToken() string {
	key := func() string {
		raw := make([]byte, 27)
		_, _ = rand.Read(raw) // never fails (crypto/rand)
		return base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(raw)[:43]
	}
	yaml := fmt.Sprintf(`otp:
  dht:
    interval: 9000
    key: %s
    length: 43
  crypto:
    interval: 9000
    key: %s
    length: 43
room: %s
rendezvous: %s
mdns: %s
max_message_size: 20971520
`, key(), key(), key(), key(), key())
	return base64.StdEncoding.EncodeToString([]byte(yaml))
}
