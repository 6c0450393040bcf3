package site

import (
	"crypto/rand"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/lab"
)

// Ben hands three masters over to Anna, as in docs/guides/access.md. She then upgrades them from a file on her laptop.
func TestLongHandover_ClosesEveryWayInAndNeedsOnlyLaptop(t *testing.T) {
	t.Parallel()
	const bensKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ben@laptop"
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 3
	config.Extra = map[string]any{
		"p2p.masters": 3,
		"users":       []any{map[string]any{"name": "ben", "groups": []string{"admin"}, "ssh_authorized_keys": []string{bensKey}}},
	}
	laptop := newConfig(t) // a different token; its agent is killed below
	laptop.NoK3s, laptop.JoinOnly = true, true
	s := startSite(t, 4, config, withoutK3sBinary, withNodeConfig(t, "n4", laptop), withImage(buildImage(t, "v1", nil)))
	masters := []string{"n1", "n2", "n3"}
	s.waitReady(formTimeout, masters...)
	require.NoError(t, s.KillAgent(t.Context(), "n4", unix.SIGKILL))
	shell := func(user, script string) []string {
		return []string{"sh", "-ec", "exec 2>&1; cd /tmp; export XDG_CONFIG_HOME=/tmp/" + user + "; " + script}
	}
	as := func(user string, code int, command string) (out string) {
		t.Helper()
		if args := shell(user, "muster --site home "+command); code == api.ExitOK {
			out = s.run("n4", args...)
		} else {
			out = s.requireExit(code, "n4", args...)
		}
		t.Logf("%s$ muster %s\n%s", user, command, out)
		require.NotRegexp(t, `(?i)\b(fleet|ring|window|bundle|deferred|n/a)s?\b|master/`, out)
		return out
	}
	add := func(user string) string {
		id := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run("n4", shell(user, "muster login")...))
		return "user add " + id + " --role admin --name " + user
	}
	access := func() (a api.Access) {
		require.NoError(t, s.runJSON("n4", &a, shell("anna", "muster --site home user list -o json")...))
		return a
	}

	s.waitOutput(shortTimeout, "", "n1", "sh", "-c", "muster "+add("ben")+" >/tmp/home.json")
	s.runWithStdin("n4", s.run("n1", "cat", "/tmp/home.json"), shell("ben", "muster login - --name home")...)
	as("ben", api.ExitOK, "config show >old.yaml")
	as("ben", api.ExitOK, add("anna")+" >home.json")
	s.run("n4", shell("anna", "muster login home.json --name home")...)
	require.Contains(t, as("ben", api.ExitOK, "config apply old.yaml --yes"), "added user anna")

	as("anna", api.ExitOK, "login --yes")
	as("anna", api.ExitOK, "user list")
	before := access()
	require.Contains(t, as("anna", api.ExitOK, "user remove ben"), "ben@laptop")
	s.waitOutput(shortTimeout, "key is not authorized", "n4", shell("ben", "muster --site home nodes || :")...)
	s.runWithStdin("n4", s.editedConfig("n1", map[string]any{"users": nil}), "sh", "-c", "cat >/tmp/site.yaml")
	as("anna", api.ExitOK, "config apply site.yaml --yes")
	as("anna", api.ExitOK, "token rotate --yes >token.txt")
	as("anna", api.ExitOK, "user list")
	after := access()
	require.Len(t, after.Users, 1)
	require.Empty(t, after.Logins)
	require.True(t, after.TokenSince.After(before.TokenSince))

	filler := make([]byte, 32<<20) // more than any stream's window
	_, _ = rand.Read(filler)
	root := strings.TrimPrefix(buildImage(t, "v2", map[string]string{"usr/lib/filler": string(filler)}), "dir:")
	packed, err := exec.CommandContext(t.Context(), binaries.muster, "image", "pack", "--root", root, "--out", root+".tar").CombinedOutput()
	require.NoError(t, err, "%s", packed)
	s.run("n4", "cp", root+".tar", "/tmp/os.tar")
	as("anna", api.ExitFailed, "rollout start site.yaml")
	as("anna", api.ExitOK, "rollout start os.tar --wait")
	s.waitRows(formTimeout, "all run v2", func(r lab.NodeStatus) bool { return r.Ready && r.ImageVersion == "v2" }, masters...)
	require.Contains(t, as("anna", api.ExitOK, "config apply site.yaml --yes"), "upgrade.release: v2 (anna")
	as("anna", api.ExitOK, "nodes")
	as("anna", api.ExitOK, "why || :")
	s.eventually(formTimeout, "a master knows each node's use of resources", func() error {
		nodes, err := callAgent(s, "n1", api.GetNodes, nil)
		if i := slices.IndexFunc(nodes, func(n api.Node) bool { return n.Usage == nil || n.Usage.Memory == 0 }); i >= 0 {
			return fmt.Errorf("%s has reported none", nodes[i].Hostname)
		}
		return err
	})
}
