package site

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

// The only master is lost twice. The first recovery is confirmed with an SSH key, the second from an admin's laptop.
func TestLongRecovery_OnAWorkerIsFollowedOnceConfirmed(t *testing.T) {
	t.Parallel()
	config, laptop := newConfig(t), newConfig(t)
	config.NoK3s, config.MinimumNodes, laptop.NoK3s, laptop.JoinOnly = true, 3, true, true
	sign := addSSHAdmin(t, &config)
	s := startSite(t, 4, config, withoutK3sBinary, withNodeConfig(t, "n4", laptop))
	s.waitReady(formTimeout, "n1", "n2", "n3")
	require.NoError(t, s.KillAgent(t.Context(), "n4", unix.SIGKILL))
	first, workers := s.masters()[0], s.byRole()["worker"]
	second, third := workers[0], workers[1]
	admin := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run("n4", "muster", "login"))
	s.runWithStdin("n4", s.run(first, "muster", "user", "add", admin, "--name", "ada", "--role", "admin"),
		"muster", "login", "-", "--name", "berlin")

	require.NoError(t, s.Kill(t.Context(), first))
	statement := s.recoverOn(second).Statement
	t.Log(s.waitCondition(shortTimeout, third, condition.RecoveryUnconfirmed))
	t.Log(s.waitWhy(shortTimeout, second, statement))
	require.NoError(t, s.Start(t.Context(), first))
	s.waitCondition(shortTimeout, first, condition.RecoveryUnconfirmed)
	s.runWithStdin(second, sign(statement), "muster", "site", "confirm", "--signature", "-")
	s.waitGeneration(first, 1)
	s.waitGeneration(third, 1)

	require.NoError(t, s.Kill(t.Context(), second))
	s.recoverOn(third)
	s.waitCondition(shortTimeout, first, condition.RecoveryUnconfirmed)
	s.requireExit(api.ExitRefused, "n4", "muster", "--site", "berlin", "login", "--yes")
	t.Log(s.run("n4", "muster", "--site", "berlin", "login", "--replace", "--yes"))
	s.waitGeneration(first, 2)
	s.run("n4", "muster", "--site", "berlin", "site", "dns", "set", "after", "192.0.2.1")
}

// A node that was offline returns to find a master that it has never seen, and a rotated token that it does not have.
func TestLongRecovery_ReachesANodeThatMissedATokenRotation(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 3
	sign := addSSHAdmin(t, &config)
	s := startSite(t, 3, config, withoutK3sBinary)
	s.waitReady(formTimeout)
	master, workers := s.masters()[0], s.byRole()["worker"]
	offline, observer := workers[0], workers[1]
	require.NoError(t, s.Kill(t.Context(), offline))
	added, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	successor := added[0]
	s.waitReady(formTimeout, successor)
	s.run(master, "muster", "token", "rotate", "--yes")
	s.run(master, "muster", "site", "dns", "set", "before", "192.0.2.1")

	require.NoError(t, s.Kill(t.Context(), master))
	s.runWithStdin(successor, sign(s.recoverOn(successor).Statement), "muster", "site", "confirm", "--signature", "-")
	s.waitGeneration(observer, 1)
	require.NoError(t, s.Start(t.Context(), offline))
	s.waitGeneration(offline, 1)
}

// addSSHAdmin adds a member of the group admin to a configuration. It returns a function that signs a recovery's
// statement with that user's SSH key.
func addSSHAdmin(t *testing.T, config *cloudConfig) (sign func(statement string) string) {
	t.Helper()
	key := filepath.Join(t.TempDir(), "id_ed25519")
	require.NoError(t, exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key).Run())
	public, err := os.ReadFile(key + ".pub")
	require.NoError(t, err)
	config.Extra = map[string]any{"users": []any{map[string]any{
		"name": "ada", "groups": []string{"admin"}, "ssh_authorized_keys": []string{strings.TrimSpace(string(public))},
	}}}
	return func(statement string) string {
		command := exec.Command("ssh-keygen", "-Y", "sign", "-n", "muster-recovery", "-f", key)
		command.Stdin = strings.NewReader(statement + "\n")
		signature, err := command.Output()
		require.NoError(t, err)
		return string(signature)
	}
}

// recoverOn recovers the ledger on a node as soon as the node has lost quorum.
func (s *testSite) recoverOn(node string) (plan api.RecoveryPlan) {
	s.t.Helper()
	s.eventually(shortTimeout, node+" recovers the ledger", func() error {
		return s.runJSON(node, &plan, "muster", "site", "recover", "--yes", "-o", "json")
	})
	return plan
}

// waitGeneration waits until a node has quorum in the given ledger generation, that is, after that many recoveries.
func (s *testSite) waitGeneration(node string, number int) {
	s.t.Helper()
	s.eventually(shortTimeout, fmt.Sprint(node, " follows generation ", number), func() error {
		status, err := s.status(node)
		if err == nil && (status.Generation != number || !status.Quorum) {
			err = fmt.Errorf("generation %d, quorum %v", status.Generation, status.Quorum)
		}
		return err
	})
}

// approve waits until a node's agent has started, and approves its ID.
func (s *testSite) approve(master, node string) {
	s.t.Helper()
	s.eventually(formTimeout, node+" is approved", func() error {
		status, err := s.status(node)
		if err == nil {
			_, err = s.Exec(s.t.Context(), master, "muster", "node", "approve", status.ID)
		}
		return err
	})
}
