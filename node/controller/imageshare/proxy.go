package imageshare

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"net/http"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// Mesh is how a [Proxy] reaches the other members; [Peers] implements it.
type Mesh interface {
	// Swarm returns the members that have or fetch the image.
	Swarm() (Swarm, error)
	// Open opens a [Protocol] stream to a member.
	Open(ctx context.Context, to roles.NodeID) (Stream, error)
}

// Proxy acts as a registry for the local process that fetches an image, and serves it the data of other members. It
// responds with 503 if the process should use the real registry.
type Proxy struct {
	controller.Env

	Mesh Mesh
	// Staging is notified when a new blob is requested, so that the facts can announce what the cache has.
	Staging *notify.Notifier

	mu sync.Mutex
	// image is the image that this machine is fetching, and lastProgress is when a member last served part of it.
	image        string
	lastProgress time.Time
	// lastFallback is when this machine last fell back to the registry. Progress from a member resets it.
	lastFallback time.Time
	// missedBlob is the last blob for which no member served a range in time.
	missedBlob string
	// currentBlob is the last requested blob, and contributors are the members that served it.
	currentBlob  string
	contributors map[roles.NodeID]bool
	// badBlobs counts the corrupt blobs to which each member contributed. slow marks the members whose last transfer
	// failed.
	badBlobs map[roles.NodeID]int
	slow     map[roles.NodeID]bool
	// lagging lists the members that lacked a part of this image, the most recent last.
	lagging []roles.NodeID
	// registryTried holds the requests that have fallen back to the registry.
	registryTried map[request]bool
	// next is the image that a local process is fetching for the site's next rollout, or nil.
	next *site.NextImage
}

const (
	// minPeerWait is the shortest wait for other members. When a rollout begins, the facts of a member that already has
	// the image may still be in transit.
	minPeerWait = 3 * time.Second
	// maxPeerWait is the longest wait for other members, all of which may be unable to reach the registry.
	maxPeerWait = time.Minute
	// minProgressBytes is the amount that a member must send per stallTimeout, or other members are tried.
	minProgressBytes = 256 << 10
	// registryStickiness is how long the machine that uses the registry skips its peers for further ranges of a layer.
	registryStickiness = time.Second
	// retryInterval is the time between two rounds of requests to the members.
	retryInterval = 300 * time.Millisecond
)

