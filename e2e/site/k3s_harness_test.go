package site

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/lab"
)

// The nodes of the conformance suite. These are also their names in Kubernetes.
const (
	serverNode = "n1"
	agentNode  = "n2"
)

// conformance is a lab in which the test runs K3s itself. Muster's agent has no configuration and exits at once,
// so it neither causes nor repairs what a check observes.
type conformance struct {
	*testSite
	// root outlives the subtests. It owns the K3s processes.
	root *testing.T
	// env is the environment that Muster's agent would pass on to K3s.
	env []string
}

func newConformance(t *testing.T) *conformance {
	c := &conformance{root: t}
	c.testSite = startSite(t, 2, cloudConfig{}, withAddons(t), func(o *siteOptions) { o.Config, c.env = nil, o.Env })
	return c
}

// check verifies one statement about K3s in a subtest. source names the files of github.com/k3s-io/k3s that it comes
// from. Checks are independent, so each can be selected with -run.
func (c *conformance) check(name, source string, verify func(c *conformance)) {
	c.root.Run(name, func(t *testing.T) {
		t.Attr("source", source)
		verify(&conformance{testSite: &testSite{Lab: c.Lab, t: t}, root: c.root, env: c.env})
	})
}

// errAbsent is wrapped by a known gap's probe when it conclusively finds the behaviour missing.
var errAbsent = errors.New("absent")

// knownGap checks a behaviour that the fake K3s lacks. A real K3s must pass the probe before the timeout. The fake must
// fail it with errAbsent. That needs no waiting, because the probes run last, long after everything that they depend on
// has been created.
func (c *conformance) knownGap(name, source string, probe func(c *conformance) error) {
	c.check(name, source, func(c *conformance) {
		if !binaries.isFake {
			c.eventually(readyTimeout, name, func() error { return probe(c) })
			return
		}
		c.t.Attr("gap", "known") // for the report of `make e2e-k3s`
		var result error
		c.eventually(shortTimeout, "a conclusive probe", func() error {
			if result = probe(c); errors.Is(result, errAbsent) {
				return nil
			}
			return result
		})
		require.ErrorIs(c.t, result, errAbsent, "the fake K3s has this behaviour now: turn the known gap into a check")
		c.t.Log(result)
	})
}

// findText is a probe for a part of a text.
func findText(text, part string) error {
	if !strings.Contains(text, part) {
		return fmt.Errorf("%s is %w", part, errAbsent)
	}
	return nil
}

// findFile is a probe for a file of the server.
func (c *conformance) findFile(path string) error {
	if _, err := os.Lstat(c.hostPath(serverNode, path)); err != nil {
		return fmt.Errorf("%w: %w", errAbsent, err)
	}
	return nil
}

// tryCommand is a probe for a subcommand of K3s, which it runs on the server.
func (c *conformance) tryCommand(args string) error {
	_, err := c.Exec(c.t.Context(), serverNode, strings.Fields("k3s "+args)...)
	if exit := new(lab.ExitError); errors.As(err, &exit) {
		return fmt.Errorf("k3s %s is %w: %w", args, errAbsent, err)
	}
	return err
}

// hostPath returns where the test finds a file of a node.
func (c *conformance) hostPath(node, path string) string {
	for _, dir := range []string{"/etc/rancher", "/var/lib/rancher", "/var/log"} {
		if rest, ok := strings.CutPrefix(path, dir+"/"); ok {
			return filepath.Join(c.NodeDir(node), strings.ReplaceAll(dir[1:], "/", "-"), rest)
		}
	}
	panic(path + " is not in a persistent directory of the node")
}

func (c *conformance) read(node, path string) string {
	c.t.Helper()
	content, err := os.ReadFile(c.hostPath(node, path))
	require.NoError(c.t, err)
	return string(content)
}

