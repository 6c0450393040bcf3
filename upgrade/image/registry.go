package image

import (
	"bytes"
	"cmp"
	"context"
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
	"sync/atomic"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/internal/sanitize"
)

// timing holds the timeouts for a registry.
type timing struct {
	stall   time.Duration // maximum time without data
	backoff time.Duration // delay before the first retry; doubles each time
}

const (
	maxTries = 4 // consecutive attempts without significant progress
	// minProgressBytes is how much a failed download must have received to reset the retry counter.
	minProgressBytes = 64 << 10
	// maxRetryAfter is the longest Retry-After that a pull waits for.
	maxRetryAfter = 2 * time.Minute
	// maxErrorBodySize limits how much of an error response is read.
	maxErrorBodySize = 4 << 10
)

var defaultTiming = timing{stall: time.Minute, backoff: time.Second}

// registry pulls from one repository, through its mirrors and its upstream registry.
type registry struct {
	hosts         []*host
	cache         *cache
	timing        timing
	layerTLS      *tls.Config               // for the URLs of non-distributable layers
	progress      func(Progress)            // nil if there is no receiver
	limiter       *rate.Limiter             // for layers; nil if unlimited
	local         *localIndex               // nil if no local trees were offered
	rebuilt       map[v1.Hash]*rebuiltLayer // partially pulled layers
	invalidations int                       // how often a rebuilt layer failed verification
}

// host is one endpoint that may serve the repository, or a single blob of it.
type host struct {
	repo      name.Repository
	blobURL   *url.URL // URL of a non-distributable layer, or of a page of referrers; otherwise nil
	insecure  bool     // allow plain HTTP
	keychain  keychain
	loggedIn  bool         // a request has succeeded with the current credentials
	tls       *tls.Config  // nil: system defaults
	caSources []string     // where the CAs in tls come from, apart from the system
	client    *http.Client // set by the first request
	configErr error        // error in the registries file; reported if this host fails
	isPeers   bool         // represents the other nodes of the site
	isMirror  bool

	last     atomic.Pointer[exchange]
	retryAt  time.Time // the host has asked not to be contacted earlier
	retryErr error     // the response that set retryAt
}

func (h *host) name() string {
	if h.isPeers {
		return "site peers"
	}
	if h.blobURL != nil {
		return h.blobURL.Host
	}
	return h.repo.RegistryStr()
}

// openRegistry returns a reference's repository, and its manifest or index.
func openRegistry(ctx context.Context, ref name.Reference, o Options) (blobSource, []byte, error) {
	r, err := newRegistry(ref, o)
	if err != nil {
		return nil, nil, err
	}
	raw, err := r.manifest(ctx, ref.Identifier())
	if err != nil {
		return nil, nil, errors.Join(err, r.close())
	}
	return r, raw, nil
}

