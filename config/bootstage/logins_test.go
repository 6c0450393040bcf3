package bootstage

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/internal/systemtest"
)

const (
	opsKeys        = "/run/muster-keys/ops"
	annKey, bobKey = "ssh-ed25519 AAAA ann", "ssh-ed25519 BBBB bob"
)

func opsWith(keys ...string) string {
	return fmt.Sprintf("users: [{name: ops, ssh_authorized_keys: ['%s']}]\n", strings.Join(keys, "', '"))
}

func (n *node) requireRejected() {
	state, err := n.machine.Store.Read()
	require.NoError(n.t, err)
	require.NotNil(n.t, state.Rejected)
	require.Equal(n.t, condition.ConfigStepFailed, state.Rejected.Reason.Code)
}

// meta-balena#2530
func TestMachine_RemovesKeyWithoutReboot(t *testing.T) {
	n := newNode(t, t.TempDir(), opsWith(annKey))
	// The UID depends on who runs the test, because the owners of existing homes are avoided.
	account := regexp.MustCompile(`(?m)^ops:x:(\d+):`).FindStringSubmatch(n.read("/etc/passwd"))
	require.NotNil(t, account)
	logout := "loginctl terminate-user " + account[1]
	n.write(recoveryConfig, "")
	n.apply(opsWith(annKey, bobKey), true)
	require.Equal(t, annKey+"\n"+bobKey+"\n", n.read(opsKeys))
	require.Contains(t, n.read(recoveryConfig), bobKey)
	require.NotContains(t, strings.Join(n.commands, "\n"), logout)

	n.apply(opsWith(annKey), true)
	require.Equal(t, annKey+"\n", n.read(opsKeys))
	require.NotContains(t, n.read(recoveryConfig), bobKey)
	require.Contains(t, strings.Join(n.commands, "\n"), logout)
	require.Equal(t, 1, n.boots)
}

func TestMachine_ChangesAccountsWithoutReboot(t *testing.T) {
	systemtest.Needs(t, "root")
	const sshd = "/etc/ssh/sshd_config.d/05-muster-logins.conf"
	n := newNode(t, t.TempDir(), "users: [{name: ops, groups: [admin], passwd: $6$a$b}, {name: root, passwd: $6$a$c}]")
	require.Contains(t, n.read(sshd), "Match User ops")
	n.apply("users: [{name: ops, shell: /bin/zsh}]", true)
	require.Contains(t, n.read("/etc/passwd"), "ops:x:1000:1000::/home/ops:/bin/zsh\n")
	require.Contains(t, n.read("/etc/group"), "admin:x:900:\n")
	require.NotContains(t, n.read("/etc/shadow"), "$6$")
	require.NotContains(t, n.read(sshd), "ops")

	n.apply("", true)
	for name, content := range accountFiles {
		require.Equal(t, content, n.read(name))
	}
	require.Equal(t, 1, n.boots)
}

func TestMachine_RollsBackFailedUserChange(t *testing.T) {
	n := newNode(t, t.TempDir(), opsWith(annKey))
	before := n.state()
	n.apply("users: [{name: ops, primary_group: missing}, {name: bob, ssh_authorized_keys: ["+bobKey+"]}]", true)
	n.requireRejected()
	require.Equal(t, before, n.state())
	require.Equal(t, 1, n.boots)
}

func TestMachine_CompletesUserChangeAfterAgentCrash(t *testing.T) {
	const before, after = "users: [{name: ops, groups: [admin], ssh_authorized_keys: [" + annKey + "]}, {name: eve}]",
		"users: [{name: ops, ssh_authorized_keys: [" + bobKey + "]}]"
	want := newNode(t, t.TempDir(), after).state()
	for ops, crashed := 0, true; crashed; ops++ {
		n := newNode(t, memoryDir(t), before)
		crashed = n.losesPower(ops, func() { n.apply(after, true) })
		n.startAgent() // no boot resets the account files
		require.Equal(t, want, n.state(), "after %d operations", ops)
	}
}

