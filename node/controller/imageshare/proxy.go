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
	// image is the one that this machine fetches, and came when a member last gave something of it.
	image        string
	lastProgress time.Time
	// lastFallback is when this machine was last told to ask its registry, unless a member gave something since.
	lastFallback time.Time
	// missedBlob is the blob of which no member had a part in time.
	missedBlob string
	// currentBlob is the blob that was asked for last, and gave who gave of it.
	currentBlob  string
	contributors map[roles.NodeID]bool
	// badBlobs counts the wrong blobs to which a member has given. slow are those that gave too little in time.
	badBlobs map[roles.NodeID]int
	slow     map[roles.NodeID]bool
	// lagging are the members that lacked a part of this image, the latest one last.
	lagging []roles.NodeID
	// registryTried are the requests for which this machine was told to ask its registry.
	registryTried map[request]bool
	// next is what a process here fetches for the site's next rollout, nil if none does.
	next *site.NextImage
}

const (
	// minPeerWait is for the facts of a member that has the image already. They are on their way when a rollout begins.
	minPeerWait = 3 * time.Second
	// maxPeerWait is the longest that anybody waits for others, who may all be out of reach of the registry.
	maxPeerWait = time.Minute
	// minProgressBytes is what a member gives within stall, or others are asked.
	minProgressBytes = 256 << 10
	// registryStickiness is for how long the machine that asks the registry does not look who else has a part of a layer.
	registryStickiness = time.Second
	// retryInterval is between two rounds through the members.
	retryInterval = 300 * time.Millisecond
)

// ServeHTTP answers GET …/blobs/sha256:… and …/manifests/sha256:…, with a Range or without. DELETE says that what came
// last was wrong, and PUT that the caller fetches an image for the site's next rollout ([Announce]).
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
		panic(http.ErrAbortHandler) // the caller goes on where it ended, at another host
	case errors.Is(err, errNoSeeder):
		http.Error(w, err.Error(), http.StatusNotFound)
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

var (
	errNoSeeder    = errors.New("no other member has it")
	errUseRegistry = errors.New("this machine asks the registry for the site")
)

// fetchFromPeers answers with what members have. It returns errUseRegistry when this machine is to use its uplink.
func (p *Proxy) fetchFromPeers(ctx context.Context, resp *response) error {
	swarm, err := p.Mesh.Swarm()
	if err != nil {
		return err
	}
	registryTried, skipPeers := p.begin(swarm.Image, resp.req)
	if skipPeers && swarm.Ahead == 0 { // it fetches for the others
		return errUseRegistry
	}
	ticker := time.NewTicker(retryInterval)
	defer ticker.Stop()
	for {
		busy := false
		for _, h := range p.rankSeeders(swarm, registryTried) {
			before := resp.sent
			err := p.fetchFrom(ctx, h, resp)
			progressed := err == nil || resp.sent-before >= minProgressBytes // who sends a little now and then must not keep others from being asked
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
				break // the best one may be free again
			}
		}
		wait := peerTimeout(swarm, registryTried)
		if !registryTried && p.hasTimedOut(resp.req) {
			wait = 0
		}
		if busy { // it is there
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

// begin notes what is asked for. vain says that the registry was asked for it before, and has not given it. alone says
// that no member had another part a moment ago: a layer may be fetched in hundreds of parts.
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
		p.lastProgress = time.Now() // the others have their turns
	}
	return registryTried, !registryTried && req.To > 0 && time.Since(p.lastFallback) < registryStickiness
}

// fallBackAfter tells whether nothing has come for so long that this machine is to ask its registry.
func (p *Proxy) fallBackAfter(wait time.Duration, req request) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.lastProgress) < wait {
		return false
	}
	p.registryTried[req], p.lastFallback, p.missedBlob = true, time.Now(), req.Blob
	return true
}

// hasTimedOut tells whether this machine has waited for another part of a blob in vain. Who has an older image than the
// others needs many parts that they never fetch, and waits once for all of them.
func (p *Proxy) hasTimedOut(req request) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return req.To > 0 && p.missedBlob == req.Blob
}

// recordResult keeps what a member gave, and how it ended. moved says that it was worth to wait for.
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

// markLagging has a member that lacked a part asked after the others. All machines fetch the same parts in the same
// order, so the member is likely to lack the next part, too.
func (p *Proxy) markLagging(id roles.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lagging = append(slices.DeleteFunc(p.lagging, func(other roles.NodeID) bool { return other == id }), id)
}

// penalizeContributors has those that gave wrong bytes asked after all others.
func (p *Proxy) penalizeContributors() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id := range p.contributors {
		p.badBlobs[id]++
		p.Log.Warn("a member gave wrong image data", "peer", string(id))
	}
	clear(p.contributors)
}

// rankSeeders returns the members to ask, the best one first. Those that are not near are asked where the registry was asked
// in vain: their uplink is no better than this machine's.
func (p *Proxy) rankSeeders(s Swarm, includeRemote bool) []Seeder {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := slices.DeleteFunc(slices.Clone(s.Seeders), func(h Seeder) bool { return !h.Local && !includeRemote })
	rank := func(h Seeder) []int {
		// Everybody has an order of its own, so that the load spreads.
		own := fnv.New32a()
		_, _ = own.Write([]byte(s.Self + h.ID)) // into memory
		behind := slices.Index(p.lagging, h.ID)
		return []int{p.badBlobs[h.ID], boolToInt(p.slow[h.ID]), boolToInt(!h.Local), boolToInt(h.Partial), behind, int(own.Sum32() >> 1)}
	}
	slices.SortFunc(all, func(resp, b Seeder) int { return slices.Compare(rank(resp), rank(b)) })
	return all
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// peerTimeout is for how long a machine waits for others when nothing comes. One machine of a LAN asks the registry, and
// each of the others ten seconds after the one before it. Where the registry was asked in vain, all others have a turn.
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
	errNotHeld        = errors.New("it does not have that")
	errBusy           = errors.New("it gives to others")
	errSlow           = errors.New("it sends hardly anything")
	errDigestMismatch = errors.New("it sent something else")
)

// Stream is one of the mesh's.
type Stream interface {
	io.ReadWriter
	SetDeadline(t time.Time) error
	Reset() error
}

// fetchFrom has one member give what is still missing of an answer.
func (p *Proxy) fetchFrom(ctx context.Context, h Seeder, resp *response) error {
	s, err := p.Mesh.Open(ctx, h.ID)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })() // ends what is blocked
	defer func() { _ = s.Reset() }()                         // nothing more is wanted of it
	return receive(s, resp)
}

// receive reads what a member sends.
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

// response is what the process that fetches an image gets.
type response struct {
	w   http.ResponseWriter
	req request
	// digest is what small blobs are checked by, "" for signatures, which say themselves whether they are right.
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

// writeVerified answers with a whole blob once it is known to be right.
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
		return fmt.Errorf("%w: it says that the blob has %d bytes", errNotHeld, size)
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
