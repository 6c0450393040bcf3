package site

import (
	"fmt"

	"github.com/stretchr/testify/require"
)

func (s *testSite) checkJoin() {
	t := s.t
	before := s.assignments()

	added, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)

	after := s.assignments()
	late := after[added[0]]
	require.EqualValues(t, "worker", late.Role)
	require.Equal(t, "10.187.0.3", late.Address)
	delete(after, added[0])
	require.Equal(t, before, after, "a newcomer changes nobody")
	s.requireOneSite(3)
	for name := range before {
		s.run(name, "ping", "-c", "1", "-w", "10", late.Address)
		s.eventually(shortTimeout, name+" resolves the newcomer", func() error {
			_, err := s.Exec(t.Context(), name, "getent", "ahostsv4", late.Hostname)
			return err
		})
	}

	// Revoking the node also removes it from Kubernetes.
	s.run(s.byRole()["master"][0], "muster", "node", "revoke", late.Hostname, "--yes")
	s.eventually(shortTimeout, "Kubernetes has forgotten the revoked node", func() error {
		nodes, err := s.kubeNodes()
		if err == nil && len(nodes) != len(before) {
			err = fmt.Errorf("%v", nodes)
		}
		return err
	})
}
