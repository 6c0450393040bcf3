package site

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/roles/rollout"
)

// dnsProbe resolves a name on every node, and logs the answers to a file that survives reboots.
const dnsProbe = `
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: dns-probe}
spec:
  selector: {matchLabels: {app: dns-probe}}
  template:
    metadata: {labels: {app: dns-probe}}
    spec:
      tolerations: [{operator: Exists}]
      containers:
      - name: probe
        image: muster.test/pod:1
        args: [resolve, kubernetes.default.svc.cluster.local., /log/dns-probe.log]
        volumeMounts: [{name: log, mountPath: /log}]
      volumes: [{name: log, hostPath: {path: /var/log}}]
`

// The first upgraded master applies a CoreDNS manifest with a new tag, while the other nodes still run the old OS image
// and the site has no registry. With a real K3s in K3S_BIN, K3S_NEXT_BIN names a later release, with its air-gap archive
// in the same directory.
func TestReleaseRollout_AirGappedK3sUpgradeKeepsClusterDNS(t *testing.T) {
	for name, moreMasters := range map[string]int{"one master": 0, "three masters": 2} {
		t.Run(name, func(t *testing.T) {
			config := newConfig(t)
			config.MinimumNodes, config.Masters = 3, moreMasters
			files, size := nextK3s(t), 0
			for _, content := range files {
				size += len(content)
			}
			next := buildImage(t, "v2", files)
			// The lab sizes the disk for three slots of the first image.
			first := buildImage(t, "v1", map[string]string{"usr/lib/padding": strings.Repeat("\x00", size/2)})
			s := startSite(t, 3, config, withRealPods, withImage(first))
			s.waitReady(readyTimeout)
			s.waitFormed(readyTimeout, "n1")
			require.NoError(t, s.apply(dnsProbe))
			master := s.masters()[0]
			s.placeCoreDNS(master)
			before := s.coreDNSImage()
			s.waitDNSAnswers()

			start := time.Now()
			s.startRollout(master, next)
			s.releaseCoreDNS(before)
			s.waitRollout(master, rollout.PhaseDone)
			s.waitDNSAnswers()

			var longest time.Duration
			for _, name := range s.names() {
				answers := s.dnsAnswers(name)
				for i := 1; i < len(answers); i++ {
					gap := answers[i].Sub(answers[i-1])
					if answers[i-1].Before(start) || gap < time.Second { // includes the gaps around a zero time
						continue
					}
					t.Logf("%s had no DNS for %s from %s", name, gap, answers[i-1].Format(time.TimeOnly))
					longest = max(longest, gap)
				}
			}
			t.Logf("longest DNS outage: %s (target: 5 s; gaps below 1 s are ignored); the rollout took %s",
				longest, time.Since(start).Round(time.Second))

			require.NotEqual(t, before, s.coreDNSImage())
			s.waitPoliciesEnforced()
			pulls, err := s.kubectl("get", "events", "--namespace=kube-system", "--field-selector=reason=Pulling",
				"--output=jsonpath={.items[*].message}")
			require.NoError(t, err)
			require.Empty(t, pulls, "an add-on waited for its image")
		})
	}
}

// nextK3s returns the files of an OS image that holds the next K3s and its air-gap archive.
func nextK3s(t *testing.T) map[string]string {
	t.Helper()
	path := os.Getenv("K3S_NEXT_BIN")
	if path == "" {
		path = nextFakeK3s(t)
	}
	archives, err := filepath.Glob(filepath.Join(filepath.Dir(path), "k3s-airgap-images*"))
	require.NoError(t, err)
	require.NotEmpty(t, archives, "no air-gap archive beside %s", path)
	files := map[string]string{}
	add := func(name, source string) {
		content, err := os.ReadFile(source)
		require.NoError(t, err)
		files[name] = string(content)
	}
	add("usr/bin/k3s", path)
	for _, archive := range archives {
		add("usr/lib/muster/k3s-images/"+filepath.Base(archive), archive)
	}
	return files
}