// resolve returns the digest of what a reference names.
func resolve(ctx context.Context, ref name.Reference, o Options) (_ v1.Hash, err error) {
	r, err := newRegistry(ref, o)
	if err != nil {
		return v1.Hash{}, err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	raw, err := r.manifest(ctx, ref.Identifier())
	return hashBytes(raw), err
}

func newRegistry(ref name.Reference, o Options) (*registry, error) {
	r := &registry{
		timing: cmp.Or(o.timing, defaultTiming), limiter: o.Rate.limiter(), progress: o.Progress,
		rebuilt: map[v1.Hash]*rebuiltLayer{},
	}
	r.layerTLS = &tls.Config{RootCAs: fetch.RootCAs(o.CACerts), InsecureSkipVerify: o.Insecure}
	var err error
	if r.hosts, err = resolveHosts(ref.Context(), o); err != nil {
		return nil, err
	}
	if r.cache, err = openCache(o.Cache); err != nil {
		return nil, err
	}
	r.cache.minFree = o.MinFree
	return r, nil
}

// resolveHosts returns the hosts to try, in order: peers, the mirrors in o, the mirrors in the registries file, and the
// upstream registry. An error in that file may concern other registries, and K3s tolerates it, so it is reported only
// if the last host fails too.
func resolveHosts(repo name.Repository, o Options) ([]*host, error) {
	if repo.RegistryStr() == peersHost {
		return []*host{newPeersHost(o.PeerSocket)}, nil
	}
	known, configErr := readRegistries(o.Registries)
	var hosts []*host
	for _, mirror := range o.Mirrors {
		h, err := newHost(mirror+"/"+repo.RepositoryStr(), o.Insecure)
		if err != nil {
			return nil, fmt.Errorf("mirror %q: %w", mirror, err)
		}
		hosts = append(hosts, h)
	}
	mirrors, err := known.mirrors(repo, o.Insecure)
	configErr = errors.Join(configErr, err)
	home, err := newHost(repo.Name(), o.Insecure)
	if err != nil {
		return nil, err
	}
	hosts = append(hosts, mirrors...)
	// K3s marks a plain HTTP registry by listing it as its own mirror. Do not query it twice.
	if !slices.ContainsFunc(mirrors, func(h *host) bool { return h.repo.Name() == home.repo.Name() }) {
		hosts = append(hosts, home)
	}
	logins := loginSources()
	for _, h := range hosts {
		h.isMirror = h.name() != home.name()
		h.tls = &tls.Config{InsecureSkipVerify: o.Insecure}
		configErr = errors.Join(configErr, known.configure(h), h.addCertDirs())
		h.keychain.sources = append(known.credentialSources(), logins...)
		for _, authority := range o.CACerts {
			if err := h.addRootCAs("ca_certs.trusted", authority); err != nil {
				return nil, err
			}
		}
	}
	hosts[len(hosts)-1].configErr = configErr
	if _, err := os.Stat(o.PeerSocket); err == nil { // the agent is running
		hosts = slices.Insert(hosts, 0, newPeersHost(o.PeerSocket))
	}
	return hosts, nil
}

// newHost returns the host for a repository name that includes its registry.
func newHost(repo string, insecure bool) (*host, error) {
	var options []name.Option
	if insecure {
		options = append(options, name.Insecure)
	}
	if _, err := name.NewRepository(repo, options...); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrReference, err)
	}
	// Treat the first element as a host even without a dot. It would otherwise be a Docker Hub namespace.
	at, path, _ := strings.Cut(repo, "/")
	if at == "" || path == "" {
		return nil, fmt.Errorf("%w: no registry host", ErrReference)
	}
	registry, err := name.NewRegistry(at, options...)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrReference, err)
	}
	return &host{repo: registry.Repo(path), insecure: insecure}, nil
}

