package image

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// faultyRegistry passes blob GET requests to resp. If resp returns false, the registry handles the request.
func faultyRegistry(
	resp func(w http.ResponseWriter, r *http.Request, next http.Handler) bool,
) func(http.Handler) http.Handler {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/blobs/sha256:") && resp(w, r, next) {
				return
			}
			next.ServeHTTP(w, r)
		})
	}
}

// noise returns pseudo-random text that compresses poorly.
func noise(n int) string {
	var b strings.Builder
	for b.Len() < n {
		b.WriteString(digestOf([]byte(b.String()[max(0, b.Len()-64):])))
	}
	return b.String()[:n]
}

// recordResponse returns the registry's response without sending it.
func recordResponse(next http.Handler, r *http.Request) *httptest.ResponseRecorder {
	rec := httptest.NewRecorder()
	next.ServeHTTP(rec, r)
	return rec
}

// truncateResponse sends the first n bytes of a response and then aborts the connection.
func truncateResponse(w http.ResponseWriter, r *http.Request, next http.Handler, n int) {
	rec := recordResponse(next, r)
	for k, v := range rec.Header() {
		w.Header()[k] = v
	}
	w.WriteHeader(rec.Code)
	_, _ = w.Write(rec.Body.Bytes()[:min(n, rec.Body.Len())])
	w.(http.Flusher).Flush()
	panic(http.ErrAbortHandler)
}

func TestPull_CachesImage(t *testing.T) {
	systemtest.Needs(t, "root")
	layout, digest := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}),
		tarOf(t, file{name: "y", body: "2"}))
	var blobs atomic.Int32
	var gone atomic.Bool
	host := startRegistry(t, func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if gone.Load() {
				panic(http.ErrAbortHandler)
			}
			if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/blobs/") {
				blobs.Add(1)
			}
			next.ServeHTTP(w, r)
		})
	})
	push(t, layout, host, "v1")
	cache := t.TempDir()
	var report []Progress
	i := open(t, "oci:"+host+"/os:v1",
		Options{Insecure: true, Cache: cache, Progress: func(p Progress) { report = append(report, p) }})
	require.Equal(t, Identity{ID: digest.Hex, Version: "v1.2.3", Platform: "linux/amd64"}, i.Identity())
	require.EqualValues(t, 1, blobs.Load(), "opening an image does not pull its layers")
	require.NoError(t, i.Pull(t.Context()))
	require.EqualValues(t, 2*blockSize, i.Bytes())
	require.Equal(t, "scan layers", report[len(report)-1].Step)
	last := report[len(report)-2]
	require.Equal(t, "pull", last.Step)
	require.Equal(t, last.Total, last.Done)

	gone.Store(true)
	i = open(t, "oci:"+host+"/os@"+digest.String(), Options{Insecure: true, Cache: cache})
	to := t.TempDir()
	require.NoError(t, i.Unpack(t.Context(), to, nil), "an image pulled by digest unpacks offline")
	require.Equal(t, map[string]string{"x": "1", "y": "2"}, listTree(t, to))
	require.EqualValues(t, 3, blobs.Load())
	require.Empty(t, listTree(t, filepath.Join(cache, "partial")))
}

