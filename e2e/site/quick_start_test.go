package site

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles/rollout"
)

// fleetWords are what the owner of one site must never read.
var fleetWords = regexp.MustCompile(`(?i)\b(fleet|ring|window|bundle)s?\b`)

// ownerLaptop is a new user's shell on the lab's LAN.
type ownerLaptop struct{ *tutorialReader }

func newOwnerLaptop(t *testing.T, s *testSite) ownerLaptop {
	l := ownerLaptop{&tutorialReader{testSite: s, t: t, home: t.TempDir()}}
	// K3s's kubectl has another default for KUBECONFIG.
	l.requireShell(api.ExitOK, fmt.Sprintf(`mkdir bin .ssh; ln -s %s bin/muster; ln -s %s bin/kubectl
		ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; USER=anna KUBECONFIG=~/.kube/config`,
		binaries.muster, binaries.k3s))
	return l
}

// requireShell runs a command that must have an exit code, and returns its combined output.
func (l ownerLaptop) requireShell(code int, command string) string {
	l.t.Helper()
	out, err := l.shell(command, "")
	l.t.Logf("$ %s\n%s", command, out)
	if exit, ok := errors.AsType[*lab.ExitError](err); ok {
		require.Equal(l.t, code, exit.Code)
	} else {
		require.NoError(l.t, err)
		require.Equal(l.t, api.ExitOK, code)
	}
	assert.Empty(l.t, fleetWords.FindAllString(out, -1), command)
	return out
}

// flash stands for `muster deploy flash`, which TestQuickStart_OneFlashedMachine runs.
func (l ownerLaptop) flash(machines int) {
	config := l.readFile(l.home+"/site.yaml") + "upgrade.soak: 5s\n"
	_, err := l.AddMachines(l.t.Context(), lab.Machines{Count: machines, Config: []byte(config)})
	require.NoError(l.t, err)
}

func TestReleaseQuickStart_RunsAsWritten(t *testing.T) {
	l := newOwnerLaptop(t, startSite(t, 0, cloudConfig{}, withImage(buildImage(t, "v0.1.0", nil))))
	l.differences = []string{"192.168.1.200", labVIP}
	next := strings.TrimPrefix(buildImage(t, "v0.2.0", nil), "dir:")
	l.requireShell(api.ExitOK, "muster image pack --root "+next+" --version v0.2.0 --out muster-os-amd64.tar")

	for _, step := range readPage(t, "tutorials/quick-start") {
		if strings.Contains(step.command, "deploy flash") {
			l.flash(3)
			continue
		}
		out, err := l.follow(step)
		require.NoError(t, err, step.command)
		assert.Empty(t, step.missingWords(out), "the page shows other output for %s", step.command)
		assert.Empty(t, fleetWords.FindAllString(out, -1), step.command)
		assert.Empty(t, apitest.InternalWords(out), step.command)
	}
	_, versions := l.waitRollout("n1", rollout.PhaseDone)
	require.Equal(t, map[string]string{"n1": "v0.2.0", "n2": "v0.2.0", "n3": "v0.2.0"}, versions)
	require.Len(t, l.masters(), 3)
	out := l.requireShell(api.ExitOK, "muster status; muster why; muster rollout status; muster config status; muster user list")
	assert.Empty(t, apitest.InternalWords(out))

	// Much later, the certificate has expired and the first master is dead.
	l.requireShell(api.ExitOK, `file=.config/muster/kubernetes/home.json
		jq -e '.expires' $file; jq '.expires = "2020-01-01T00:00:00Z"' $file >expired; mv expired $file`)
	require.NoError(t, l.Kill(t.Context(), l.byRole()["master/clusterinit"][0]))
	l.eventually(shortTimeout, "kubectl writes without the first master", func() error {
		out, err := l.shell("kubectl --request-timeout 20s annotate --overwrite namespace default survived=yes", "")
		t.Log(out)
		return err
	})
	require.Contains(t, l.requireShell(api.ExitOK, "muster login site.yaml --yes --timeout 2m"), "The site is ")
	l.eventually(shortTimeout, "the list of nodes shows the dead master", func() error {
		_, err := l.shell("muster nodes | grep "+string(condition.TypeNodeUnreachable), "")
		return err
	})
}

func TestLongLogin_PinsOnlyWhatTheOwnerConfirms(t *testing.T) {
	t.Parallel()
	l := newOwnerLaptop(t, startSite(t, 0, cloudConfig{NoK3s: true}, withoutK3sBinary))
	const login = "muster login site.yaml --timeout 2m "
	pins := func() string { return l.readFile(l.home + "/.config/muster/sites/pins/home.json") }
	l.requireShell(api.ExitOK, `muster config init --masters 1 | sed 's/enabled: true/enabled: false/; /pod_security/d' >site.yaml`)
	l.flash(1)
	l.requireShell(api.ExitUsage, login) // there is no terminal
	require.NoDirExists(t, l.home+"/.config/muster/sites")
	l.requireShell(api.ExitOK, login+"--yes")
	require.NoDirExists(t, l.home+"/.kube")

	l.flash(1)
	l.waitReady(formTimeout)
	worker := l.assignments()["n2"]
	onWorker := "muster --node " + worker.Hostname
	require.Contains(t, l.requireShell(api.ExitOK, onWorker+" status -o json | jq .id"), worker.ID)
	require.Contains(t, l.requireShell(api.ExitRefused, onWorker+" token show"), "`muster --site home login`")
	require.NotContains(t, pins(), worker.ID)
	l.requireShell(api.ExitOK, "muster --site home login --yes")
	require.Contains(t, pins(), worker.ID)

	address, err := l.NodeAddr("n2")
	require.NoError(t, err)
	l.requireShell(api.ExitOK, "rm -r .config/muster/sites; "+login+"--yes --address "+address.String())

	// A reinstallation looks like a token holder who poses as the site while that is off.
	before := pins()
	require.NoError(t, l.Kill(t.Context()))
	l.flash(1)
	require.Contains(t, l.requireShell(api.ExitRefused, login+"--yes"), "--replace")
	require.Equal(t, before, pins())
	l.requireShell(api.ExitOK, "muster --site home login --replace --yes; muster nodes")
	require.NotContains(t, pins(), worker.ID)
}
