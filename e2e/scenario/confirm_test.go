package scenario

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

	"github.com/muster-edge/muster/node/api"
)

// The only master is lost twice. The first recovery is confirmed with an SSH key, the second from an admin's laptop.
func TestRecovery_OnAWorkerIsFollowedOnceConfirmed(t *testing.T) {
	t.Parallel()
	key := filepath.Join(t.TempDir(), "id_ed25519")
	require.NoError(t, exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key).Run())
	public, err := os.ReadFile(key + ".pub")
	require.NoError(t, err)
	config, laptop := newConfig(t), newConfig(t)
	config.NoK3s, config.MinimumNodes, laptop.NoK3s, laptop.JoinOnly = true, 3, true, true
	config.Beside = map[string]any{"users": []any{map[string]any{
		"name": "ada", "groups": []string{"admin"}, "ssh_authorized_keys": []string{strings.TrimSpace(string(public))},
	}}}
	s := site(t, 4, config, withoutK3sBinary, nodeConfig(t, "n4", laptop))
	s.waitReady(formTime, "n1", "n2", "n3")
	require.NoError(t, s.KillAgent(t.Context(), "n4", unix.SIGKILL))
	first, workers := s.masters()[0], s.byRole()["worker"]
	second, third := workers[0], workers[1]
	names := s.standings()
	admin := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run("n4", "muster", "login"))
	s.feed("n4", s.run(first, "muster", "operator", "add", admin, "--name", "ada", "--role", "admin"),
		"muster", "login", "-", "--name", "berlin")

	recoverOn := func(node string) (plan api.RecoveryPlan) {
		s.eventually(soonTime, node+" recovers the ledger", func() error {
			return s.askJSON(node, &plan, "muster", "ledger", "recover", "--yes", "-o", "json")
		})
		return plan
	}
	follows := func(node string, generation uint64) {
		s.eventually(soonTime, fmt.Sprint(node, " follows generation ", generation), func() error {
			status, err := s.status(node)
			if err == nil && (status.Generation != generation || !status.Quorum) {
				err = fmt.Errorf("generation %d, quorum %v", status.Generation, status.Quorum)
			}
			return err
		})
	}

	require.NoError(t, s.Kill(t.Context(), first))
	statement := recoverOn(second).Statement
	t.Log(s.waitWhy(soonTime, third, "does not follow it"))
	t.Log(s.waitWhy(soonTime, second, statement))
	require.NoError(t, s.Start(t.Context(), first))
	s.waitWhy(soonTime, first, "does not follow it")
	sign := exec.Command("ssh-keygen", "-Y", "sign", "-n", "muster-recovery", "-f", key)
	sign.Stdin = strings.NewReader(statement + "\n")
	signature, err := sign.Output()
	require.NoError(t, err)
	s.feed(second, string(signature), "muster", "ledger", "confirm", names[second].Hostname, "--signature", "-")
	follows(first, 1)
	follows(third, 1)

	require.NoError(t, s.Kill(t.Context(), second))
	recoverOn(third)
	s.waitWhy(soonTime, first, "does not follow it")
	s.refused(api.ExitRefused, "n4", "muster", "--site", "berlin", "ledger", "confirm", names[first].Hostname)
	t.Log(s.run("n4", "muster", "--site", "berlin", "ledger", "confirm", names[third].Hostname))
	follows(first, 2)
	s.run("n4", "muster", "--site", "berlin", "dns", "set", "after", "192.0.2.1")
}

// approve waits until a node has enrolled, and approves it.
func (s *testSite) approve(master, node string) {
	s.t.Helper()
	s.eventually(formTime, node+" is approved", func() error {
		status, err := s.status(node)
		if err == nil {
			_, err = s.Exec(s.t.Context(), master, "muster", "node", "approve", status.ID)
		}
		return err
	})
}