// ServeHTTP serves GET …/blobs/sha256:… and …/manifests/sha256:…, with an optional Range. DELETE reports that the last
// blob was corrupt. PUT announces an image for the site's next rollout ([Announce]).
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.Method {
	case http.MethodDelete:
		p.penalizeContributors()
		w.WriteHeader(http.StatusNoContent)
		return
	case http.MethodPut:
		p.handleAnnounce(w, r)
		return
	}
	resp := &response{w: w, req: request{Blob: path.Base(r.URL.Path)}}
	blob, signatures, err := parseBlobName(resp.req.Blob)
	if err == nil {
		err = resp.parseRange(r.Header.Get("Range"))
	}
	if err != nil || r.Method != http.MethodGet {
		http.Error(w, fmt.Sprint(err), http.StatusBadRequest)
		return
	}
	if !signatures {
		resp.digest = blob.Hex
	}
	switch err := p.fetchFromPeers(r.Context(), resp); {
	case err == nil:
	case resp.headerSent:
		panic(http.ErrAbortHandler) // the client resumes from another host
	case errors.Is(err, errNoSeeder):
		http.Error(w, err.Error(), http.StatusNotFound)
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

var (
	errNoSeeder    = errors.New("no peer has the blob")
	errUseRegistry = errors.New("this node must pull the blob from the registry on behalf of the site")
)

// fetchFromPeers serves a request from other members. It returns errUseRegistry if this machine should use its uplink.
func (p *Proxy) fetchFromPeers(ctx context.Context, resp *response) error {
	swarm, err := p.Mesh.Swarm()
	if err != nil {
		return err
	}
	registryTried, skipPeers := p.begin(swarm.Image, resp.req)
	if skipPeers && swarm.Ahead == 0 { // this machine fetches for the others
		return errUseRegistry
	}
	ticker := time.NewTicker(retryInterval)
	defer ticker.Stop()
	for {
		busy := false
		seeders := p.rankSeeders(swarm, registryTried)
		if resp.digest == "" { // signatures have no digest that would expose a liar, so each attempt asks another member
			rand.Shuffle(len(seeders), func(i, j int) { seeders[i], seeders[j] = seeders[j], seeders[i] })
		}
		for _, h := range seeders {
			before := resp.sent
			err := p.fetchFrom(ctx, h, resp)
			progressed := err == nil || resp.sent-before >= minProgressBytes // a trickle of data must not prevent trying other members
			if resp.sent > before || errors.Is(err, errDigestMismatch) {
				p.recordResult(h.ID, err, progressed)
			}
			if err == nil {
				return nil
			}
			if errors.Is(err, errNotHeld) {
				p.markLagging(h.ID)
			}
			if ctx.Err() != nil {
				return ctx.Err()
			}
			busy = busy || errors.Is(err, errBusy)
			if progressed {
				break // the best seeder may be free again
			}
		}
		wait := peerTimeout(swarm, registryTried)
		if !registryTried && p.hasTimedOut(resp.req) {
			wait = 0
		}
		if busy { // a member has the blob
			wait = maxPeerWait
		}
		switch {
		case !p.fallBackAfter(wait, resp.req):
		case resp.digest == "" || len(swarm.Seeders)+swarm.Ahead+swarm.Behind == 0:
			return errNoSeeder
		default:
			return errUseRegistry
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticker.C:
		}
		if swarm, err = p.Mesh.Swarm(); err != nil {
			return err
		}
	}
}

// begin records a request. registryTried reports that the same request has already fallen back to the registry, which
// failed to serve it. skipPeers reports that no member could serve another range a moment ago. That saves a wait for
// each range, of which a layer may have hundreds.
func (p *Proxy) begin(image string, req request) (registryTried, skipPeers bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.contributors == nil || image != p.image {
		p.image, p.lastProgress = image, time.Now()
		p.contributors, p.slow, p.registryTried = map[roles.NodeID]bool{}, map[roles.NodeID]bool{}, map[request]bool{}
		p.lagging = nil
	}
	if p.badBlobs == nil {
		p.badBlobs = map[roles.NodeID]int{}
	}
	if p.currentBlob != req.Blob {
		p.currentBlob = req.Blob
		clear(p.contributors)
		p.Staging.Notify()
	}
	if registryTried = p.registryTried[req]; registryTried {
		p.lastProgress = time.Now() // give the other members time to fetch it
	}
	return registryTried, !registryTried && req.To > 0 && time.Since(p.lastFallback) < registryStickiness
}

// fallBackAfter reports whether there has been no progress for wait, and if so records a fallback to the registry.
func (p *Proxy) fallBackAfter(wait time.Duration, req request) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.lastProgress) < wait {
		return false
	}
	p.registryTried[req], p.lastFallback, p.missedBlob = true, time.Now(), req.Blob
	return true
}

// hasTimedOut reports whether the wait for another range of the same blob has already timed out. A machine that runs an
// older image than its peers needs many ranges that they never fetch, so it waits only once per blob.
func (p *Proxy) hasTimedOut(req request) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return req.To > 0 && p.missedBlob == req.Blob
}

// recordResult records the outcome of a transfer from a member. progressed is set if it sent enough to be worth waiting
// for.
func (p *Proxy) recordResult(id roles.NodeID, err error, progressed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.contributors[id] = true; progressed {
		p.lastProgress, p.lastFallback = time.Now(), time.Time{}
	}
	p.slow[id] = err != nil
	if errors.Is(err, errDigestMismatch) {
		p.badBlobs[id]++
	}
}

// markLagging deprioritizes a member that lacked a range. All machines fetch the same ranges in the same order, so it
// probably lacks the next one too.
func (p *Proxy) markLagging(id roles.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lagging = append(slices.DeleteFunc(p.lagging, func(other roles.NodeID) bool { return other == id }), id)
}

// penalizeContributors deprioritizes the members that contributed to a corrupt blob.
func (p *Proxy) penalizeContributors() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id := range p.contributors {
		p.badBlobs[id]++
		p.Log.Warn("peer served corrupt image data", "peer", string(id))
	}
	clear(p.contributors)
}