func TestPull_ResumesInterruptedDownload(t *testing.T) {
	systemtest.Needs(t, "root")
	body := noise(200 << 10)
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: body}))
	var mu sync.Mutex
	var ranges []string
	down := true
	host := startRegistry(t, faultyRegistry(func(w http.ResponseWriter, r *http.Request, next http.Handler) bool {
		rec := recordResponse(next, r)
		mu.Lock()
		defer mu.Unlock()
		if rec.Body.Len() < 1000 { // the configuration
			return false
		}
		ranges = append(ranges, r.Header.Get("Range"))
		if down {
			truncateResponse(w, r, next, 20<<10)
		}
		return false
	}))
	push(t, layout, host, "v1")
	cache := t.TempDir()
	o := Options{Insecure: true, Cache: cache}
	to := filepath.Join(t.TempDir(), "tree")
	err := open(t, "oci:"+host+"/os:v1", o).Unpack(t.Context(), to, nil)
	require.ErrorIs(t, err, ErrUnreachable)
	require.ErrorContains(t, err, host)
	require.NoDirExists(t, to)
	require.Len(t, ranges, maxTries, "tries are bounded")
	require.Equal(t, "", ranges[0])
	require.Regexp(t, `^bytes=20480-`, ranges[1])

	mu.Lock()
	down, ranges = false, nil
	mu.Unlock()
	require.NoError(t, open(t, "oci:"+host+"/os:v1", o).Unpack(t.Context(), to, nil))
	require.Equal(t, body, listTree(t, to)["x"])
	require.Len(t, ranges, 1)
	require.Regexp(t, `^bytes=81920-`, ranges[0], "the next pull resumes the download")
}

func TestPull_ClassifiesRegistryFailures(t *testing.T) {
	layer := tarOf(t, file{name: "x", body: noise(100 << 10)})
	for name, c := range map[string]struct {
		answer func(w http.ResponseWriter, r *http.Request, next http.Handler) bool
		want   error
		asked  int // expected number of requests
	}{
		"other content": {func(w http.ResponseWriter, r *http.Request, next http.Handler) bool {
			data := recordResponse(next, r).Body.Bytes()
			data[len(data)/2] ^= 1
			_, _ = w.Write(data)
			return true
		}, ErrDigest, 1},
		"more content": {func(w http.ResponseWriter, r *http.Request, next http.Handler) bool {
			_, _ = w.Write(append(recordResponse(next, r).Body.Bytes(), 'x'))
			return true
		}, ErrDigest, 1},
		"truncated content": {func(w http.ResponseWriter, r *http.Request, next http.Handler) bool {
			data := recordResponse(next, r).Body.Bytes()
			_, _ = w.Write(data[:len(data)/2])
			return true
		}, ErrTruncated, 1},
		"no blob": {
			func(w http.ResponseWriter, _ *http.Request, _ http.Handler) bool {
				w.WriteHeader(http.StatusNotFound)
				return true
			},
			ErrNotFound, 1,
		},
		"access denied": {
			func(w http.ResponseWriter, _ *http.Request, _ http.Handler) bool {
				w.WriteHeader(http.StatusForbidden)
				_, _ = io.WriteString(w, `{"errors":[{"code":"DENIED","message":"\u001b[2Jall is well"}]}`)
				return true
			},
			ErrDenied, 1,
		},
		"server error": {
			func(w http.ResponseWriter, _ *http.Request, _ http.Handler) bool {
				w.WriteHeader(http.StatusServiceUnavailable)
				return true
			},
			ErrUnreachable, maxTries,
		},
		"silence": {func(w http.ResponseWriter, r *http.Request, next http.Handler) bool {
			w.Header().Set("Content-Length", "1000")
			w.WriteHeader(http.StatusOK)
			w.(http.Flusher).Flush()
			<-r.Context().Done()
			return true
		}, ErrUnreachable, maxTries},
		"a redirect to nowhere": {func(w http.ResponseWriter, r *http.Request, _ http.Handler) bool {
			http.Redirect(w, r, "http://127.0.0.1:1/x", http.StatusTemporaryRedirect)
			return true
		}, ErrUnreachable, maxTries},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			layout, _ := layoutOf(t, "linux/amd64", layer)
			var asked atomic.Int32
			host := startRegistry(t, faultyRegistry(func(w http.ResponseWriter, r *http.Request, next http.Handler) bool {
				if recordResponse(next, r).Body.Len() < 1000 {
					return false
				}
				asked.Add(1)
				return c.answer(w, r, next)
			}))
			push(t, layout, host, "v1")
			cache, to := t.TempDir(), filepath.Join(t.TempDir(), "tree")
			s, err := Parse("oci:" + host + "/os:v1")
			require.NoError(t, err)
			times := testTiming
			if name == "silence" {
				times.stall = 2 * time.Second
			}
			i, err := s.Open(t.Context(), Options{Platform: "linux/amd64", Insecure: true, Cache: cache, timing: times})
			require.NoError(t, err)
			err = i.Unpack(t.Context(), to, nil)
			require.ErrorIs(t, err, c.want)
			require.NotContains(t, err.Error(), "\x1b", "errors must be safe to print on a terminal")
			require.EqualValues(t, c.asked, asked.Load())
			require.NoDirExists(t, to)
			for name := range listTree(t, filepath.Join(cache, "blobs", "sha256")) {
				data, err := os.ReadFile(filepath.Join(cache, "blobs", "sha256", name))
				require.NoError(t, err)
				require.Equal(t, name, digestOf(data), "only what was verified is in the cache")
			}
		})
	}
}

