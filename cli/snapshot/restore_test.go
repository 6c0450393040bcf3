package snapshot

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

func TestMain(m *testing.M) { clitest.Main(m, NewCommand) }

const twoLineKey = "AGE-SECRET-KEY-1NEW\nAGE-SECRET-KEY-1OLD"

// serveBackupNode serves a worker whose backup opens with twoLineKey, and whose site trusts one SSH key.
func serveBackupNode(t *testing.T, trusted ssh.PublicKey) (runDir string, confirmed *atomic.Bool) {
	t.Helper()
	confirmed = new(atomic.Bool)
	site := generations.Site{ID: "5a17e", Generation: 1 << 32}
	statement := generations.Statement{Site: site, Node: "12D3KooWnode"}
	return clitest.ServeHandlers(t, []api.Handler{
		api.Handle(api.RestoreSnapshot, func(_ context.Context, req api.RestoreRequest) (api.Restore, error) {
			if req.Key != twoLineKey {
				return api.Restore{Locked: true}, nil
			}
			return api.Restore{Step: roles.RestoreStarted, NodeID: statement.Node, Statement: statement.String()}, nil
		}),
		api.Handle(api.GetStatus, func(context.Context, api.Empty) (api.Status, error) {
			return api.Status{Role: roles.Master, Quorum: true}, nil
		}),
		api.Handle(api.GetRecovery, func(context.Context, api.Empty) (api.Recovery, error) {
			return api.Recovery{Site: site.ID, Generation: site.Generation, Node: statement.Node}, nil
		}),
		api.Handle(api.ConfirmRecovery, func(_ context.Context, req api.Confirmation) (api.Empty, error) {
			err := statement.Verify(req.Signature, []ssh.PublicKey{trusted})
			confirmed.Store(err == nil)
			return nil, err
		}),
		api.Handle(api.GetRestore, func(context.Context, api.Empty) (api.Restore, error) {
			return api.Restore{Step: roles.RestoreDone}, nil
		}),
	}), confirmed
}

// serveSSHAgent serves the keys to one client, on a socket in dir that $SSH_AUTH_SOCK names.
func serveSSHAgent(t *testing.T, dir string, keys []any) {
	t.Helper()
	keyring := agent.NewKeyring()
	for _, key := range keys {
		require.NoError(t, keyring.Add(agent.AddedKey{PrivateKey: key}))
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "unix", filepath.Join(dir, "ssh"))
	require.NoError(t, err)
	t.Setenv("SSH_AUTH_SOCK", listener.Addr().String())
	var serving sync.WaitGroup
	serving.Go(func() {
		if conn, err := listener.Accept(); err == nil {
			defer conn.Close()
			_ = agent.ServeAgent(keyring, conn) // it ends with EOF
		}
	})
	t.Cleanup(func() {
		require.NoError(t, listener.Close())
		serving.Wait()
	})
}

func TestClusterRestore_ConfirmsWithSSHAgentOrSaysHow(t *testing.T) {
	owner, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	trusted, err := ssh.NewPublicKey(&owner.PublicKey)
	require.NoError(t, err)
	_, other, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	for name, c := range map[string]struct {
		keys      []any
		confirmed bool
	}{
		"no agent":       {},
		"an empty agent": {keys: []any{}},
		"an unknown key": {keys: []any{other}},
		"a trusted key":  {keys: []any{other, owner}, confirmed: true},
	} {
		t.Run(name, func(t *testing.T) {
			runDir, confirmed := serveBackupNode(t, trusted)
			t.Setenv("SSH_AUTH_SOCK", "")
			if c.keys != nil {
				serveSSHAgent(t, runDir, c.keys)
			}
			r := clitest.Run(t, twoLineKey+"\n", "snapshot", "restore", "daily", "-y", "-o", "json", "--run-dir", runDir)
			require.Equal(t, api.ExitOK, r.Code, r.Stderr)
			var result api.Restore
			require.NoError(t, json.Unmarshal([]byte(r.Stdout), &result))
			require.Equal(t, roles.RestoreDone, result.Step)
			require.Equal(t, c.confirmed, confirmed.Load(), r.Stderr)
			require.Equal(t, c.confirmed, result.Statement == "")
		})
	}
}

func TestClusterRestore_PrintsProgressWithoutRemedies(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	cause := condition.DatastoreUnreachable.New().Report(nil)
	var hasReported atomic.Bool
	runDir := clitest.ServeHandlers(t, []api.Handler{
		api.Handle(api.RestoreSnapshot, func(context.Context, api.RestoreRequest) (api.Restore, error) {
			return api.Restore{Step: roles.RestoreStarted}, nil
		}),
		api.Handle(api.GetStatus, func(context.Context, api.Empty) (api.Status, error) {
			return api.Status{Conditions: condition.Reports{cause}}, nil
		}),
		api.Handle(api.GetRestore, func(context.Context, api.Empty) (api.Restore, error) {
			if hasReported.Swap(true) {
				return api.Restore{Step: roles.RestoreDone}, nil
			}
			return api.Restore{Step: roles.RestoreStarted}, nil
		}),
	})
	r := clitest.Run(t, "", "snapshot", "restore", "daily", "--yes", "--run-dir", runDir)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Contains(t, r.Stderr, cause.Message+"\n")
}
