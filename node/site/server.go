package site

import (
	"net"
	"slices"

	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/roles"
)

// LiveServer returns the URL of another master that serves the site's cluster, or "" if there is none. It prefers the
// init master and then the lowest ID, so that all nodes choose the same one.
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
		// Prefer the newest agent token: a server with an old one rejects workers.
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
