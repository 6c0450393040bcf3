package imageshare

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/muster-edge/muster/node/site"
)

// Announce notifies the agent on socket that this process is fetching an image for the site's next rollout, so that
// other machines can prefetch it from here. The announcement lasts until ctx is cancelled or the process exits.
// limitRate applies to registry downloads, in bytes per second.
func Announce(ctx context.Context, socket, digest, source string, limitRate int64) error {
	body, err := json.Marshal(site.NextImage{Digest: digest, Source: source, LimitRate: limitRate})
	if err != nil {
		return err
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socket)
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPut, "http://agent/", bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := (&http.Client{Transport: &http.Transport{DialContext: dial}}).Do(r)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("the agent returned %s", resp.Status)
	}
	return err // the response stays open, which shows the agent that this process is alive
}

// handleAnnounce publishes an image to the site for as long as the client stays connected.
func (p *Proxy) handleAnnounce(w http.ResponseWriter, r *http.Request) {
	var next site.NextImage
	err := json.NewDecoder(io.LimitReader(r.Body, maxMessageSize)).Decode(&next)
	if _, _, parseErr := parseBlobName(next.Digest); err != nil || parseErr != nil {
		http.Error(w, "missing or invalid image", http.StatusBadRequest)
		return
	}
	p.mu.Lock()
	p.next = &next
	p.mu.Unlock()
	p.Changed()
	defer func() {
		p.mu.Lock()
		if p.next == &next { // not superseded by a newer announcement
			p.next = nil
		}
		p.mu.Unlock()
		p.Changed()
	}()
	w.WriteHeader(http.StatusOK)
	if err := http.NewResponseController(w).Flush(); err == nil {
		<-r.Context().Done()
	}
}

// ReportFacts adds the image of the site's next rollout to this node's facts. A request sets it, not a controller.
func (p *Proxy) ReportFacts(f *site.Facts) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.next != nil {
		f.Rollout.Next = *p.next
	}
}