// nextFakeK3s copies the fake K3s under another version, which is much faster than linking it again, and writes that
// version's air-gap archive to the same directory.
func nextFakeK3s(t *testing.T) (path string) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), binaries.k3s, "--version").Output()
	require.NoError(t, err)
	version := regexp.MustCompile(`(v\S+\+k3s)1 \(k3slab\)`).FindStringSubmatch(string(out))
	require.NotNil(t, version, "with a real K3s, set K3S_NEXT_BIN to a later release")
	binary, err := os.ReadFile(binaries.k3s)
	require.NoError(t, err)
	path = filepath.Join(t.TempDir(), "k3s")
	systemtest.WriteExecutable(t, path, bytes.ReplaceAll(binary, []byte(version[1]+"1"), []byte(version[1]+"2")))
	archive, err := exec.CommandContext(t.Context(), path, "lab-images").Output()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(filepath.Dir(path), "k3s-airgap-images-fake.tar"), archive, 0o644))
	return path
}

// placeCoreDNS sets up the worst case. CoreDNS runs on a master, so it is evicted just before an API server stops. Its
// replacement pods are forced onto a node that is upgraded late. By default they often land on the canary node, which
// already has the new image.
func (s *testSite) placeCoreDNS(master string) {
	s.t.Helper()
	assignments, candidates := s.assignments(), s.byRole()["worker"]
	if len(candidates) == 0 {
		candidates = s.names()
	}
	var late string // a rollout takes nodes of one role in the order of their hostnames
	for _, name := range candidates {
		late = max(late, assignments[name].Hostname)
	}
	s.coreDNSImage()
	s.run(master, "k3s", "kubectl", "label", "node", assignments[master].Hostname, "dns=allowed")
	// K3s does not revert this change, because its manifest does not set the field.
	s.run(master, "k3s", "kubectl", "patch", "--namespace=kube-system", "deployment/coredns",
		"--patch", `{"spec": {"template": {"spec": {"nodeSelector": {"dns": "allowed"}}}}}`)
	s.coreDNSImage()
	s.run(master, "k3s", "kubectl", "label", "node", assignments[master].Hostname, "dns-")
	s.run(master, "k3s", "kubectl", "label", "node", late, "dns=allowed")
}

// releaseCoreDNS waits until a CoreDNS pod with another image is scheduled, and then allows CoreDNS on every node.
func (s *testSite) releaseCoreDNS(oldImage string) {
	s.t.Helper()
	s.eventually(2*readyTimeout, "a pod of the new CoreDNS is scheduled", func() error {
		images, err := s.kubectl("get", "pods", "--namespace=kube-system", "--selector=k8s-app=kube-dns",
			"--field-selector=spec.nodeName!=", "--output=jsonpath={.items[*].spec.containers[0].image}")
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(strings.Fields(images), func(image string) bool { return image != oldImage }) {
			return fmt.Errorf("CoreDNS runs %q", images)
		}
		_, err = s.kubectl("label", "nodes", "--all", "--overwrite", "dns=allowed")
		return err
	})
}

// coreDNSImage waits until CoreDNS is rolled out, and returns its image.
func (s *testSite) coreDNSImage() (image string) {
	s.t.Helper()
	s.eventually(readyTimeout, "CoreDNS is rolled out", func() error {
		_, err := s.kubectl("rollout", "status", "--namespace=kube-system", "deployment/coredns", "--timeout=10s")
		if err == nil {
			image, err = s.kubectl("get", "--namespace=kube-system", "deployment/coredns",
				"--output=jsonpath={.spec.template.spec.containers[0].image}")
		}
		return err
	})
	return image
}

// waitDNSAnswers waits until the probe on every node gets a new answer.
func (s *testSite) waitDNSAnswers() {
	s.t.Helper()
	since := time.Now()
	s.eventually(readyTimeout, "every node resolves names", func() error {
		for _, name := range s.names() {
			if answers := s.dnsAnswers(name); len(answers) == 0 || answers[len(answers)-1].Before(since) {
				return fmt.Errorf("%s gets no answer", name)
			}
		}
		return nil
	})
}

// dnsAnswers returns when a node's probe got answers. The zero time marks a start of the probe.
func (s *testSite) dnsAnswers(name string) (answers []time.Time) {
	log, _ := os.ReadFile(filepath.Join(s.NodeDir(name), "var-log", "dns-probe.log")) // missing until the probe starts
	for line := range strings.FieldsSeq(string(log)) {
		var at time.Time
		if milliseconds, err := strconv.ParseInt(line, 10, 64); err == nil {
			at = time.UnixMilli(milliseconds)
		}
		answers = append(answers, at)
	}
	return answers
}