// write replaces a file atomically, because K3s may be reading it.
func (c *conformance) write(node, path, content string) {
	c.t.Helper()
	path = c.hostPath(node, path)
	require.NoError(c.t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(c.t, os.WriteFile(path+".tmp", []byte(content), 0o600))
	require.NoError(c.t, os.Rename(path+".tmp", path))
}

func (c *conformance) remove(node, path string) {
	c.t.Helper()
	require.NoError(c.t, os.RemoveAll(c.hostPath(node, path)))
}

// get returns a JSONPath of the objects that args select, or "" if there are none.
func (c *conformance) get(jsonPath string, args ...string) (string, error) {
	return c.kubectlOn(serverNode, append([]string{"get", "--ignore-not-found", "--output", "jsonpath=" + jsonPath}, args...)...)
}

// waitFor waits until get returns want.
func (c *conformance) waitFor(timeout time.Duration, want, jsonPath string, args ...string) {
	c.t.Helper()
	c.eventually(timeout, fmt.Sprintf("%s of %s", jsonPath, strings.Join(args, " ")), func() error {
		got, err := c.get(jsonPath, args...)
		if err == nil && got != want {
			err = fmt.Errorf("got %q, want %q", got, want)
		}
		return err
	})
}

// waitRaw waits until the API server's response for a path contains text.
func (c *conformance) waitRaw(path, text string) {
	c.t.Helper()
	c.waitOutput(shortTimeout, text, serverNode, "k3s", "kubectl", "get", "--raw", path)
}

// k3sProcess is one run of K3s in a node.
type k3sProcess struct {
	node      string
	logOffset int64         // where its output begins in the node's log
	exited    chan struct{} // closed once err is set
	err       error
}

const k3sLog = "/var/log/k3s.log"

// execK3s starts K3s in the cgroups and the cgroup namespace of the node's PID 1, as the node's own processes are.
// Commands that the lab runs from outside are in neither, and two kubelets would remove each other's pods.
const execK3s = `echo $$ >/run/k3s.pid
for group in $(findmnt --raw --noheadings --types cgroup,cgroup2 --output TARGET); do
	if [ -d "$group/init" ]; then group=$group/init; fi
	echo $$ >"$group/cgroup.procs"
done
exec nsenter --cgroup=/proc/1/ns/cgroup k3s "$@"`

func (c *conformance) start(node string, args ...string) *k3sProcess {
	c.t.Helper()
	log, err := os.OpenFile(c.hostPath(node, k3sLog), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	require.NoError(c.t, err)
	p := &k3sProcess{node: node, logOffset: int64(len(c.read(node, k3sLog))), exited: make(chan struct{})}
	command := lab.Command{
		Args: append([]string{"/bin/sh", "-ec", execK3s, "sh"}, args...), Env: c.env, Stdout: log, Stderr: log,
	}
	go func() {
		defer close(p.exited)
		p.err = errors.Join(c.Run(c.root.Context(), node, command), log.Close())
	}()
	c.root.Cleanup(func() { <-p.exited })
	return p
}

// startServer starts the server and waits until its API is ready.
func (c *conformance) startServer(args ...string) *k3sProcess {
	c.t.Helper()
	p := c.start(serverNode, append([]string{"server"}, args...)...)
	c.eventually(readyTimeout, "the API server is ready", func() error {
		select {
		case <-p.exited:
			require.FailNow(c.t, "K3s exited during its start", "%v: %s", p.err, lastLine(c.log(p)))
		default:
		}
		_, err := c.kubectlOn(serverNode, "get", "--raw", "/readyz")
		return err
	})
	return p
}

func lastLine(text string) string {
	text = strings.TrimSpace(text)
	return text[strings.LastIndexByte(text, '\n')+1:]
}

// stop sends SIGTERM unless the process has exited, and waits for its exit.
func (c *conformance) stop(p *k3sProcess) {
	c.t.Helper()
	c.run(p.node, "/bin/sh", "-c", `kill "$(cat /run/k3s.pid)" || true`)
	c.waitExit(p)
}

func (c *conformance) waitExit(p *k3sProcess) {
	c.t.Helper()
	select {
	case <-p.exited:
	case <-time.After(shortTimeout):
		require.FailNow(c.t, "K3s did not exit", lastLine(c.log(p)))
	}
}

// log returns the node's K3s log since the process started.
func (c *conformance) log(p *k3sProcess) string {
	c.t.Helper()
	return c.read(p.node, k3sLog)[p.logOffset:]
}

// waitLog waits until the process has logged a line that contains all parts.
func (c *conformance) waitLog(p *k3sProcess, parts ...string) {
	c.t.Helper()
	c.eventually(shortTimeout, fmt.Sprintf("K3s logs %q", parts), func() error {
		log := c.log(p)
	lines:
		for line := range strings.Lines(log) {
			for _, part := range parts {
				if !strings.Contains(line, part) {
					continue lines
				}
			}
			return nil
		}
		return fmt.Errorf("the last line is: %s", lastLine(log))
	})
}

// registryMirror is a registry on the lab's LAN that has no images, and records the paths that were requested.
type registryMirror struct {
	url       string
	requested sync.Map
}

func (c *conformance) newRegistryMirror() *registryMirror {
	listener, err := c.ListenSwitch(c.t.Context(), ":0")
	require.NoError(c.t, err)
	m := new(registryMirror)
	server := &httptest.Server{Listener: listener, Config: &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			m.requested.Store(r.URL.Path, true)
			http.NotFound(w, r)
		}),
	}}
	server.Start()
	c.t.Cleanup(server.Close)
	m.url = server.URL
	return m
}

func (c *conformance) waitRequest(m *registryMirror, path string) {
	c.t.Helper()
	c.eventually(shortTimeout, "the mirror receives a request", func() error {
		if _, ok := m.requested.Load(path); !ok {
			return fmt.Errorf("no request for %s", path)
		}
		return nil
	})
}
