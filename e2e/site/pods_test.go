package site

import (
	_ "embed"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/lab"
)

// podsManifest runs a server on every node, with two Services: echo resolves to all of them, and echo-any reaches one.
//
//go:embed pods.yaml
var podsManifest string

// waitPodConnectivity waits until pods on the given nodes, or all by default, reach each other by Service name. This
// exercises pods, DNS and the pod network, which a Ready Node does not guarantee.
func (s *testSite) waitPodConnectivity(names ...string) {
	s.t.Helper()
	require.True(s.t, s.hasRealPods, "simulated pods have no network: start the site withRealPods")
	if len(names) == 0 {
		names = s.names()
	}
	assignments := s.assignments()
	hostnames := make([]string, len(names))
	for i, name := range names {
		hostnames[i] = assignments[name].Hostname
	}
	slices.Sort(hostnames)
	s.eventually(readyTimeout, "a pod on every node reaches those on all others", func() error {
		addresses, err := s.podAddresses()
		if err != nil {
			return err
		}
		for _, name := range names {
			address, ok := addresses[assignments[name].Hostname]
			if !ok {
				return fmt.Errorf("no pod of %s is Ready: %v", assignments[name].Hostname, addresses)
			}
			if err := s.checkPodConnectivity(name, address, hostnames); err != nil {
				return err
			}
		}
		return nil
	})
}

// checkPodConnectivity queries the pod at address, from its own node, for the pods that it can reach.
func (s *testSite) checkPodConnectivity(name, address string, all []string) error {
	probe := func(service string) ([]string, error) {
		url := fmt.Sprintf("http://%s:8080/reach?name=%s", address, service)
		out, err := s.Exec(s.t.Context(), name, "curl", "--silent", "--show-error", "--max-time", "5", url)
		return strings.Fields(out), err
	}
	reached, err := probe("echo")
	if err != nil {
		return err
	}
	if slices.ContainsFunc(all, func(node string) bool { return !slices.Contains(reached, node) }) {
		return fmt.Errorf("the pod on %s reaches %q, not %q", name, reached, all)
	}
	every := reached // may include more nodes than all
	if reached, err = probe("echo-any"); err == nil && (len(reached) != 1 || !slices.Contains(every, reached[0])) {
		err = fmt.Errorf("the pod on %s reaches %q by the Service's own address", name, reached)
	}
	return err
}

// podAddresses deploys the servers if necessary, and returns the Ready pods' addresses by node hostname.
func (s *testSite) podAddresses() (map[string]string, error) {
	if !s.podsDeployed {
		if err := s.apply(podsManifest); err != nil {
			return nil, err
		}
		s.podsDeployed = true
	}
	pods, err := s.pods("default", "app=echo")
	if err != nil {
		return nil, err
	}
	addresses := map[string]string{}
	for _, pod := range pods {
		if isPodReady(pod) {
			addresses[pod.Spec.NodeName] = pod.Status.PodIP
		}
	}
	if len(addresses) == 0 {
		return nil, errors.New("no pod is Ready")
	}
	return addresses, nil
}

// apply applies a manifest to the cluster.
func (s *testSite) apply(manifest string) error {
	return s.Kubectl(s.t.Context(), lab.Command{
		Args: []string{"apply", "--filename", "-"}, Stdin: strings.NewReader(manifest),
	})
}

// Two workers behind symmetric NAT have their pod traffic relayed by the master.
func TestPods_ReachEachOtherThroughRelay(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.Bootstrap = 3, []string{"/dns4/n1.lab/udp/4847/quic-v1"}
	worker := config
	worker.Role = "worker"
	s := startSite(t, 3, config, withRealPods, withNodeConfig(t, "n2", worker), withNodeConfig(t, "n3", worker), func(o *siteOptions) {
		o.NAT = map[string]lab.NAT{"n2": lab.NATSymmetric, "n3": lab.NATSymmetric}
	})
	s.waitReady(readyTimeout)
	s.waitPaths("n2", "n3", "relay")
	s.waitPodConnectivity()
}
