package image

import (
	"bytes"
	"context"
	"crypto"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/sanitize"
)

// timing is how long a registry is waited for.
type timing struct {
	stall   time.Duration // without a byte
	backoff time.Duration // before the second try; doubles
}

const (
	maxTries = 4 // in a row without progress worth the name
	// worthTheName is what a broken download must have brought to be tried again as if nothing had happened.
	worthTheName = 1 << 20
	// maxComplaint is what is read of an error's text.
	maxComplaint = 4 << 10
)

var defaultTiming = timing{stall: time.Minute, backoff: time.Second}

// registry is one repository, at its mirrors and at home.
type registry struct {
	hosts   []*host
	cache   *cache
	times   timing
	limit   *rate.Limiter        // of layers; nil: none
	near    *near                // what this machine has; nil: nobody said
	rebuilt map[v1.Hash]*rebuilt // layers that were not pulled whole
	doubts  int                  // how often those were wrong
	// signed are the signatures that were asked for: they are needed when an image is opened, and again for what they claim.
	signed map[v1.Hash][][]byte
}

// host is one place where the repository may be, or one blob of it.
type host struct {
	repo     name.Repository
	blobURL  *url.URL // of a layer that its registry may not hand out; nil: everything is in the repository
	insecure bool
	login    authn.Authenticator // nil: what this machine's container tools know
	tls      *tls.Config         // nil: as the system has it
	client   *http.Client        // after the first request
	odd      error               // in the machine's file of registries; told when this host fails
	members  bool                // it stands for the other members of this machine's site
}

func (h *host) name() string {
	if h.members {
		return "the other members of the site"
	}
	if h.blobURL != nil {
		return h.blobURL.Host
	}
	return h.repo.RegistryStr()
}

func openRegistry(
	ctx context.Context, ref name.Reference, want v1.Platform, key crypto.PublicKey, o Options,
) (_ *Image, err error) {
	r, err := newRegistry(ref, o)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, r.close())
		}
	}()
	raw, err := r.manifest(ctx, ref.Identifier())
	if err != nil {
		return nil, err
	}
	return openBlobs(ctx, r, raw, want, key, o.Progress)
}

// resolve returns the digest of what a reference names.
func resolve(ctx context.Context, ref name.Reference, o Options) (_ v1.Hash, err error) {
	r, err := newRegistry(ref, o)
	if err != nil {
		return v1.Hash{}, err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	raw, err := r.manifest(ctx, ref.Identifier())
	return sha256Of(raw), err
}

func newRegistry(ref name.Reference, o Options) (*registry, error) {
	r := &registry{
		times: o.times, limit: o.Rate.limiter(), signed: map[v1.Hash][][]byte{}, rebuilt: map[v1.Hash]*rebuilt{},
	}
	if r.times == (timing{}) {
		r.times = defaultTiming
	}
	var err error
	if r.hosts, err = hostsOf(ref.Context(), o); err != nil {
		return nil, err
	}
	if r.cache, err = openCache(o.Cache); err != nil {
		return nil, err
	}
	r.cache.keepFree = o.KeepFree
	return r, nil
}

// hostsOf are the places to ask for a repository, in that order: members of the site, the mirrors that were asked for,
// those of the machine, and home. What is wrong in the machine's file may be about other registries, and K3s lives with
// it. So it is told only when the last host fails, too.
func hostsOf(repo name.Repository, o Options) ([]*host, error) {
	if repo.RegistryStr() == membersHost {
		return []*host{membersOf(o.Members)}, nil
	}
	known, odd := readRegistries(o.Registries)
	var hosts []*host
	for _, mirror := range o.Mirrors {
		h, err := newHost(mirror+"/"+repo.RepositoryStr(), o.Insecure)
		if err != nil {
			return nil, fmt.Errorf("mirror %q: %w", mirror, err)
		}
		hosts = append(hosts, h)
	}
	mirrors, err := known.mirrors(repo, o.Insecure)
	odd = errors.Join(odd, err)
	home, err := newHost(repo.Name(), o.Insecure)
	if err != nil {
		return nil, err
	}
	hosts = append(hosts, mirrors...)
	// K3s's way to say that a registry has no TLS is an endpoint of its own: it is not asked twice.
	if !slices.ContainsFunc(mirrors, func(h *host) bool { return h.repo.Name() == home.repo.Name() }) {
		hosts = append(hosts, home)
	}
	for _, h := range hosts {
		odd = errors.Join(odd, known.equip(h))
		for _, authority := range o.Authorities {
			if err := h.trust(authority); err != nil {
				return nil, err
			}
		}
	}
	hosts[len(hosts)-1].odd = odd
	if _, err := os.Stat(o.Members); err == nil { // an agent runs
		hosts = slices.Insert(hosts, 0, membersOf(o.Members))
	}
	return hosts, nil
}

// newHost takes a repository with the name of its registry.
func newHost(repo string, insecure bool) (*host, error) {
	var options []name.Option
	if insecure {
		options = append(options, name.Insecure)
	}
	if _, err := name.NewRepository(repo, options...); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrReference, err)
	}
	// A name without a dot is a host all the same: it would else be somebody's folder on Docker Hub.
	at, path, _ := strings.Cut(repo, "/")
	if at == "" || path == "" {
		return nil, fmt.Errorf("%w: it names no registry", ErrReference)
	}
	registry, err := name.NewRegistry(at, options...)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrReference, err)
	}
	return &host{repo: registry.Repo(path), insecure: insecure}, nil
}

