package site

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// A leaked token is rotated in a running site. Members stay, an offline member catches up, and new nodes need the new
// token.
func TestTokenRotation_OldTokenAdmitsNoNode(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s = true
	s := startSite(t, 3, config)
	s.waitReady(formTimeout)
	before := s.assignments()
	master := s.byRole()["master"][0]
	offline := s.others(master)[0]
	running := s.rows()

	require.NoError(t, s.Kill(t.Context(), offline))
	s.requireExit(4, s.others(master, offline)[0], "muster", "token", "rotate", "--yes")
	token := strings.TrimSpace(s.run(master, "muster", "token", "rotate", "--yes"))
	require.NotEqual(t, config.Token, token)
	require.Equal(t, token, strings.TrimSpace(s.run(master, "muster", "token", "show")))

	// Machines with the old token are only told that it was rotated. Two of them would be enough to form a new site,
	// but they must not.
	added, err := s.Add(t.Context(), 2)
	require.NoError(t, err)
	joiner, other := added[0], added[1]
	for _, name := range added {
		s.waitCondition(shortTimeout, name, condition.TokenReplaced)
	}
	hold(t, 10*time.Second) // long enough for the two to have formed a site
	for _, name := range added {
		status, err := s.status(name)
		require.NoError(t, err)
		require.Empty(t, status.Site)
	}
	require.NoError(t, s.Kill(t.Context(), other))

	require.NoError(t, s.Start(t.Context(), offline))
	s.waitReady(shortTimeout, offline)
	fresh := config
	fresh.Token = token
	require.NoError(t, s.Configure(t.Context(), joiner, fresh.yaml(t)))
	require.NoError(t, s.Restart(t.Context(), joiner))
	s.waitReady(shortTimeout, joiner)
	for name, previous := range running {
		require.Equal(t, before[name], s.assignments()[name], name)
		if name != offline {
			require.Equal(t, previous.AgentPID, s.rows()[name].AgentPID, "%s was restarted", name)
		}
		s.eventually(shortTimeout, name+" keeps the new token for its next reset", func() error {
			info, err := os.Stat(filepath.Join(s.NodeDir(name), "oem", "muster", "token.json"))
			if err == nil && info.Mode().Perm() != 0o600 {
				err = fmt.Errorf("mode %v", info.Mode())
			}
			return err
		})
	}

	// Like every other member, this node still has the old token in its configuration.
	require.NoError(t, s.Wipe(t.Context(), offline))
	require.NoError(t, s.Start(t.Context(), offline))
	s.waitReady(shortTimeout, offline)
	require.NotEqual(t, before[offline].ID, s.assignments()[offline].ID)
	for _, name := range s.names() {
		s.requireClean(map[string]string{"first token": config.Token, "new token": token}, "log of "+name,
			s.agentLog(name))
	}
}