// manifest fetches a manifest or index by tag or digest. Digests are served from the cache, so that a pulled image can
// be unpacked offline.
func (r *registry) manifest(ctx context.Context, id string) ([]byte, error) {
	hex, byDigest := strings.CutPrefix(id, "sha256:")
	digest := v1.Hash{Algorithm: "sha256", Hex: hex}
	if byDigest {
		if raw, err := os.ReadFile(r.cache.path(digest)); err == nil && hashBytes(raw) == digest {
			return raw, nil
		}
	}
	from := r
	if !byDigest {
		from = r.forTag(id)
	}
	raw, err := from.fetchSmall(ctx, "manifests", id, maxMetadataSize, func(raw []byte) error {
		switch {
		case byDigest && hashBytes(raw) != digest:
			return fmt.Errorf("manifest %s: %w: got %s", id, ErrDigest, hashBytes(raw))
		case !json.Valid(raw):
			return fmt.Errorf("manifest %s: %w: invalid JSON", id, ErrMalformed)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return raw, r.cache.put(hashBytes(raw), raw)
}

// fetchSmall fetches up to limit bytes into memory. If check rejects a host's response, it tries the next host.
func (r *registry) fetchSmall(
	ctx context.Context, kind, id string, limit int64, check func([]byte) error,
) (data []byte, err error) {
	err = r.tryHosts(ctx, func(ctx context.Context, h *host, keepAlive func()) (int64, error) {
		resp, err := h.get(ctx, kind, id, Range{}, 0)
		if err != nil {
			return 0, err
		}
		defer resp.Body.Close()
		if data, err = io.ReadAll(io.LimitReader(progressReader{resp.Body, keepAlive}, limit+1)); err != nil {
			return 0, err
		}
		if int64(len(data)) > limit {
			return 0, fmt.Errorf("%s %s: %w: exceeds the limit of %d bytes", kind, id, ErrTooLarge, limit)
		}
		return 0, check(data)
	})
	return data, err
}

func (r *registry) readMetadata(ctx context.Context, d v1.Descriptor) (data []byte, err error) {
	if ok, err := r.cache.has(d); err != nil {
		return nil, err
	} else if ok {
		return os.ReadFile(r.cache.path(d.Digest))
	}
	kind := "blobs"
	if d.MediaType.IsImage() || d.MediaType.IsIndex() {
		kind = "manifests"
	}
	data, err = r.fetchSmall(ctx, kind, d.Digest.String(), d.Size, func(data []byte) error { return verifyBlob(d, data) })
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
	if err := r.cache.ensureSpace(missing); err != nil {
		return fmt.Errorf("pull: %w", err)
	}
	if r.local == nil && len(trees) > 0 && slices.ContainsFunc(all, layer.hasTOC) {
		r.local = newLocalIndex(trees)
	}
	for _, l := range all {
		received := done
		err := r.fetch(ctx, l, func(n int64) {
			received = done + n
			progress(Progress{Step: "pull", Done: received, Total: total})
		})
		switch {
		case err == nil:
		case received == 0 || !errors.Is(err, ErrUnreachable):
			return fmt.Errorf("pull: %w", err)
		case r.cache.temporary:
			return fmt.Errorf("pull: %w; the partial download is discarded (--cache DIR keeps it for the next attempt)", err)
		default:
			return fmt.Errorf("pull: %w; downloaded data is kept in %s for the next attempt", err, r.cache.dir)
		}
		done += l.blob.Size
		progress(Progress{Step: "pull", Done: done, Total: total})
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

// fetch downloads a layer's blob, or the parts that are not available locally, into the cache. It resumes an earlier
// download from any host.
func (r *registry) fetch(ctx context.Context, l layer, progress func(int64)) (err error) {
	d := l.blob
	if ok, err := r.cache.has(d); ok || err != nil || r.rebuilt[d.Digest] != nil {
		return err
	}
	p, err := r.cache.openPartial(d)
	if err != nil {
		return fmt.Errorf("cache blob %s: %w", d.Digest, err)
	}
	defer func() {
		if errors.Is(err, unix.ENOSPC) { // free the space for others
			err = errors.Join(err, p.reset())
		}
		err = errors.Join(err, p.close())
	}()
	report := func() { progress(p.received.bytes()) }
	if at, found := parseTOCPosition(d.Annotations, d.Size); found && r.local != nil && r.invalidations < 2 {
		err := r.rebuild(ctx, p, l, at, report)
		if (err != nil && !canFallBack(ctx, err)) || r.rebuilt[d.Digest] != nil {
			return err
		}
	}
	return r.receive(ctx, p, ranges{p.fullRange()}, report, func(Range) error { return p.finish() })
}

// receive downloads and checks ranges of a blob. If a host sends bad data, it tries the next.
func (r *registry) receive(ctx context.Context, p *partialBlob, wanted ranges, report func(), check func(Range) error) error {
	return r.withLayerURLs(p.d).tryHosts(ctx, func(ctx context.Context, h *host, keepAlive func()) (int64, error) {
		before := p.received.bytes()
		limit, moved := r.limiter, func() { keepAlive(); report() }
		if h.isPeers { // the limit is for the site's uplink
			limit = nil
		}
		for _, at := range wanted {
			older := !slices.Equal(p.received.missing(at), ranges{at})
			err := h.receive(ctx, p, at, limit, moved, check)
			if errors.Is(err, ErrDigest) && older {
				// Data from an earlier run or another host may be at fault, so fetch the whole range from this host.
				err = h.receive(ctx, p, at, limit, moved, check)
			}
			if err != nil {
				return p.received.bytes() - before, err
			}
		}
		return p.received.bytes() - before, nil
	})
}

// withLayerURLs returns the registry with the layer's own URLs as additional hosts. Most registries do not store
// non-distributable layers.
func (r *registry) withLayerURLs(d v1.Descriptor) *registry {
	const limit = 4
	with := *r
	with.hosts = slices.Clone(r.hosts)
	home := r.hosts[len(r.hosts)-1]
	for _, text := range d.URLs[:min(len(d.URLs), limit)] {
		if u, err := url.Parse(text); err == nil && strings.HasPrefix(u.Scheme, "http") {
			with.hosts = append(with.hosts, &host{blobURL: u, insecure: home.insecure, tls: r.layerTLS})
		}
	}
	return &with
}

// receive downloads the missing parts of a range, and discards the range if check fails.
func (h *host) receive(
	ctx context.Context, p *partialBlob, wanted Range, limit *rate.Limiter, keepAlive func(), check func(Range) error,
) error {
	for _, missing := range p.received.missing(wanted) {
		if p.received.covers(missing) { // the host answered an earlier range with the whole blob
			continue
		}
		if err := h.download(ctx, p, missing, limit, keepAlive); err != nil {
			return err
		}
	}
	err := check(wanted)
	if err != nil && !p.cache.verified[p.d.Digest] {
		err = errors.Join(err, p.discard(wanted))
	}
	return err
}

// download fetches one range of a blob.
func (h *host) download(ctx context.Context, p *partialBlob, wanted Range, limit *rate.Limiter, keepAlive func()) error {
	resp, err := h.get(ctx, "blobs", p.d.Digest.String(), wanted, p.d.Size)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var body io.Reader = progressReader{rateLimitedReader{ctx, resp.Body, limit}, keepAlive}
	if resp.StatusCode == http.StatusPartialContent {
		body = io.LimitReader(body, wanted.To-wanted.From)
	} else { // the host sends the whole blob
		if err := p.reset(); err != nil {
			return err
		}
		wanted = p.fullRange()
	}
	n, err := io.Copy(io.NewOffsetWriter(p, wanted.From), body)
	if errors.Is(err, ErrDigest) {
		err = errors.Join(err, p.reset())
	}
	if err == nil && n < wanted.To-wanted.From {
		err = fmt.Errorf("blob %s: %w: %s sent %d of %d bytes",
			p.d.Digest, ErrTruncated, h.name(), wanted.From+n, p.d.Size)
	}
	return err
}

// get requests a manifest or a blob of size bytes, or one range of it.
func (h *host) get(ctx context.Context, kind, id string, wanted Range, size int64) (*http.Response, error) {
	u := h.blobURL
	if u == nil {
		path := fmt.Sprintf("/v2/%s/%s/%s", h.repo.RepositoryStr(), kind, id)
		u = &url.URL{Scheme: h.repo.Scheme(), Host: h.repo.RegistryStr(), Path: path}
	} else if h.client == nil {
		h.client = &http.Client{Transport: h.baseTransport()}
	}
	if h.client == nil {
		auth := h.keychain.authenticator(ctx, h.repo)
		rt, err := transport.NewWithContext(ctx, h.repo.Registry, auth, h.baseTransport(),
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
		return nil, fmt.Errorf("%s %s: %w: %s has at most %d of %d bytes",
			kind, id, ErrTruncated, h.name(), wanted.From, size)
	}
	if resp.StatusCode == http.StatusPartialContent {
		if start := fmt.Sprintf("bytes %d-", wanted.From); req.Header.Get("Range") == "" ||
			!strings.HasPrefix(resp.Header.Get("Content-Range"), start) {
			_ = resp.Body.Close()
			return nil, fmt.Errorf("%s %s: %w: %s sent a range that was not requested",
				kind, id, ErrMalformed, h.name())
		}
	}
	if err := transport.CheckError(resp, http.StatusOK, http.StatusPartialContent); err != nil {
		_ = resp.Body.Close()
		return nil, err
	}
	h.loggedIn = true
	return resp, nil
}

func (h *host) baseTransport() http.RoundTripper {
	base := &http.Transport{
		Proxy: http.ProxyFromEnvironment, OnProxyConnectResponse: fetch.CheckProxyResponse, TLSClientConfig: h.tls,
		DialContext:         (&net.Dialer{Timeout: 20 * time.Second, KeepAlive: 30 * time.Second}).DialContext,
		TLSHandshakeTimeout: 20 * time.Second, ForceAttemptHTTP2: true, MaxIdleConns: 4, IdleConnTimeout: time.Minute,
		DisableCompression: true, // the digest covers the bytes as sent
	}
	// NewWithContext would otherwise fall back to HTTP for private addresses.
	return secureTransport{base, h}
}

// secureTransport rejects plain HTTP, including after redirects, unless the host allows it. It records each request in
// the host.
type secureTransport struct {
	*http.Transport
	host *host
}

func (s secureTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	sent := exchange{url: *r.URL, redirected: r.Response != nil}
	if r.URL.Scheme != "https" && !s.host.insecure {
		if sent.redirected { // otherwise this is the library's fallback, and the HTTPS request is the one to report
			s.host.last.Store(&sent)
		}
		return nil, ErrNoTLS
	}
	s.host.last.Store(&sent)
	resp, err := s.Transport.RoundTrip(r)
	if err != nil || resp.StatusCode < http.StatusBadRequest {
		return resp, err
	}
	resp.Body = sanitizeErrorBody(resp.Body)
	if isTransientStatus(resp.StatusCode) {
		answered := sent
		answered.retryAfter = parseRetryAfter(resp.Header)
		s.host.last.Store(&answered)
	}
	return resp, nil
}

// sanitizeErrorBody truncates and sanitizes an error response, because errors quote it.
func sanitizeErrorBody(body io.ReadCloser) io.ReadCloser {
	defer body.Close()
	text, _ := io.ReadAll(io.LimitReader(body, maxErrorBodySize)) // the status code suffices
	text = sanitize.JSON([]byte(sanitize.Text(string(text))), sanitize.Line)
	return io.NopCloser(bytes.NewReader(text))
}