// manifest fetches a manifest or index by tag or digest. What a digest names is taken from the cache, so that what was
// pulled can be unpacked without the registry.
func (r *registry) manifest(ctx context.Context, id string) ([]byte, error) {
	hex, byDigest := strings.CutPrefix(id, "sha256:")
	digest := v1.Hash{Algorithm: "sha256", Hex: hex}
	if byDigest {
		if raw, err := os.ReadFile(r.cache.path(digest)); err == nil && sha256Of(raw) == digest {
			return raw, nil
		}
	}
	from := r
	if !byDigest {
		from = r.forTag(id)
	}
	raw, err := from.whole(ctx, "manifests", id, maxSmall, func(raw []byte) error {
		switch {
		case byDigest && sha256Of(raw) != digest:
			return fmt.Errorf("manifest %s: %w: it is %s", id, ErrDigest, sha256Of(raw))
		case !json.Valid(raw):
			return fmt.Errorf("manifest %s: %w: it is no JSON", id, ErrMalformed)
		}
		return nil
	})
	signed, is := SignedBy(id)
	if is && err != nil && len(r.hosts) == 1 && r.hosts[0].members { // this machine may be the one that gives the image to the others
		if own, missing := r.cache.Signatures(signed); missing == nil {
			return own, nil
		}
	}
	if err != nil {
		return nil, err
	}
	if is {
		err = r.cache.keepSignatures(signed, raw)
	}
	return raw, errors.Join(err, r.cache.put(sha256Of(raw), raw))
}

// whole fetches something small. A host whose answer does not pass the check is a host that does not have it.
func (r *registry) whole(
	ctx context.Context, kind, id string, limit int64, check func([]byte) error,
) (data []byte, err error) {
	err = r.try(ctx, func(ctx context.Context, h *host, alive func()) (int64, error) {
		resp, err := h.get(ctx, kind, id, Range{}, 0)
		if err != nil {
			return 0, err
		}
		defer resp.Body.Close()
		if data, err = io.ReadAll(io.LimitReader(aliveReader{resp.Body, alive}, limit+1)); err != nil {
			return 0, err
		}
		if int64(len(data)) > limit {
			return 0, fmt.Errorf("%s %s: %w: more than the %d bytes that may be", kind, id, ErrTooLarge, limit)
		}
		return 0, check(data)
	})
	return data, err
}

func (r *registry) small(ctx context.Context, d v1.Descriptor) (data []byte, err error) {
	if ok, err := r.cache.has(d); err != nil {
		return nil, err
	} else if ok {
		return os.ReadFile(r.cache.path(d.Digest))
	}
	kind := "blobs"
	if d.MediaType.IsImage() || d.MediaType.IsIndex() {
		kind = "manifests"
	}
	data, err = r.whole(ctx, kind, d.Digest.String(), d.Size, func(data []byte) error { return checked(d, data) })
	if err != nil {
		return nil, err
	}
	return data, r.cache.put(d.Digest, data)
}

func (r *registry) pull(ctx context.Context, all []layer, trees []Tree, progress func(Progress)) error {
	unlock, err := r.cache.lock()
	if err != nil {
		return err
	}
	defer unlock()
	var done, total int64
	var missing []v1.Descriptor
	for _, l := range all {
		if total += l.blob.Size; r.rebuilt[l.blob.Digest] == nil {
			missing = append(missing, l.blob)
		}
	}
	if err := r.cache.makeRoom(missing); err != nil {
		return fmt.Errorf("pull: %w", err)
	}
	inParts := slices.ContainsFunc(all, func(l layer) bool { _, found := placeOfTable(l.blob.Annotations, l.blob.Size); return found })
	if r.near == nil && len(trees) > 0 && inParts {
		r.near = newNear(trees)
	}
	for _, l := range all {
		if err := r.fetch(ctx, l, func(n int64) { progress(Progress{"pull", done + n, total}) }); err != nil {
			return fmt.Errorf("pull: %w", err)
		}
		done += l.blob.Size
		progress(Progress{"pull", done, total})
	}
	return nil
}

