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

// Announce tells the agent that listens on a socket which image this process fetches for the site's next rollout, so that
// the other machines fetch it from here meanwhile. It holds until ctx or this process ends. limitRate is for who has to ask
// a registry, in bytes a second.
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
		err = fmt.Errorf("the agent answers %s", resp.Status)
	}
	return err // the answer stays open, for the agent sees by it that this process lives
}

// handleAnnounce has the site know of an image for as long as its caller lives.
func (p *Proxy) handleAnnounce(w http.ResponseWriter, r *http.Request) {
	var next site.NextImage
	err := json.NewDecoder(io.LimitReader(r.Body, maxMessageSize)).Decode(&next)
	if _, _, parseErr := parseBlobName(next.Digest); err != nil || parseErr != nil {
		http.Error(w, "which image?", http.StatusBadRequest)
		return
	}
	p.mu.Lock()
	p.next = &next
	p.mu.Unlock()
	p.Changed()
	defer func() {
		p.mu.Lock()
		if p.next == &next { // no newer one has followed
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

// ReportFacts puts into this node's facts which image the site's next rollout is about.
func (p *Proxy) ReportFacts(f *site.Facts) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.next != nil {
		f.Rollout.Next = *p.next
	}
}
