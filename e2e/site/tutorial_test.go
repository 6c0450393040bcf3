package site

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/lab"
)

// The commands are the page's, with the replacements that it lists for the lab.
//
// With TUTORIAL_DEBUG=1, the test stops itself when a step fails, and the lab keeps running. Correct the page, and send
// SIGCONT to repeat the step.
func TestReleaseTutorial_RunsTwoShopsAsWritten(t *testing.T) {
	r := startTutorial(t)
	steps, checks := r.read(), r.checks()
	for i := 0; i < len(steps); {
		step := steps[i]
		out, err := r.follow(step)
		isDue := err == nil && len(checks) > 0 && strings.Contains(step.command, checks[0].after)
		if isDue {
			err = checks[0].run()
		}
		if err != nil && os.Getenv("TUTORIAL_DEBUG") != "" {
			t.Logf("step %d failed: %v\nThe shell's home is %s. Continue with `kill -CONT %d`.",
				i, err, r.home, os.Getpid())
			require.NoError(t, unix.Kill(os.Getpid(), unix.SIGSTOP))
			steps = r.read()
			continue
		}
		require.NoError(t, err, step.command)
		assert.Empty(t, step.missingWords(out), "the page shows other output for %s", step.command)
		if i++; isDue {
			checks = checks[1:]
		}
	}
	require.Empty(t, checks, "the page lacks these commands")
}

const tutorialPage = "tutorials/fleet"

// tutorialReader has an empty lab, and a home directory with the tools and the shop example.
type tutorialReader struct {
	*testSite
	t    *testing.T
	home string
	// workDir is where commands run, relative to home.
	workDir string
	// settings is the page's file for shop-1.
	settings string
	// differences and names have pairs of a text on the page and its replacement. The page lists the former.
	differences, names []string
	// boxes has a running box of each shop.
	boxes map[string]string
}

func startTutorial(t *testing.T) *tutorialReader {
	r := &tutorialReader{t: t, home: t.TempDir(), workDir: "shops", boxes: map[string]string{"shop-1": "n1", "shop-2": "n2"}}
	require.NoError(t, os.Mkdir(r.home+"/bin", 0o700))
	for name, target := range map[string]string{
		"muster": binaries.muster, "helm": helmBinary(t), "kubectl": binaries.k3s,
		"crane": findTool(t, cranePackage), "sops": findTool(t, sopsPackage),
	} {
		require.NoError(t, os.Symlink(target, filepath.Join(r.home, "bin", name)))
	}
	const gitConfig = "[user]\nname = Anna\nemail = anna@example.com\n"
	require.NoError(t, os.WriteFile(r.home+"/.gitconfig", []byte(gitConfig), 0o600))
	dir := r.home + "/shops"
	require.NoError(t, process.Run(t.Context(), "env", r.path(), "../fixtures/shop/prepare", dir))
	r.testSite = startSite(t, 0, cloudConfig{}, withAddons(t), withHelm(t), func(o *siteOptions) {
		o.Image = "ocifile:" + dir + "/muster-os-amd64.tar"
	})
	address, err := r.SwitchAddr()
	require.NoError(t, err)
	hour := time.Now().UTC().Hour()
	r.names = []string{
		"SWITCH", address.String(), "2027-01-31", "2999-01-31",
		"02:00-05:00", fmt.Sprintf("%02d:00-%02d:00", (hour+12)%24, (hour+15)%24), // closed, whenever the test runs
		"REPLACE_WITH_THE_CERTIFICATE", strconv.Quote(r.readFile(dir + "/till.crt")),
		"REPLACE_WITH_ITS_KEY", strconv.Quote(r.readFile(dir + "/till.key")),
	}
	return r
}

func (r *tutorialReader) path() string { return "PATH=" + r.home + "/bin:" + os.Getenv("PATH") }

func (r *tutorialReader) readFile(name string) string {
	text, err := os.ReadFile(name)
	require.NoError(r.t, err)
	return string(text)
}