func (r *registry) open(d v1.Descriptor) (io.ReadCloser, error) {
	if l := r.rebuilt[d.Digest]; l != nil {
		return l.open(), nil
	}
	return r.cache.open(d)
}

func (r *registry) close() error {
	for _, h := range r.hosts {
		if h.client != nil {
			h.client.CloseIdleConnections()
		}
	}
	return r.cache.close()
}

func (r *registry) signatures(ctx context.Context, signed v1.Hash) ([][]byte, error) {
	if found, asked := r.signed[signed]; asked {
		return found, nil
	}
	raw, err := r.manifest(ctx, signatureTag(signed))
	found := [][]byte{raw}
	// A mirror that has none says nothing while home does not answer.
	if errors.Is(err, ErrNotFound) && !errors.Is(err, ErrUnreachable) {
		found, err = nil, nil
	}
	if err != nil {
		return nil, err
	}
	r.signed[signed] = found
	return found, nil
}

// fetch brings the blob of a layer into the cache, or what of it this machine lacks. It goes on where an earlier
// attempt ended, at whichever host.
func (r *registry) fetch(ctx context.Context, l layer, progress func(int64)) (err error) {
	d := l.blob
	if ok, err := r.cache.has(d); ok || err != nil || r.rebuilt[d.Digest] != nil {
		return err
	}
	p, err := r.cache.begin(d)
	if err != nil {
		return fmt.Errorf("cache blob %s: %w", d.Digest, err)
	}
	defer func() {
		if errors.Is(err, unix.ENOSPC) { // others need the room more
			err = errors.Join(err, p.restart())
		}
		err = errors.Join(err, p.close())
	}()
	told := func() { progress(p.held.bytes()) }
	if at, found := placeOfTable(d.Annotations, d.Size); found && r.near != nil && r.doubts < 2 {
		err := r.rebuild(ctx, p, l, at, told)
		if err != nil && !gaveUp(ctx, err) || r.rebuilt[d.Digest] != nil {
			return err
		}
	}
	return r.receive(ctx, p, ranges{p.whole()}, told, func(Range) error { return p.finish() })
}

// receive receives ranges of a blob, and checks each of them. A host that sends something else is left for the next.
func (r *registry) receive(ctx context.Context, p *partial, wanted ranges, told func(), check func(Range) error) error {
	return r.elsewhere(p.d).try(ctx, func(ctx context.Context, h *host, alive func()) (int64, error) {
		before := p.held.bytes()
		limit, moved := r.limit, func() { alive(); told() }
		if h.members { // the limit is for the site's uplink
			limit = nil
		}
		for _, at := range wanted {
			older := !slices.Equal(p.held.missing(at), ranges{at})
			err := h.receive(ctx, p, at, limit, moved, check)
			if errors.Is(err, ErrDigest) && older {
				// The part from an earlier run or another host may be what is wrong: once more, all of it from here.
				err = h.receive(ctx, p, at, limit, moved, check)
			}
			if err != nil {
				return p.held.bytes() - before, err
			}
		}
		return p.held.bytes() - before, nil
	})
}

// elsewhere is the registry with the places that a layer itself names: most registries do not keep layers that are
// not to be distributed.
func (r *registry) elsewhere(d v1.Descriptor) *registry {
	const most = 4
	with := *r
	with.hosts = slices.Clone(r.hosts)
	for _, text := range d.URLs[:min(len(d.URLs), most)] {
		if u, err := url.Parse(text); err == nil && strings.HasPrefix(u.Scheme, "http") {
			with.hosts = append(with.hosts, &host{blobURL: u, insecure: r.hosts[len(r.hosts)-1].insecure})
		}
	}
	return &with
}

// receive receives what is missing of a range of a blob. What does not pass the check is forgotten.
func (h *host) receive(
	ctx context.Context, p *partial, wanted Range, limit *rate.Limiter, alive func(), check func(Range) error,
) error {
	for _, missing := range p.held.missing(wanted) {
		if p.held.cover(missing) { // asked for a range before this one, the host sent all of the blob
			continue
		}
		if err := h.download(ctx, p, missing, limit, alive); err != nil {
			return err
		}
	}
	err := check(wanted)
	if err != nil && !p.cache.verified[p.d.Digest] {
		err = errors.Join(err, p.forget(wanted))
	}
	return err
}

