package site

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/lab"
)

// revocationTimeout bounds how long a removed user keeps access.
const revocationTimeout = 10 * time.Second

// A laptop behind symmetric NAT has exactly its user's permissions, and loses access within seconds of the user's
// removal.
func TestRemoteAccess_EnforcesUserPermissions(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 3
	laptop := newConfig(t) // a different token; its agent is killed below
	laptop.NoK3s, laptop.JoinOnly = true, true
	s := startSite(t, 4, config, withoutK3sBinary, withNodeConfig(t, "n4", laptop), func(o *siteOptions) {
		o.NAT = map[string]lab.NAT{"n4": lab.NATSymmetric}
	})
	nodes := []string{"n1", "n2", "n3"}
	s.waitReady(formTimeout, nodes...)
	require.NoError(t, s.KillAgent(t.Context(), "n4", unix.SIGKILL))
	at := func(args ...string) []string { return append([]string{"muster", "--site", "berlin"}, args...) }

	id := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run("n4", "muster", "login"))
	require.NotEmpty(t, id)
	master := s.masters()[0]
	add := []string{"muster", "user", "add", id, "--name", "anna", "--role", "viewer"}
	var file string
	s.eventually(shortTimeout, "every node knows operators", func() (err error) {
		file, err = s.Exec(t.Context(), master, add...)
		return err
	})
	require.NotContains(t, file, config.Token)
	var out bytes.Buffer
	require.NoError(t, s.Run(t.Context(), "n4", lab.Command{
		Args: []string{"muster", "login", "-", "--name", "berlin"}, Stdin: strings.NewReader(file), Stdout: &out,
	}))
	require.Contains(t, out.String(), "anna")

	var rows []api.Node
	require.NoError(t, s.runJSON("n4", &rows, at("nodes", "-o", "json")...))
	require.Len(t, rows, 3)
	for _, name := range nodes {
		s.waitFailedChecks(name)
	}
	for _, command := range []string{
		"nodes", "nodes -o wide", "why", "status", "logs events", "site ledger role/", "config status",
		"site dns list", "rollout status",
		"rollout history", "user list",
	} {
		s.run("n4", at(strings.Fields(command)...)...)
	}
	for _, command := range []string{"token show", "config undo --yes", "logs audit", "site dns set a.example 192.0.2.1"} {
		require.Contains(t, s.requireExit(4, "n4", at(strings.Fields(command)...)...), "anna has the role viewer")
	}

	// Address individual nodes, including one that is reachable only through another.
	worker := s.byRole()["worker"][0]
	require.NoError(t, s.Partition(t.Context(), []string{"n4"}, []string{worker}))
	for _, name := range nodes {
		var status api.Status
		hostname := s.assignments()[name].Hostname
		require.NoError(t, s.runJSON("n4", &status, at("--node", hostname, "status", "-o", "json")...))
		require.Equal(t, hostname, status.Hostname)
	}

	s.run(master, "muster", "user", "remove", "anna")
	s.eventually(revocationTimeout, "the site does not answer anna", func() error {
		_, err := s.Exec(t.Context(), "n4", at("nodes")...)
		var exit *lab.ExitError
		if errors.As(err, &exit) && exit.Code == api.ExitRefused {
			return nil
		}
		return fmt.Errorf("it ends with %w", errors.Join(err, errors.New("another exit code")))
	})

	var all []string // any node may have served the request
	for _, name := range nodes {
		var log []api.AuditEntry
		require.NoError(t, json.Unmarshal([]byte(s.run(name, "muster", "logs", "audit", "-o", "json")), &log))
		for _, e := range log {
			all = append(all, fmt.Sprintf("%s %s %s", e.User, e.Route, e.Outcome))
		}
	}
	for _, line := range []string{
		"root POST /v1/users done", "anna GET /v1/nodes done", "anna GET /v1/token refused",
		"anna POST /v1/configuration refused", "anna PUT /v1/dns/{name} refused", "root DELETE /v1/users/{id} done",
	} {
		require.Contains(t, all, line)
	}
}