func TestMachine_LeavesUnchangedUsersAlone(t *testing.T) {
	n := newNode(t, t.TempDir(), "users: [{name: ops}]")
	n.write("/etc/shadow", strings.Replace(n.read("/etc/shadow"), "ops:!", "ops:$6$own$password", 1))
	n.startAgent()
	n.apply("users: [{name: ops, ssh_authorized_keys: [a]}, {name: bob}]", true)
	require.Contains(t, n.read("/etc/shadow"), "ops:$6$own$password")
}

func TestMachine_RemovesKeyWhileKeyServerIsDown(t *testing.T) {
	const fetched = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, fetched)
	}))
	defer server.Close()
	n := newNode(t, t.TempDir(), opsWith(annKey))
	n.machine.Runner.HTTP = server.Client()
	n.apply(opsWith(annKey, server.URL), true)
	server.Close()
	n.apply(opsWith(server.URL), true)
	require.Regexp(t, "^"+fetched+` \S+\n$`, n.read(opsKeys))
	n.apply(opsWith(bobKey), true)
	require.Equal(t, bobKey+"\n", n.read(opsKeys))
}

func TestMachine_RejectsKeyRemovalWhileFileIsIgnored(t *testing.T) {
	n := newNode(t, t.TempDir(), opsWith(annKey))
	n.write("/oem/95_app.yaml", "#clod-config\nruncmd: []")
	n.apply(opsWith(annKey, bobKey), true)
	n.apply(opsWith(bobKey), true)
	n.requireRejected()
	require.Equal(t, annKey+"\n"+bobKey+"\n", n.read(opsKeys))
}

func TestMachine_RemovesUserWhoReplacedAuthorizedKeys(t *testing.T) {
	n := newNode(t, t.TempDir(), opsWith(annKey))
	require.NoError(t, os.MkdirAll(n.root+"/home/ops/.ssh/authorized_keys", 0o700))
	n.apply("", true)
	require.NotContains(t, n.read("/etc/passwd"), "ops")
}

func (n *node) advanceKeys(text string) {
	plan, err := n.planner.Plan(context.Background(), trial.Document{Text: []byte(header + text)}, true)
	require.NoError(n.t, err)
	require.NoError(n.t, n.machine.AdvanceKeys(context.Background(), plan.Config))
}

func TestMachine_ReplacesKeyBeforeTheRebootAndDespiteItsRollback(t *testing.T) {
	n := newNode(t, t.TempDir(), "users: [{name: ops, ssh_authorized_keys: ["+annKey+"]}, {name: eve, passwd: $6$a$b}]")
	n.write(recoveryConfig, "")
	next := opsWith(bobKey) + "runcmd: [date]"
	for _, event := range []func(){func() { n.advanceKeys(next) }, n.boot, func() { n.apply(next, false) }} {
		event()
		require.Equal(t, bobKey+"\n", n.read(opsKeys))
		require.Contains(t, n.read("/etc/shadow"), "eve:!")
		require.NotContains(t, n.read(recoveryConfig), annKey)
	}
	n.apply(opsWith(annKey), true)
	require.NoError(t, n.machine.AdvanceKeys(t.Context(), nil))
	require.Equal(t, annKey+"\n", n.read(opsKeys))
}

func TestMachine_KeepsKeyUntilItsReplacementCanLogIn(t *testing.T) {
	n := newNode(t, t.TempDir(), opsWith(annKey))
	for _, next := range []string{
		opsWith(annKey), opsWith("github:bob"), "users: [{name: bob, ssh_authorized_keys: [" + bobKey + "]}]\n",
	} {
		n.advanceKeys(next + "runcmd: [date]")
		require.Equal(t, annKey+"\n", n.read(opsKeys))
		require.NotContains(t, strings.Join(n.commands, "\n"), "terminate-user")
	}
}
