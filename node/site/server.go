package site

import (
	"net"
	"slices"

	"github.com/muster-edge/muster/node/k3s/upstream"
	"github.com/muster-edge/muster/roles"
)

// LiveServer returns the URL of another master that serves the site's cluster, the init master first and then by
// ID, so that all nodes lean on the same one. It is empty when there is none.
func (s *Snapshot) LiveServer() string {
	epoch := s.State.Epoch
	if epoch == nil || epoch.CAHash == "" {
		return ""
	}
	masters := slices.Sorted(slices.Values(s.State.Masters()))
	var server string
	var tokens uint64
	for _, id := range append([]roles.NodeID{epoch.Init}, masters...) {
		f, _ := s.LiveFacts(id)
		if !s.IsServingPeer(id) || f.Kubernetes.CAHash != epoch.CAHash {
			continue
		}
		// One with a former agent token lets no worker in.
		if at := s.EtcdHost(id); at.IsValid() && (server == "" || f.Kubernetes.TokenEpoch > tokens) {
			server, tokens = "https://"+net.JoinHostPort(at.String(), upstream.APIPort), f.Kubernetes.TokenEpoch
		}
	}
	return server
}

// IsServingPeer reports whether id is another master that is online and serves the Kubernetes API.
func (s *Snapshot) IsServingPeer(id roles.NodeID) bool {
	f, _ := s.LiveFacts(id) // zero if the node is offline
	return id != s.Self && s.State.Roles[id].IsMaster() && f.Kubernetes.Serving
}
