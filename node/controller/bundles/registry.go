package bundles

import (
	"log/slog"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/store"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

// Registry is a read-only OCI registry with the container images of the site's applications. containerd uses it as a
// mirror, so it names the image's registry in the parameter "ns", and asks that registry after a 404.
type Registry struct {
	Store store.Store
	// RunDir is where the K3s driver writes its configuration.
	RunDir string
	Log    *slog.Logger

	mu           sync.Mutex
	applications []*bundle.Application // the most urgent first
}

// serve selects the applications to serve. It skips those that have not been staged.
func (r *Registry) serve(kept []rollout.Application) {
	loaded := r.loaded()
	var next []*bundle.Application
	for _, want := range kept {
		at := slices.IndexFunc(loaded, func(a *bundle.Application) bool { return a.Digest.String() == want.Digest })
		if at >= 0 {
			next = append(next, loaded[at])
		} else if a, err := r.Store.Load(want.Digest); err == nil { // otherwise the Fetcher stages it
			next = append(next, a)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.applications = next
}

func (r *Registry) loaded() []*bundle.Application {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.applications
}

// pull is a request for a manifest or a blob.
type pull struct {
	registry, repository string
	reference            string // a tag or a digest
	isManifest           bool
}

// These patterns are compiled on first use. Their counted repeats are large, and most processes never need them.
var (
	// pullPath matches the paths of the OCI distribution specification.
	pullPath = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`^/v2/([a-z0-9._/-]{1,255})/(manifests|blobs)/(sha256:[0-9a-f]{64}|\w[\w.-]{0,127})$`)
	})
	hostSyntax = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[\w.:\[\]-]{1,255}$`) })
)

func parsePull(req *http.Request) (p pull, valid bool) {
	match := pullPath().FindStringSubmatch(req.URL.Path)
	registry := req.URL.Query().Get("ns")
	if match == nil || !hostSyntax().MatchString(registry) {
		return p, false
	}
	return pull{registry: registry, repository: match[1], reference: match[3], isManifest: match[2] == "manifests"}, true
}

func (p pull) isByDigest() bool { return strings.Contains(p.reference, ":") }

// name returns the name of the image, in the format of [bundle.Image.Name].
func (p pull) name() string {
	if p.isByDigest() {
		return p.registry + "/" + p.repository + "@" + p.reference
	}
	return p.registry + "/" + p.repository + ":" + p.reference
}

// ServeHTTP serves HEAD and GET requests for manifests and blobs.
func (r *Registry) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	if req.Method != http.MethodGet && req.Method != http.MethodHead {
		http.Error(w, "this registry is read-only", http.StatusMethodNotAllowed)
		return
	}
	p, valid := parsePull(req)
	if !valid {
		http.NotFound(w, req)
		return
	}
	application, blob, found := r.find(p)
	if !found {
		http.NotFound(w, req)
		return
	}
	f, err := r.Store.Open(application, blob.Digest)
	if err != nil {
		r.Log.Warn("cannot serve a container image", "image", p.name(), "error", err)
		http.NotFound(w, req)
		return
	}
	defer f.Close()
	w.Header().Set("Content-Type", string(blob.MediaType))
	w.Header().Set("Docker-Content-Digest", blob.Digest.String())
	if ranges := req.Header.Get("Range"); ranges != "" && ranges != "bytes=0-" {
		http.ServeContent(w, req, "", time.Time{}, f)
		return
	}
	w.Header().Set("Content-Length", strconv.FormatInt(blob.Size, 10))
	if req.Method == http.MethodGet {
		// containerd rejects a corrupt blob too, but only Copy has it replaced.
		if _, err := r.Store.Copy(w, application, blob.Digest); err != nil {
			r.Log.Warn("cannot serve a container image", "image", p.name(), "error", err)
		}
	}
}

// find returns the requested blob, and the digest of an application that has it.
func (r *Registry) find(p pull) (application string, _ bundle.Blob, found bool) {
	var rewrites k3s.Rewrites
	if !p.isByDigest() {
		rewrites, _ = k3s.ReadRewrites(r.RunDir) // the K3s driver reports a broken file
	}
	for _, a := range r.loaded() {
		for _, i := range a.Images {
			if p.matchesTag(i.Name, rewrites) || p.reference == i.Manifest.Digest.String() {
				return a.Digest.String(), i.Manifest, true
			}
			for _, blob := range i.Blobs[image.DefaultPlatform()] {
				if p.reference == blob.Digest.String() {
					return a.Digest.String(), blob, true
				}
			}
		}
	}
	return "", bundle.Blob{}, false
}

// matchesTag reports whether p asks for the tag that an image is named by.
func (p pull) matchesTag(name string, rewrites k3s.Rewrites) bool {
	rest, isSameRegistry := strings.CutPrefix(name, p.registry+"/")
	repository, isSameTag := strings.CutSuffix(rest, ":"+p.reference)
	isCandidate := p.isManifest && isSameRegistry && isSameTag
	return isCandidate && slices.Contains(rewrites.Names(p.registry, repository), p.repository)
}