// read returns the page's commands, beginning with those that set up the lab.
func (r *tutorialReader) read() (steps []guideStep) {
	r.differences = nil
	tableRow := regexp.MustCompile("(?m)^\\| `(.+)` \\| `(.+)` \\|$")
	for _, row := range tableRow.FindAllStringSubmatch(r.readFile("../../docs/"+tutorialPage+".md"), -1) {
		r.differences = append(r.differences, row[1:]...)
	}
	for _, step := range readPage(r.t, tutorialPage) {
		switch {
		case step.path != "":
			r.settings = step.content + "upgrade.allow-insecure-registries: true\n"
		case step.heading == "In the lab":
			steps = slices.Insert(steps, 0, step)
		case step.heading == "Open another shop" && strings.Contains(step.command, "flash"):
			steps = append(steps, step, step)
		default:
			steps = append(steps, step)
		}
	}
	return steps
}

func (r *tutorialReader) inLab(text string) string {
	shop := regexp.MustCompile(`shop-\d`).FindString(text)
	text = strings.NewReplacer(r.differences...).Replace(text)
	return strings.NewReplacer(append([]string{"SHOP", shop, "BOX", r.boxes[shop]}, r.names...)...).Replace(text)
}

// shell runs a command in workDir, with the variables of the earlier ones, and returns its combined
// output. A command with input gets a terminal.
func (r *tutorialReader) shell(command, input string) (string, error) {
	const timeout = 3 * readyTimeout // an apply installs PostgreSQL
	ctx, cancel := context.WithTimeout(r.t.Context(), timeout)
	defer cancel()
	script := shellPrelude + "cd ~/" + r.workDir + "\n" + r.inLab(command)
	var out bytes.Buffer
	c := lab.Command{Args: []string{"bash", "-c", script}, Stdout: &out, Stderr: &out, Env: []string{
		"HOME=" + r.home, r.path(), "SHELL=/bin/bash", "SOPS_EDITOR=cp " + r.home + "/typed",
		"XDG_CONFIG_HOME=" + r.home + "/.config", "XDG_CACHE_HOME=" + r.home + "/.cache",
	}}
	if input != "" {
		c.Args = []string{"script", "--quiet", "--return", "--command", script, "/dev/null"}
		c.Stdin = strings.NewReader(input)
	}
	err := r.Run(ctx, lab.Switch, c)
	return out.String(), err
}

// follow carries out a step, and logs it.
func (r *tutorialReader) follow(step guideStep) (out string, err error) {
	if strings.HasPrefix(step.command, "sops") {
		typed := r.settings
		if strings.Contains(step.command, "shop-2") {
			typed = strings.NewReplacer("shop-1", "shop-2", ": 1}", ": 2}").Replace(typed)
		}
		require.NoError(r.t, os.WriteFile(r.home+"/typed", []byte(r.inLab(typed)), 0o600))
	}
	start := time.Now()
	for {
		out, err = r.shell(step.command, step.input)
		if err == nil && !strings.Contains(out, step.until) {
			err = fmt.Errorf("the output lacks %q", step.until)
		}
		if err == nil || !step.repeats || time.Since(start) > 2*readyTimeout {
			break
		}
		hold(r.t, 5*time.Second)
	}
	took := time.Since(start).Round(time.Second)
	r.t.Logf("%s, took %s\n$ %s%s", start.Format(time.TimeOnly), took, step.command, out)
	switch {
	case step.fails && err == nil:
		return out, errors.New("the command has not failed")
	case step.fails && errors.As(err, new(*lab.ExitError)):
		return out, nil
	}
	return out, err
}

// tutorialCheck runs after the next command that contains the text after.
type tutorialCheck struct {
	after string
	run   func() error
}