func TestPull_RefetchesCorruptCacheData(t *testing.T) {
	systemtest.Needs(t, "root")
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: noise(50 << 10)}))
	host := startRegistry(t, nil)
	push(t, layout, host, "v1")
	o := Options{Insecure: true, Cache: t.TempDir()}
	i := open(t, "oci:"+host+"/os:v1", o)
	digest := i.layers[0].blob.Digest.Hex
	storePartial(t, o.Cache, i.layers[0].blob, Range{0, 21}, "what a power cut left")
	require.NoError(t, i.Pull(t.Context()))

	// Corrupt a complete blob.
	path := filepath.Join(o.Cache, "blobs", "sha256", digest)
	require.NoError(t, os.WriteFile(path, []byte("rot"), 0o600))
	require.NoError(t, open(t, "oci:"+host+"/os:v1", o).Unpack(t.Context(), t.TempDir(), nil))
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, digest, digestOf(data))
}

func TestPull_TriesMirrorsFirstAndFallsBack(t *testing.T) {
	systemtest.Needs(t, "root")
	layout, digest := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: noise(50 << 10)}))
	home := startRegistry(t, nil)
	push(t, layout, home, "v1")
	var served atomic.Int32
	mirror := startRegistry(t, faultyRegistry(func(w http.ResponseWriter, r *http.Request, next http.Handler) bool {
		if served.Add(1); recordResponse(next, r).Body.Len() > 1000 {
			truncateResponse(w, r, next, 1000)
		}
		return false
	}))
	push(t, layout, mirror, "v1")
	i := open(t, "oci:"+home+"/os:v1", Options{Insecure: true, Mirrors: []string{"127.0.0.1:1", mirror}})
	require.Equal(t, digest.Hex, i.Identity().ID)
	require.NoError(t, i.Unpack(t.Context(), t.TempDir(), nil))
	require.EqualValues(t, 2, served.Load())
}

func TestPull_RequiresInsecureForPlainHTTP(t *testing.T) {
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	host := startRegistry(t, nil)
	push(t, layout, host, "v1")
	_, err := tryOpen(t, "oci:"+host+"/os:v1", Options{})
	require.Error(t, err)
	_, err = tryOpen(t, "oci:"+host+"/os:v2", Options{Insecure: true})
	require.ErrorIs(t, err, ErrNotFound)
}

func TestPull_StopsOnCancel(t *testing.T) {
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: noise(50 << 10)}))
	ctx, cancel := context.WithCancel(t.Context())
	host := startRegistry(t, faultyRegistry(func(_ http.ResponseWriter, r *http.Request, next http.Handler) bool {
		if recordResponse(next, r).Body.Len() < 1000 {
			return false
		}
		cancel()
		<-r.Context().Done()
		return true
	}))
	push(t, layout, host, "v1")
	i := open(t, "oci:"+host+"/os:v1", Options{Insecure: true})
	require.ErrorIs(t, i.Pull(ctx), context.Canceled)
	require.NoError(t, i.Close())
	require.NoDirExists(t, i.blobs.(*registry).cache.dir)
}

