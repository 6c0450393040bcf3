package node

import (
	"context"
	"net/http"

	"github.com/muster-edge/muster/node/controller/imageshare"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// serveImages answers the process that fetches an image on this machine with what the site's other members have of it.
func (s *siteState) serveImages(w http.ResponseWriter, r *http.Request) {
	if m := s.member.Load(); m != nil {
		m.imageProxy.ServeHTTP(w, r)
		return
	}
	http.Error(w, "this machine belongs to no site", http.StatusNotFound)
}

// openImageStream begins to ask a member for image data. One that is not connected is so at the next try.
func (m *siteMember) openImageStream(ctx context.Context, id roles.NodeID) (imageshare.Stream, error) {
	to, err := site.PeerOf(id)
	if err != nil {
		return nil, err
	}
	s, err := m.agent.host.Open(ctx, to, imageshare.Protocol)
	if err != nil {
		m.agent.discovery.RequestConn(to)
		return nil, err
	}
	return s, nil
}