// rankSeeders returns the members to try, best first. Members outside the LAN are included only after the registry has
// failed, because their uplink is no better than this machine's.
func (p *Proxy) rankSeeders(s Swarm, includeRemote bool) []Seeder {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := slices.DeleteFunc(slices.Clone(s.Seeders), func(h Seeder) bool { return !h.Local && !includeRemote })
	rank := func(h Seeder) []int {
		// Each node breaks ties differently, which spreads the load.
		own := fnv.New32a()
		_, _ = own.Write([]byte(s.Self + h.ID)) // a hash never fails
		behind := slices.Index(p.lagging, h.ID)
		return []int{p.badBlobs[h.ID], boolToInt(p.slow[h.ID]), boolToInt(!h.Local), boolToInt(h.Partial), behind, int(own.Sum32() >> 1)}
	}
	slices.SortFunc(all, func(a, b Seeder) int { return slices.Compare(rank(a), rank(b)) })
	return all
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// peerTimeout returns how long to wait for peers without progress. One machine on a LAN uses the registry, and each of
// the others does so ten seconds after its predecessor. If the registry has already failed, this machine waits for all
// the others.
func peerTimeout(s Swarm, registryTried bool) time.Duration {
	if s.Image == "" {
		return 0
	}
	position := s.Ahead
	if registryTried {
		position += s.Behind
	}
	return min(minPeerWait+time.Duration(position)*stallTimeout, maxPeerWait)
}

var (
	errNotHeld        = errors.New("the peer does not have the blob")
	errBusy           = errors.New("the peer is busy serving other nodes")
	errSlow           = errors.New("the peer is too slow")
	errDigestMismatch = errors.New("the peer sent data with the wrong digest")
)

// Stream is a stream of the mesh.
type Stream interface {
	io.ReadWriter
	SetDeadline(t time.Time) error
	Reset() error
}

// fetchFrom fetches the remainder of a response from one member.
func (p *Proxy) fetchFrom(ctx context.Context, h Seeder, resp *response) error {
	s, err := p.Mesh.Open(ctx, h.ID)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })() // unblocks pending I/O
	defer func() { _ = s.Reset() }()                         // nothing more is needed from it
	return receive(s, resp)
}

// receive sends the request on s, and copies the member's data to resp.
func receive(s Stream, resp *response) error {
	if err := s.SetDeadline(time.Now().Add(stallTimeout)); err != nil {
		return err
	}
	req := resp.req
	req.From += resp.sent
	if err := wire.WriteMessage(s, req); err != nil {
		return err
	}
	r := bufio.NewReader(s)
	var header reply
	if err := wire.ReadMessage(r, maxMessageSize, &header); err != nil {
		return err
	}
	switch {
	case header.Busy:
		return errBusy
	case header.Size <= req.From:
		return errNotHeld
	case resp.req.To == 0 && header.Size <= maxBufferedSize:
		if err := s.SetDeadline(time.Now().Add(stallTimeout * time.Duration(1+header.Size/minProgressBytes))); err != nil {
			return err
		}
		return resp.writeVerified(io.LimitReader(r, header.Size))
	}
	if err := resp.writeHeader(header.Size); err != nil {
		return err
	}
	b := make([]byte, min(chunkSize, resp.length))
	since, got := time.Now(), 0
	for resp.sent < resp.length {
		if err := s.SetDeadline(time.Now().Add(stallTimeout)); err != nil {
			return err
		}
		n, err := r.Read(b[:min(int64(len(b)), resp.length-resp.sent)])
		if n > 0 {
			if _, err := resp.w.Write(b[:n]); err != nil {
				return err
			}
			resp.sent += int64(n)
			got += n
		}
		if err != nil && resp.sent < resp.length {
			return err
		}
		if time.Since(since) >= stallTimeout {
			if got < minProgressBytes {
				return errSlow
			}
			since, got = time.Now(), 0
		}
	}
	return nil
}

// response is the response to the process that fetches an image.
type response struct {
	w   http.ResponseWriter
	req request
	// digest verifies small blobs. It is "" for signatures, which are self-verifying.
	digest     string
	headerSent bool
	length     int64 // of the range
	sent       int64
}

func (resp *response) parseRange(header string) error {
	if header == "" {
		return nil
	}
	var from, last int64
	if _, err := fmt.Sscanf(header, "bytes=%d-%d", &from, &last); err != nil || from < 0 || last < from {
		return fmt.Errorf("%w: range %.80q", errBadRequest, header)
	}
	resp.req.From, resp.req.To = from, last+1
	return nil
}

// writeVerified reads a whole blob, verifies it, and writes it to the response.
func (resp *response) writeVerified(r io.Reader) error {
	raw, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if sum := sha256.Sum256(raw); resp.digest != "" && hex.EncodeToString(sum[:]) != resp.digest {
		return errDigestMismatch
	}
	if err := resp.writeHeader(int64(len(raw))); err != nil {
		return err
	}
	n, err := resp.w.Write(raw)
	resp.sent += int64(n)
	return err
}

// writeHeader sends the header, once.
func (resp *response) writeHeader(size int64) error {
	if resp.headerSent {
		return nil
	}
	end := cmp.Or(resp.req.To, size)
	if end > size {
		return fmt.Errorf("%w: it reports a size of %d bytes", errNotHeld, size)
	}
	resp.headerSent, resp.length = true, end-resp.req.From
	h := resp.w.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("Content-Length", fmt.Sprint(resp.length))
	status := http.StatusOK
	if resp.req.To > 0 {
		h.Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", resp.req.From, end-1, size))
		status = http.StatusPartialContent
	}
	resp.w.WriteHeader(status)
	return nil
}