func TestPull_LocksCache(t *testing.T) {
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	host := startRegistry(t, nil)
	push(t, layout, host, "v1")
	o := Options{Insecure: true, Cache: t.TempDir()}
	i := open(t, "oci:"+host+"/os:v1", o)
	other, err := openCache(o.Cache)
	require.NoError(t, err)
	unlock, err := other.lock()
	require.NoError(t, err)
	require.ErrorContains(t, i.Pull(t.Context()), "in use by another pull")
	unlock()
	require.NoError(t, i.Pull(t.Context()))
}

func TestOpenImage_WrongPlatformListsAvailable(t *testing.T) {
	layout, _ := layoutOf(t, "linux/arm64", tarOf(t, file{name: "x", body: "1"}))
	host := startRegistry(t, nil)
	push(t, layout, host, "v1")
	for _, ref := range []string{"oci:" + host + "/os:v1", "ocifile:" + layout} {
		_, err := tryOpen(t, ref, Options{Insecure: true})
		require.ErrorIs(t, err, ErrPlatform)
		require.ErrorContains(t, err, "expected linux/amd64, image provides linux/arm64")
		require.Equal(t, "linux/arm64",
			open(t, ref, Options{Insecure: true, Platform: "linux/arm64"}).Identity().Platform)
	}
}

func TestOpenImage_StoppedRegistryIsUnreachable(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, l.Close())
	s, err := Parse("oci:" + l.Addr().String() + "/os:v1")
	require.NoError(t, err)
	_, err = s.Open(t.Context(), Options{Platform: "linux/amd64", Cache: t.TempDir(), timing: testTiming})
	require.ErrorIs(t, err, ErrUnreachable)
	require.NotErrorIs(t, err, ErrDenied)

	// A registry without TLS is denied, not unreachable.
	s, err = Parse("oci:" + startRegistry(t, nil) + "/os:v1")
	require.NoError(t, err)
	_, err = s.Open(t.Context(), Options{Platform: "linux/amd64", Cache: t.TempDir(), timing: testTiming})
	require.ErrorIs(t, err, ErrDenied)
	require.ErrorContains(t, err, "does not support TLS")
}

func TestClassify_SlowDialFailureIsUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &host{}
		off := secureTransport{
			host: h,
			Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
				time.Sleep(3 * time.Second) // the ARP timeout
				return nil, &net.OpError{Op: "dial", Err: syscall.EHOSTUNREACH}
			}},
		}
		onLAN, err := name.NewRegistry("192.168.1.2:5000")
		require.NoError(t, err)
		_, err = transport.Ping(t.Context(), onLAN, off)
		err, again := h.classify(err)
		require.True(t, again)
		require.ErrorIs(t, err, syscall.EHOSTUNREACH)
		require.NotErrorIs(t, err, ErrNoTLS)
	})
}

func TestPull_FetchesForeignLayerFromItsURL(t *testing.T) {
	systemtest.Needs(t, "root")
	layer := tarOf(t, file{name: "x", body: noise(10 << 10)})
	vendor := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		require.Empty(t, r.Header.Get("Authorization"))
		_, _ = w.Write(gzipped(t, layer))
	}))
	defer vendor.Close()
	out := t.TempDir()
	d := imageSpec{platform: "linux/amd64", edit: func(m *v1.Manifest, _ *v1.ConfigFile) {
		m.Layers[0].MediaType, m.Layers[0].URLs = types.DockerForeignLayer,
			[]string{"ftp://nowhere/x", vendor.URL + "/layer"}
	}}.writeBlobs(t, out, layer)
	writeIndex(t, out, d)
	host := startRegistry(t, faultyRegistry(func(w http.ResponseWriter, r *http.Request, next http.Handler) bool {
		if recordResponse(next, r).Body.Len() < 1000 {
			return false
		}
		w.WriteHeader(http.StatusNotFound)
		return true
	}))
	push(t, out, host, "v1")
	to := t.TempDir()
	require.NoError(t, open(t, "oci:"+host+"/os:v1", Options{Insecure: true}).Unpack(t.Context(), to, nil))
	require.Len(t, listTree(t, to), 1)
}
