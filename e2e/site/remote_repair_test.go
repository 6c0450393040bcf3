package site

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/lab"
)

// printedCommand matches a command in a remedy, and captures its arguments.
var printedCommand = regexp.MustCompile("`muster ([^`]+)`")

// shopLaptop runs commands on the lab's switch.
type shopLaptop struct {
	lab       *lab.Lab
	configDir string
}

// run runs muster, and returns its combined output.
func (l shopLaptop) run(ctx context.Context, input, args string) (string, error) {
	var out strings.Builder
	err := l.lab.Run(ctx, lab.Switch, lab.Command{
		Args: append([]string{binaries.muster}, strings.Fields(args)...), Env: []string{"XDG_CONFIG_HOME=" + l.configDir},
		Stdin: strings.NewReader(input), Stdout: &out, Stderr: &out,
	})
	if err != nil {
		err = fmt.Errorf("%w: %s", err, &out)
	}
	return out.String(), err
}

// remoteShop is the site "shop": masters on Muster's OS without any login, a relay, and the admin anna.
type remoteShop struct {
	*testSite
	laptop shopLaptop
}

func startRemoteShop(t *testing.T, boxes int, kubernetes bool, change ...siteOption) *remoteShop {
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes, config.Masters = !kubernetes, boxes, boxes-1
	k3s := withoutK3sBinary
	if kubernetes {
		k3s = withRealPods
	}
	s := &remoteShop{testSite: startSite(t, boxes, config, append(change, k3s, withImage(buildImage(t, "v1", nil)))...)}
	address, err := s.SwitchAddr()
	require.NoError(t, err)
	s.laptop = shopLaptop{s.Lab, t.TempDir()}
	s.muster(api.ExitOK, config.Token, "relay allow shop")
	s.muster(api.ExitOK, "", "relay add r1 "+address.String())
	installation, err := s.laptop.run(t.Context(), "", "relay export r1")
	require.NoError(t, err)
	relay, _ := s.installRelay(binaries.muster, installation, t.TempDir(), "443")
	config.Relays = []string{relay.Relay}
	for _, name := range s.names() {
		require.NoError(t, s.Wipe(t.Context(), name))
		require.NoError(t, s.Configure(t.Context(), name, config.yaml(t)))
	}
	require.NoError(t, s.Start(t.Context()))
	s.waitReady(readyTimeout)
	for _, name := range s.names() {
		s.waitBooted(name, "v1 from active")
	}
	// A revision gives the nodes their 00_machine.yaml, and the state of their configuration.
	config.Extra = map[string]any{"upgrade": map[string]any{"drain_timeout": "7m"}}
	out, err := s.applyConfig("n1", config.yaml(t))
	require.NoError(t, err, out)
	s.logIn(s.laptop, "anna")
	return s
}

func (s *remoteShop) addAdmin(name string) (_ shopLaptop, key string) {
	laptop := shopLaptop{s.Lab, s.t.TempDir()}
	return laptop, s.logIn(laptop, name)
}

func (s *remoteShop) logIn(laptop shopLaptop, name string) (key string) {
	ctx := s.t.Context()
	out, err := laptop.run(ctx, "", "login")
	require.NoError(s.t, err)
	key = regexp.MustCompile(`12D3Koo\w+`).FindString(out)
	s.eventually(shortTimeout, name+" logs in", func() error {
		file, err := s.Exec(ctx, "n1", "muster", "user", "add", key, "--name", name, "--role", "admin")
		if err == nil {
			_, err = laptop.run(ctx, file, "login - --name shop")
		}
		return err
	})
	s.waitOutput(shortTimeout, key, "n1", "cat", "/oem/muster-disk/rescue.json")
	return key
}

// listedAs returns an error unless `muster fleet` shows the shop in that state.
func (s *remoteShop) listedAs(ctx context.Context, state fleet.State) (reason string, _ error) {
	out, _ := s.laptop.run(ctx, "", "fleet --all -o json") // it has the error
	var rows []fleet.Row
	err := json.NewDecoder(strings.NewReader(out[max(0, strings.Index(out, "[")):])).Decode(&rows)
	if err != nil || len(rows) != 1 || rows[0].State != state {
		return "", fmt.Errorf("the laptop sees %s", out)
	}
	return rows[0].Reason, nil
}