// kubectl on a laptop uses the same path, with the user's current permissions.
func TestLongRemoteAccess_KubectlFollowsCurrentRole(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 2
	laptop := newConfig(t)
	laptop.NoK3s, laptop.JoinOnly = true, true
	s := startSite(t, 3, config, withRealPods, withNodeConfig(t, "n3", laptop), func(o *siteOptions) {
		o.NAT = map[string]lab.NAT{"n3": lab.NATSymmetric}
	})
	nodes := []string{"n1", "n2"}
	s.waitReady(readyTimeout, nodes...)
	require.NoError(t, s.KillAgent(t.Context(), "n3", unix.SIGKILL))
	s.waitPodConnectivity(nodes...)
	master := s.masters()[0]

	ids := map[string]string{}
	as := func(name string, args ...string) []string {
		return append([]string{"env", "HOME=/tmp/" + name}, args...)
	}
	grant := func(name, role string) (file string) {
		s.eventually(shortTimeout, "every node knows operators", func() (err error) {
			file, err = s.Exec(t.Context(), master, "muster", "user", "add", ids[name], "--name", name, "--role", role)
			return err
		})
		return file
	}
	for name, role := range map[string]string{"anna": "viewer", "bert": "viewer"} {
		s.run("n3", "mkdir", "/tmp/"+name)
		ids[name] = regexp.MustCompile(`12D3Koo\w+`).FindString(s.run("n3", as(name, "muster", "login")...))
		require.NoError(t, s.Run(t.Context(), "n3", lab.Command{
			Args: as(name, "muster", "login", "-", "--name", "berlin"), Stdin: strings.NewReader(grant(name, role)),
		}))
		s.run("n3", as(name, "sh", "-c", "muster --site berlin kubeconfig > ~/berlin")...)
	}
	kubectl := func(args ...string) (string, error) {
		return s.Exec(t.Context(), "n3", as("anna", append([]string{"k3s", "kubectl", "--kubeconfig", "/tmp/anna/berlin"}, args...)...)...)
	}
	// waitCanI waits a few seconds at most for `kubectl auth can-i` to print want. The certificate stays the same.
	waitCanI := func(want string, run func(...string) (string, error), args ...string) {
		s.eventually(revocationTimeout, fmt.Sprintf("%s: %s", strings.Join(args, " "), want), func() error {
			out, err := run(append([]string{"auth", "can-i"}, args...)...) // "no" exits non-zero
			if !strings.HasPrefix(out, want) {
				return fmt.Errorf("it says %q: %w", out, errors.Join(err, errors.New("another answer")))
			}
			return nil
		})
	}

	waitCanI("yes", kubectl, "list", "nodes")
	out, err := kubectl("get", "nodes", "-o", "name")
	require.NoError(t, err)
	require.Len(t, strings.Fields(out), 2)
	out, err = kubectl("auth", "whoami")
	require.NoError(t, err)
	require.Contains(t, out, "muster:"+ids["anna"])
	_, err = kubectl("delete", "daemonset", "echo")
	require.Error(t, err, "a viewer")

	grant("anna", "admin")
	waitCanI("yes", kubectl, "*", "*")
	out, err = kubectl("exec", "daemonset/echo", "--", "/pod", "get", "http://localhost:8080/")
	require.NoError(t, err)
	require.NotEmpty(t, out)
	_, err = kubectl("logs", "daemonset/echo")
	require.NoError(t, err)
	_, err = kubectl("create", "clusterrolebinding", "forever", "--clusterrole=cluster-admin", "--serviceaccount=default:default")
	require.NoError(t, err)

	grant("anna", "viewer")
	waitCanI("no", kubectl, "*", "*")
	waitCanI("yes", kubectl, "list", "nodes")
	s.waitOutput(shortTimeout, "ClusterRoleBinding forever (ServiceAccount default/default)", master, "muster", "logs", "events")

	// Anna's certificate stays valid for the rest of the hour, and Bert's forwarder still reaches Kubernetes.
	grant("anna", "admin")
	waitCanI("yes", kubectl, "*", "*")
	var anna, bert struct {
		Certificate, CA, Key string
		Port                 int
	}
	require.NoError(t, s.runJSON("n3", &anna, "cat", "/tmp/anna/.config/muster/kubernetes/berlin.json"))
	require.NoError(t, s.runJSON("n3", &bert, "cat", "/tmp/bert/.config/muster/kubernetes/berlin.json"))
	// Both use the same port on this machine, so make sure that the listener is Bert's.
	s.run("n3", "pkill", "-f", "kubernetes-forward")
	s.eventually(shortTimeout, "his way is open", func() error {
		_, err := s.Exec(t.Context(), "n3", as("bert", "k3s", "kubectl", "--kubeconfig", "/tmp/bert/berlin", "version")...)
		return err
	})
	for name, text := range map[string]string{"/tmp/crt": anna.Certificate, "/tmp/key": anna.Key, "/tmp/ca": anna.CA} {
		for _, node := range []string{"n3", master} {
			require.NoError(t, s.Run(t.Context(), node, lab.Command{Args: []string{"tee", name}, Stdin: strings.NewReader(text)}))
		}
	}
	asAnna := []string{"k3s", "kubectl", "--client-certificate", "/tmp/crt", "--client-key", "/tmp/key"}
	viaBert := slices.Concat(asAnna, []string{
		"--certificate-authority", "/tmp/ca", "--server", fmt.Sprintf("https://127.0.0.1:%d", bert.Port),
	})
	kubectlViaBert := func(args ...string) (string, error) {
		return s.Exec(t.Context(), "n3", slices.Concat(viaBert, args)...)
	}
	kubelet := func() error { // the kubelet's port is reachable from the LAN
		_, err := s.Exec(t.Context(), master, slices.Concat(asAnna, []string{
			"--insecure-skip-tls-verify", "--server", "https://127.0.0.1:10250", "get", "--raw", "/pods",
		})...)
		return err
	}
	waitCanI("yes", kubectlViaBert, "*", "*")
	require.NoError(t, kubelet())
	watch := make(chan error, 1)
	go func() {
		_, err := s.Exec(t.Context(), "n3", "sh", "-c", strings.Join(viaBert, " ")+" get namespaces --watch >/tmp/watch")
		watch <- err
	}()
	s.eventually(shortTimeout, "she watches", func() error {
		_, err := s.Exec(t.Context(), "n3", "test", "-s", "/tmp/watch")
		return err
	})
	s.run(master, "muster", "user", "remove", "anna")
	waitCanI("no", kubectlViaBert, "*", "*")
	waitCanI("no", kubectlViaBert, "list", "pods")
	s.eventually(revocationTimeout, "the kubelet refuses her", func() error {
		if kubelet() == nil {
			return errors.New("it still answers")
		}
		return nil
	})
	select { // Kubernetes authorizes a watch only when it starts
	case err := <-watch:
		t.Logf("the watch ended: %v", err)
	case <-time.After(shortTimeout):
		require.Fail(t, "what she watches ends")
	}
	s.eventually(revocationTimeout, "nothing of her own leads to Kubernetes any more", func() error {
		if _, err := kubectl("get", "nodes"); err == nil {
			return errors.New("it still answers")
		}
		return nil
	})
}