// download asks for a range of a blob.
func (h *host) download(ctx context.Context, p *partial, wanted Range, limit *rate.Limiter, alive func()) error {
	resp, err := h.get(ctx, "blobs", p.d.Digest.String(), wanted, p.d.Size)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var body io.Reader = aliveReader{slowReader{ctx, resp.Body, limit}, alive}
	if resp.StatusCode == http.StatusPartialContent {
		body = io.LimitReader(body, wanted.To-wanted.From)
	} else { // it sends all of it
		if err := p.restart(); err != nil {
			return err
		}
		wanted = p.whole()
	}
	n, err := io.Copy(io.NewOffsetWriter(p, wanted.From), body)
	if errors.Is(err, ErrDigest) {
		err = errors.Join(err, p.restart())
	}
	if err == nil && n < wanted.To-wanted.From {
		err = fmt.Errorf("blob %s: %w: %s has %d of %d bytes",
			p.d.Digest, ErrTruncated, h.name(), wanted.From+n, p.d.Size)
	}
	return err
}

// get asks for a manifest or blob of so many bytes, or for one range of it.
func (h *host) get(ctx context.Context, kind, id string, wanted Range, size int64) (*http.Response, error) {
	u := h.blobURL
	if u == nil {
		path := fmt.Sprintf("/v2/%s/%s/%s", h.repo.RepositoryStr(), kind, id)
		u = &url.URL{Scheme: h.repo.Scheme(), Host: h.repo.RegistryStr(), Path: path}
	} else if h.client == nil {
		h.client = &http.Client{Transport: h.base()}
	}
	if h.client == nil {
		rt, err := transport.NewWithContext(ctx, h.repo.Registry, h.auth(), h.base(),
			[]string{h.repo.Scope(transport.PullScope)})
		if err != nil {
			return nil, err
		}
		h.client = &http.Client{Transport: rt}
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return nil, err
	}
	if kind == "manifests" {
		for _, t := range []types.MediaType{
			types.OCIManifestSchema1, types.OCIImageIndex, types.DockerManifestSchema2, types.DockerManifestList,
		} {
			req.Header.Add("Accept", string(t))
		}
	}
	if wanted != (Range{0, size}) {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", wanted.From, wanted.To-1))
	}
	resp, err := h.client.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode == http.StatusRequestedRangeNotSatisfiable {
		_ = resp.Body.Close()
		return nil, fmt.Errorf("%s %s: %w: %s has no more than %d of %d bytes",
			kind, id, ErrTruncated, h.name(), wanted.From, size)
	}
	if resp.StatusCode == http.StatusPartialContent {
		if start := fmt.Sprintf("bytes %d-", wanted.From); req.Header.Get("Range") == "" ||
			!strings.HasPrefix(resp.Header.Get("Content-Range"), start) {
			_ = resp.Body.Close()
			return nil, fmt.Errorf("%s %s: %w: %s sends a range that was not asked for",
				kind, id, ErrMalformed, h.name())
		}
	}
	if err := transport.CheckError(resp, http.StatusOK, http.StatusPartialContent); err != nil {
		_ = resp.Body.Close()
		return nil, err
	}
	return resp, nil
}

// auth is what K3s knows about the registry, else this machine's container tools (~/.docker/config.json).
func (h *host) auth() authn.Authenticator {
	if h.login != nil {
		return h.login
	}
	a, err := authn.DefaultKeychain.Resolve(h.repo)
	if err != nil {
		return authn.Anonymous // an unreadable file must not keep a public image away
	}
	return a
}

func (h *host) base() http.RoundTripper {
	base := &http.Transport{
		Proxy: http.ProxyFromEnvironment, TLSClientConfig: h.tls,
		DialContext:         (&net.Dialer{Timeout: 20 * time.Second, KeepAlive: 30 * time.Second}).DialContext,
		TLSHandshakeTimeout: 20 * time.Second, ForceAttemptHTTP2: true, MaxIdleConns: 4, IdleConnTimeout: time.Minute,
		DisableCompression: true, // a blob's digest is over what was sent
	}
	// NewWithContext falls back to HTTP by itself for private addresses.
	return secureTransport{base, h.insecure}
}

// secureTransport speaks plain HTTP only to who was meant to be spoken to like this, redirects included.
type secureTransport struct {
	*http.Transport
	insecure bool
}

func (s secureTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Scheme != "https" && !s.insecure {
		return nil, ErrNoTLS
	}
	resp, err := s.Transport.RoundTrip(r)
	if err == nil && resp.StatusCode >= http.StatusBadRequest {
		resp.Body = complaint(resp.Body)
	}
	return resp, err
}

// complaint is what a registry says of why it refuses. Errors quote it.
func complaint(body io.ReadCloser) io.ReadCloser {
	defer body.Close()
	text, _ := io.ReadAll(io.LimitReader(body, maxComplaint)) // the code says it, too
	text = sanitize.JSON([]byte(sanitize.Text(string(text))), sanitize.Line)
	return io.NopCloser(bytes.NewReader(text))
}