// checks returns what the test does besides the page's commands, in order.
func (r *tutorialReader) checks() []tutorialCheck {
	const (
		versions = `muster fleet -o json | jq -r 'sort_by(.name)[].summary | "\(.versions | keys[]) \(.application)"'`
		// The secrets, the private keys and the tokens are in no plain file, and Git has everything else.
		findLeftovers = `grep -rlE 'key-of-|PRIVATE KEY|AGE-SECRET' fleet || true; grep -rl muster1- . || true
			git -C fleet status --porcelain`
		listBackedUp  = `ls -d store/backups/*/snapshots/* | cut -d/ -f3 | uniq`
		runPrivileged = `muster --site shop-1 kubeconfig >first.kubeconfig
			{ kubectl --kubeconfig first.kubeconfig -n shop run x --image x --privileged 2>&1 || true; } | grep -o PodSecurity`
		// The forwarder and the ProxyCommand inherit the passphrase, so each of the three commands asks once.
		usePassphrase = `(mkdir ~/locked; cp -r ~/.config/muster ~/locked; cd ~/locked; rm -rf muster/kubernetes
			ssh-keygen -p -f muster/id_ed25519 -N 'open sesame' >/dev/null
			printf '#!/bin/sh\necho >>asked; echo open sesame' >askpass; chmod +x askpass
			export XDG_CONFIG_HOME=$PWD MUSTER_ASKPASS=$PWD/askpass
			muster --site shop-1 kubeconfig >kubeconfig; kubectl --kubeconfig kubeconfig get nodes -o name
			muster --site shop-1 --node $(jq -r .members[0].id ~/shops/fleet/pins/shop-1.json) ssh id -u; wc -l <asked)`
		listSales = "curl -fsS https://%s.tills.example/sales"
		// The spare's database is the only replica.
		readReplica = `kubectl -n shop exec $(kubectl -n shop get pods -l cnpg.io/instanceRole=replica -o name) -c postgres -- \
			psql app -Atc 'SELECT number FROM sales ORDER BY 1'`
		newOS = `muster lab image v2 os && muster image pack --root os --version v2 --out muster-os-amd64.tar &>/dev/null`
		alert = `promtool check rules fleet/alerts.yaml >/dev/null
			until curl -s 127.0.0.1:4852/metrics | grep -c '^muster_site_state.*"healthy"' | grep -x 2; do sleep 1; done`
	)
	return []tutorialCheck{
		{"sales/1", r.prints(findLeftovers, "", listBackedUp, "shop-1\n", runPrivileged, "PodSecurity\n")},
		{"add shop-2", r.prints(usePassphrase, "node/muster-1\n0\n3\n")},
		{"Open shop-2", r.sellAndCutPrimary},
		{"accept shop-2", r.prints(readReplica, "1\n2\n", listBackedUp, "shop-1\nshop-2\n", newOS, "")},
		{"Release v2", r.prints(versions, "v1 v1\nv1 v1\n", findLeftovers, "")},
		{"--now", r.prints(versions, "v2 v2\nv1 v1\n", fmt.Sprintf(listSales, "shop-1"), "[1]\n")},
		{"--listen", r.prints(alert, "2\n")},
	}
}

// prints takes pairs of a command and its exact output. A difference fails the test, but does not end it.
func (r *tutorialReader) prints(pairs ...string) func() error {
	return func() error {
		for pair := range slices.Chunk(pairs, 2) {
			got, err := r.shell(pair[0], "")
			assert.NoError(r.t, err, pair[0])
			assert.Equal(r.t, pair[1], got, pair[0])
		}
		return nil
	}
}

// sellAndCutPrimary pulls the plug of the box that has shop-2's primary database, just after a sale.
func (r *tutorialReader) sellAndCutPrimary() error {
	out, err := r.shell(`curl -fsS -X PUT https://shop-2.tills.example/sales/1 >/dev/null
		KUBECONFIG=$PWD/second.kubeconfig; muster --site shop-2 kubeconfig >$KUBECONFIG
		kubectl -n shop get pods -l cnpg.io/instanceRole=primary --no-headers -o custom-columns=:metadata.name,:spec.nodeName`, "")
	var pod, node string
	if _, scanErr := fmt.Sscan(out, &pod, &node); err != nil || scanErr != nil {
		return fmt.Errorf("find the primary: %w: %s", errors.Join(err, scanErr), out)
	}
	r.names = append(r.names, "muster-2", node, "shop/db-1", "shop/"+pod)
	first, err := r.status("n2")
	if err != nil {
		return err
	}
	box := "n3"
	if first.Hostname == node { // shop-1 uses the same names
		box = "n2"
		r.boxes["shop-2"] = "n3"
	}
	return r.Kill(r.t.Context(), box)
}