// muster runs a command on anna's laptop, and checks its exit code.
func (s *remoteShop) muster(code int, input, args string) string {
	s.t.Helper()
	out, err := s.laptop.run(s.t.Context(), input, args)
	s.t.Logf("$ muster %s\n%s", args, out)
	if code == api.ExitOK {
		require.NoError(s.t, err)
	} else {
		require.ErrorContains(s.t, err, fmt.Sprint("exit status ", code))
	}
	return out
}

// requireLockOut checks that remove ends a laptop's session on n1, and prevents the next.
func (s *remoteShop) requireLockOut(laptop shopLaptop, ssh string, remove func()) {
	s.t.Helper()
	ended := make(chan error, 1)
	go func() {
		_, err := laptop.run(s.t.Context(), "", ssh+" trap 'echo ended >/run/session' HUP; echo open >/run/session; sleep 600")
		ended <- err
	}()
	s.waitOutput(shortTimeout, "open", "n1", "cat", "/run/session")
	remove()
	s.waitOutput(shortTimeout, "ended", "n1", "cat", "/run/session")
	require.Error(s.t, <-ended)
	_, err := laptop.run(s.t.Context(), "", ssh+" true")
	require.Error(s.t, err)
}

func TestLongRemoteRepair_NeedsOnlyAnAdminsKey(t *testing.T) {
	t.Parallel()
	systemtest.Needs(t, "ssh")
	s, ctx := startRemoteShop(t, 3, false), t.Context()
	rows := s.rows()
	on := func(name string) string { return "--site shop --node " + rows[name].Hostname + " " }
	bob, bobKey := s.addAdmin("bob")
	carol, carolKey := s.addAdmin("carol")

	require.Contains(t, s.muster(api.ExitOK, "", on("n1")+"ssh --ssh-option RequestTTY=force echo $(id -u) $(tty)"), "0 /dev/pts")
	require.True(t, json.Valid([]byte(s.muster(api.ExitOK, "", on("n1")+"os status -o json"))))
	s.muster(api.ExitOK, "", on("n1")+"os rollback --dry-run")
	s.muster(api.ExitUsage, "", on("n1")+"os reset") // unconfirmed
	s.requireLockOut(bob, on("n1")+"ssh", func() { s.run("n2", "muster", "user", "remove", "bob") })
	// A machine that loses power before it has saved the removal misses it, like one that is off. That is carol's case.
	s.waitOutput(shortTimeout, `"removed":["`+bobKey, "n1", "cat", "/oem/muster-disk/rescue.json")

	t.Log("n1 loses its identity and the spare")
	s.run("n1", "sh", "-ec", "cd /usr/local/.muster; rm spare/identity.json@*; : >identity.json; sync -f .")
	require.NoError(t, s.Restart(ctx, "n1"))
	s.waitOutput(shortTimeout, "identity", "n1", "cat", "/run/muster/agent-error")
	s.run("n1", "sh", "-c", "setsid muster internal rescue >/var/log/rescue.log 2>&1 &") // as its timer does
	var reason string
	s.eventually(shortTimeout, "rescue mode is listed", func() (err error) {
		reason, err = s.listedAs(ctx, fleet.StateRescue)
		return err
	})
	require.Contains(t, s.muster(api.ExitOK, "", "fleet"), "identity.json")
	remedies := printedCommand.FindAllStringSubmatch(reason, 2)
	login, reset := remedies[0][1], remedies[1][1]
	require.Contains(t, s.muster(api.ExitOK, "id", login), "uid=0")
	_, err := bob.run(ctx, "id", login)
	require.Error(t, err)
	s.requireLockOut(carol, login, func() {
		require.NoError(t, os.WriteFile(s.laptop.configDir+"/muster/sites/deny.txt", []byte(carolKey+"\n"), 0o600))
		s.muster(api.ExitOK, "", "relay sync")
	})
	s.muster(api.ExitOK, "", reset+" --yes")
	s.waitOutput(shortTimeout, `"reset":true`, "n1", "cat", "/run/muster/boot.json") // a lab has no recovery system to go on

	t.Log("n3 is the only survivor")
	require.NoError(t, s.Kill(ctx, "n1", "n2"))
	s.eventually(readyTimeout, "the ledger is recovered", func() error {
		out, err := s.laptop.run(ctx, "", on("n3")+"site recover --yes")
		t.Log(out)
		return err
	})
	s.waitOutput(shortTimeout, "", "n3", "muster", "site", "dns", "set", "till.test", "10.1.0.1")
}