// A revoked node is cut off everywhere within seconds and cannot rejoin after a wipe. A node that was offline meanwhile
// also rejects it.
func TestRevoke_NodeCannotRejoin(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s = true
	s := startSite(t, 4, config)
	s.waitReady(formTimeout)
	before := s.assignments()
	master := s.byRole()["master"][0]
	workers := s.others(master)
	stolen, offline, observer := workers[0], workers[1], workers[2]
	s.run(observer, "ping", "-c", "1", "-w", "10", before[stolen].Address)

	require.NoError(t, s.Kill(t.Context(), offline))
	lastReply := s.startPing(observer, before[stolen].Address)
	revokedAt := time.Now()
	token := strings.TrimSpace(s.run(master, "muster", "node", "revoke", before[stolen].Hostname,
		"--reason", "stolen from the shop", "--yes"))
	s.eventually(shortTimeout, "the mesh carries nothing from "+stolen, func() error {
		if _, err := s.Exec(t.Context(), observer, "ping", "-c", "1", "-W", "1", before[stolen].Address); err == nil {
			return fmt.Errorf("%s still answers %s", stolen, observer)
		}
		return nil
	})
	t.Logf("revocation to last packet: %s", lastReply().Sub(revokedAt).Round(10*time.Millisecond))
	for _, name := range []string{master, observer} {
		s.requireUnlisted(name, before[stolen].ID)
	}
	s.waitWhy(shortTimeout, stolen, "was revoked")

	// A returning node learns of the revocation first.
	require.NoError(t, s.Start(t.Context(), offline))
	s.waitReady(shortTimeout, offline)
	s.requireUnlisted(offline, before[stolen].ID)
	_, err := s.Exec(t.Context(), offline, "ping", "-c", "1", "-W", "1", before[stolen].Address)
	require.Error(t, err)

	// A new identity does not help, because the token was rotated.
	require.NoError(t, s.Wipe(t.Context(), stolen))
	require.NoError(t, s.Start(t.Context(), stolen))
	s.waitCondition(shortTimeout, stolen, condition.TokenReplaced)
	members, err := s.ledger(master, "member/")
	require.NoError(t, err)
	require.Len(t, members, 3)

	// With the new token, the machine joins as a new node with a new address.
	config.Token = token
	require.NoError(t, s.Configure(t.Context(), stolen, config.yaml(t)))
	require.NoError(t, s.Restart(t.Context(), stolen))
	s.waitReady(shortTimeout, stolen)
	again := s.assignments()[stolen]
	require.NotEqual(t, before[stolen].ID, again.ID)
	require.Equal(t, "10.187.0.5", again.Address)
}

// K3s reads its agent token at startup. After the masters' rolling restart, the revoked node's token can no longer
// register a node.
func TestLongRevoke_InvalidatesK3sAgentToken(t *testing.T) {
	t.Parallel()
	s := startFormed(t, threeMastersAndWorker)
	masters, stolen := s.masters(), s.byRole()["worker"][0]
	token := func(name, key string) string {
		full := s.k3sConfig(name)[key].(string)
		return full[strings.LastIndex(full, ":")+1:]
	}
	checkStatus := func(master, token, want string) error {
		out, err := s.Exec(t.Context(), master, "curl", "-sk", "-o", "/dev/null", "-w", "%{http_code}", "-u",
			"node:"+token, "https://127.0.0.1:6443/v1-k3s/client-ca.crt")
		if err == nil && out != want {
			err = fmt.Errorf("%s answers %s, not %s", master, out, want)
		}
		return err
	}
	known := token(stolen, "token")
	for _, master := range masters {
		require.NoError(t, checkStatus(master, known, "200"))
	}
	hostname := s.assignments()[stolen].Hostname
	s.run(masters[0], "muster", "node", "revoke", hostname, "--yes")
	s.waitNodeDeleted(hostname)
	for _, master := range masters {
		s.eventually(readyTimeout, master+" refuses the old agent token", func() error {
			return checkStatus(master, known, "401")
		})
		s.eventually(shortTimeout, master+" takes the new one", func() error {
			return checkStatus(master, token(masters[0], "agent-token"), "200")
		})
	}
	s.waitReady(readyTimeout, masters...)
	for _, master := range masters {
		require.Equal(t, 1, strings.Count(s.run(master, "muster", "logs", "events"), "K3s restarted"), master)
		require.Len(t, s.etcdMemberIDs(master), len(masters))
	}
	// At startup K3s compares its files with the datastore, which still has the original token.
	require.NoError(t, s.Restart(t.Context(), masters[0]))
	s.waitReady(readyTimeout, masters...)
	require.NoError(t, checkStatus(masters[0], known, "401"))
	require.NoError(t, checkStatus(masters[0], token(masters[0], "agent-token"), "200"))
}

// requireUnlisted asserts that a node does not list id as a member.
func (s *testSite) requireUnlisted(name, id string) {
	s.t.Helper()
	list, err := s.ListNodes(s.t.Context(), name)
	require.NoError(s.t, err)
	require.NotEmpty(s.t, list)
	for _, row := range list {
		require.NotEqual(s.t, id, row.ID, "%s lists it", name)
	}
}
