package scenario

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/deploy/lab"
)

// The commands are those that the tutorial gives for the lab, in the shell that it opens on the switch. Only the
// sources of CloudNativePG's chart and images differ.
//
// With TUTORIAL_DEBUG=1, the test stops itself when a step fails, and the lab keeps running. Correct the page, and send
// SIGCONT to repeat the step.
func TestLongTutorial_RunsThreeShopsAsWritten(t *testing.T) {
	t.Parallel()
	r := startTutorial(t)
	steps, checks := readPage(t, tutorialPage), r.checks()
	for i := 0; i < len(steps); {
		step := steps[i]
		out, err := r.follow(step)
		isDue := err == nil && len(checks) > 0 && strings.Contains(step.command, checks[0].after)
		if isDue {
			err = checks[0].run(out)
		}
		if err != nil && os.Getenv("TUTORIAL_DEBUG") != "" {
			t.Logf("step %d failed: %v\nThe shell's home is %s. Continue with `kill -CONT %d`.",
				i, err, r.home, os.Getpid())
			require.NoError(t, unix.Kill(os.Getpid(), unix.SIGSTOP))
			steps = readPage(t, tutorialPage)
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

// tutorialReader has an empty lab, and a home directory with the tools and a clone of Muster.
type tutorialReader struct {
	*testSite
	t    *testing.T
	home string
}

func startTutorial(t *testing.T) *tutorialReader {
	r := &tutorialReader{t: t, home: t.TempDir()}
	clone, err := filepath.Abs("../..")
	require.NoError(t, err)
	require.NoError(t, errors.Join(os.Mkdir(r.home+"/bin", 0o700), os.Mkdir(r.home+"/shops", 0o700)))
	for name, target := range map[string]string{
		"muster": clone, "bin/muster": binaries.muster, "bin/helm": helmBinary(t), "bin/kubectl": binaries.k3s,
		"bin/crane": findTool(t, cranePackage), "bin/sops": findTool(t, sopsPackage),
		"bin/age-keygen": findTool(t, "filippo.io/age/cmd/age-keygen@v1.3.2"),
	} {
		require.NoError(t, os.Symlink(target, filepath.Join(r.home, name)))
	}
	const gitConfig = "[user]\nname = Anna\nemail = anna@example.com\n"
	require.NoError(t, os.WriteFile(r.home+"/.gitconfig", []byte(gitConfig), 0o600))
	r.testSite = startSite(t, 0, cloudConfig{}, withAddons(t), withHelm(t), withWholeHost)
	return r
}

// shell runs a command in ~/shops, with the variables and functions of the earlier ones, and returns its combined
// output. A command with input gets a terminal.
func (r *tutorialReader) shell(command, input string) (string, error) {
	const timeout = 5 * readyTimeout // the first `muster fleet apply` installs PostgreSQL in all shops
	ctx, cancel := context.WithTimeout(r.t.Context(), timeout)
	defer cancel()
	script := shellPrelude + "cd ~/shops\n" + command
	var out bytes.Buffer
	c := lab.Command{Args: []string{"bash", "-c", script}, Stdout: &out, Stderr: &out, Env: []string{
		"HOME=" + r.home, "PATH=" + r.home + "/bin:" + os.Getenv("PATH"), "SHELL=/bin/bash",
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
	if step.path != "" {
		return "", os.WriteFile(filepath.Join(r.home, "shops", step.path), []byte(step.content), 0o600)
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

// tutorialCheck runs after the next command that contains the text after, and gets that command's output.
type tutorialCheck struct {
	after string
	run   func(out string) error
}

// checks returns what the test does besides the page's commands, in order.
func (r *tutorialReader) checks() []tutorialCheck {
	const (
		versions    = `muster fleet -o json | jq -r 'sort_by(.name) | map(.summary.application) | join(" ")'`
		findSecrets = `grep -rl key-of- fleet factory || true`
		// The spare's database is the only replica.
		readReplica = `export KUBECONFIG=shop-3.kubeconfig
			read -r replica node < <(kubectl -n shop get pods -l cnpg.io/instanceRole=replica --no-headers \
				-o custom-columns=:metadata.name,:spec.nodeName)
			muster lab status | grep $node | cut -d' ' -f1
			kubectl -n shop exec $replica -c postgres -- psql app -Atc 'SELECT item FROM sales'`
		askAsBen = `for shop in shop-1 shop-2 shop-3; do
			XDG_CONFIG_HOME=$PWD/keys/ben muster --site $shop nodes &>/dev/null || echo $?
		done`
	)
	refused := strings.Repeat(fmt.Sprintln(api.ExitRefused), 3)
	return []tutorialCheck{
		{">> app/bundle.yaml", func(string) error { useLocalPostgres(r.t, r.home+"/shops/app"); return nil }},
		{"fleet add", r.prints(findSecrets, "")},
		{"echo $PAYMENT_KEY", matches(`^key-of-shop-1\nkey-of-shop-2\nkey-of-shop-3\n$`)},
		{"fleet apply", r.prints(versions, "v1 v1 v1\n")},
		{"fleet apply", ringsWentInOrder},
		{"read -r pod box", r.prints(versions, "v3 v3 v3\n")},
		{"SELECT item", r.prints("("+readReplica+")", "n5\ncoffee\ntea\n")},
		{"/metrics", matches(`(?s)nodes_ready\{site="shop-3"\} 2\n(.*state="healthy"\} 1\n){3}`)},
		{"keys/ben muster", r.prints("promtool check rules alerts.yaml >/dev/null", "")},
		{"fleet apply", r.prints("muster --sites all user list 2>&1 | grep -cw -e ben -e safe", "3\n")},
		{"keys/ben muster", r.prints(askAsBen, refused)},
	}
}

// prints returns a check that a command succeeds with exactly this output.
func (r *tutorialReader) prints(command, want string) func(string) error {
	return func(string) error {
		got, err := r.shell(command, "")
		if err != nil || got != want {
			return errors.Join(err, fmt.Errorf("%s printed %q, want %q", command, got, want))
		}
		return nil
	}
}

func matches(pattern string) func(string) error {
	return func(out string) error {
		if !regexp.MustCompile(pattern).MatchString(out) {
			return fmt.Errorf("the output does not match %s", pattern)
		}
		return nil
	}
}

// ringsWentInOrder checks the progress lines of `muster fleet apply`.
func ringsWentInOrder(out string) error {
	pilotDone := strings.Index(out, "shop-1: done")
	next := regexp.MustCompile(`shop-[23]: progressing`).FindStringIndex(out)
	if pilotDone < 0 || next == nil || next[0] < pilotDone {
		return errors.New("ring 1 did not begin after ring 0 had finished")
	}
	return nil
}
