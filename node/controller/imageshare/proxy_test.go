package imageshare

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade/image"
)

// fakeStore is a cache that holds a prefix of one blob.
type fakeStore struct {
	text []byte
	hex  string
	mu   sync.Mutex
	has  int64
}

func newFakeStore(text []byte, has int64) *fakeStore {
	return &fakeStore{text: text, hex: hexOf(text), has: has}
}

func (s *fakeStore) Ranges(blob v1.Hash) ([]image.Range, int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if blob.Hex != s.hex || s.has == 0 {
		return nil, 0, fs.ErrNotExist
	}
	return []image.Range{{From: 0, To: s.has}}, int64(len(s.text)), nil
}

func (s *fakeStore) ReadAt(_ v1.Hash, p []byte, off int64) (int, error) {
	return copy(p, s.text[off:]), nil
}

func (s *fakeStore) Signatures(v1.Hash) ([]byte, error) { return []byte(`{"signed":true}`), nil }

func (s *fakeStore) grow(to int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.has = to
}

func hexOf(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])
}

// layer returns a blob that is too large for the proxy to verify.
func layer() []byte {
	text := make([]byte, maxBufferedSize+1<<20)
	_, _ = rand.NewChaCha8([32]byte{7}).Read(text) // it never fails
	return text
}

type pipe struct{ net.Conn }

func (p pipe) Reset() error { return p.Close() }

// fakeSwarm is a [Mesh] whose members are stream handlers.
type fakeSwarm struct {
	site     Swarm
	serve    map[roles.NodeID]func(Stream)
	requests []roles.NodeID
	done     sync.WaitGroup
}

func (n *fakeSwarm) proxy() *Proxy {
	return &Proxy{Env: controllertest.Env(nil), Mesh: n, Staging: new(notify.Notifier)}
}

func (n *fakeSwarm) Swarm() (Swarm, error) { return n.site, nil }

func (n *fakeSwarm) Open(_ context.Context, to roles.NodeID) (Stream, error) {
	n.requests = append(n.requests, to)
	local, other := net.Pipe()
	n.done.Go(func() {
		defer other.Close()
		n.serve[to](pipe{other})
	})
	return pipe{local}, nil
}

// privateLAN consists of all private addresses.
type privateLAN struct{}

func (privateLAN) IsLocal(a netip.Addr) bool { return a.IsPrivate() }

// changeSignal is an agent that sends each call of Changed to a channel.
type changeSignal struct {
	controller.Agent

	changed chan<- struct{}
}

func (s changeSignal) Changed() { s.changed <- struct{}{} }

func servesFrom(held BlobStore) func(Stream) {
	g := NewBlobServer(held, privateLAN{}, slog.New(slog.DiscardHandler))
	return func(s Stream) { _ = g.serve(s, g.lan) }
}

// get sends a request as the fetching process does.
func get(t *testing.T, m *Proxy, blob string, from, to int64) (answer *httptest.ResponseRecorder, cut bool) {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/v2/image/blobs/"+blob, nil)
	if to > 0 {
		r.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", from, to-1))
	}
	answer = httptest.NewRecorder()
	defer func() {
		if err := recover(); err != nil {
			require.Equal(t, http.ErrAbortHandler, err)
			cut = true
		}
	}()
	m.ServeHTTP(answer, r)
	return answer, false
}

func TestImageProxy_StreamsFromPeerThatIsStillDownloading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		text := layer()
		b := newFakeStore(text, 1<<20)
		n := fakeSwarm{
			site:  Swarm{Self: "a", Image: "sha256:1", Seeders: []Seeder{{ID: "b", Partial: true, Local: true}}, Ahead: 1},
			serve: map[roles.NodeID]func(Stream){"b": servesFrom(b)},
		}
		go func() {
			for has := int64(1 << 20); has < int64(len(text)); has += 1 << 20 {
				time.Sleep(5 * time.Second)
				b.grow(min(has+1<<20, int64(len(text))))
			}
		}()
		got, cut := get(t, n.proxy(), "sha256:"+hexOf(text), 0, 0)
		require.False(t, cut)
		require.Equal(t, http.StatusOK, got.Code)
		require.True(t, bytes.Equal(text, got.Body.Bytes()))
		require.Len(t, n.requests, 1)

		got, _ = get(t, n.proxy(), "sha256:"+hexOf(text), 100, 5<<20)
		require.Equal(t, http.StatusPartialContent, got.Code)
		require.Equal(t, fmt.Sprintf("bytes 100-%d/%d", 5<<20-1, len(text)), got.Header().Get("Content-Range"))
		require.True(t, bytes.Equal(text[100:5<<20], got.Body.Bytes()))
	})
}

// One member sends a byte per second, one sends nothing, and one disconnects midway. The next member resumes at the
// same offset.
func TestImageProxy_ResumesFromAnotherPeerAfterStall(t *testing.T) {
	text := layer()
	for name, faulty := range map[string]func(Stream){
		"a byte a second": func(s Stream) {
			_ = serveFaulty(s, int64(len(text)), func(at int64) error {
				time.Sleep(time.Second)
				_, err := s.Write(text[at : at+1])
				return err
			})
		},
		"nothing": func(s Stream) {
			_ = serveFaulty(s, int64(len(text)), func(int64) error {
				time.Sleep(time.Minute)
				return errors.New("over")
			})
		},
		"it is switched off": func(s Stream) {
			_ = serveFaulty(s, int64(len(text)), func(at int64) error {
				_, err := s.Write(text[at : at+1<<20])
				return errors.Join(err, errors.New("off"))
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := fakeSwarm{
					site: Swarm{Self: "a", Image: "sha256:1", Ahead: 1, Seeders: []Seeder{
						{ID: "odd", Local: true}, {ID: "part", Partial: true, Local: true},
					}},
					serve: map[roles.NodeID]func(Stream){"odd": faulty, "part": servesFrom(newFakeStore(text, int64(len(text))))},
				}
				start := time.Now()
				got, cut := get(t, n.proxy(), "sha256:"+hexOf(text), 0, 0)
				require.False(t, cut)
				require.True(t, bytes.Equal(text, got.Body.Bytes()))
				require.Equal(t, []roles.NodeID{"odd", "part"}, n.requests)
				require.Less(t, time.Since(start), 12*time.Second)
				n.done.Wait()
			})
		})
	}
}

// The machine falls back to the registry even if no other member has the image.
func TestImageProxy_AbandonsOnlyPeerIfSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		text := layer()
		n := fakeSwarm{
			site: Swarm{Self: "a", Image: "sha256:1", Ahead: 1, Seeders: []Seeder{{ID: "odd", Local: true}}},
			serve: map[roles.NodeID]func(Stream){"odd": func(s Stream) {
				_ = serveFaulty(s, int64(len(text)), func(at int64) error {
					time.Sleep(time.Second)
					_, err := s.Write(text[at : at+1])
					return err
				})
			}},
		}
		start := time.Now()
		_, cut := get(t, n.proxy(), "sha256:"+hexOf(text), 0, 0)
		require.True(t, cut, "its caller goes on at another host")
		require.Less(t, time.Since(start), maxPeerWait)
		n.done.Wait()
	})
}

// serveFaulty replies to a request, and then calls next for each offset to simulate a faulty member.
func serveFaulty(s Stream, size int64, next func(at int64) error) error {
	r, err := readRequest(s)
	for at := r.From; err == nil && at < size; at++ {
		if at == r.From {
			err = writeMessage(s, reply{Size: size})
		}
		if err == nil {
			err = next(at)
		}
	}
	return err
}

func TestImageProxy_DeprioritizesPeerThatServedCorruptData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		text, small := layer(), []byte(`{"schemaVersion":2}`)
		lies := func(s Stream) {
			r, err := readRequest(s)
			if err == nil && r.Blob == "sha256:"+hexOf(small) {
				err = errors.Join(writeMessage(s, reply{Size: 4}), write(s, []byte("evil")))
			} else if err == nil {
				err = errors.Join(writeMessage(s, reply{Size: int64(len(text))}), write(s, make([]byte, len(text))))
			}
			_ = err // the client may have disconnected
		}
		n := fakeSwarm{
			site: Swarm{Self: "a", Image: "sha256:1", Ahead: 1, Seeders: []Seeder{
				{ID: "liar", Local: true}, {ID: "part", Partial: true, Local: true},
			}},
			serve: map[roles.NodeID]func(Stream){"liar": lies, "part": servesFrom(newFakeStore(text, int64(len(text))))},
		}
		m := n.proxy()
		got, _ := get(t, m, "sha256:"+hexOf(text), 0, 0)
		require.False(t, bytes.Equal(text, got.Body.Bytes()), "nobody has checked it yet")
		m.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodDelete, "/", nil))
		got, _ = get(t, m, "sha256:"+hexOf(text), 0, 0)
		require.True(t, bytes.Equal(text, got.Body.Bytes()))
		require.Equal(t, []roles.NodeID{"liar", "part"}, n.requests)

		n.serve["part"] = servesFrom(newFakeStore(small, int64(len(small))))
		got, _ = get(t, n.proxy(), "sha256:"+hexOf(small), 0, 0)
		require.Equal(t, string(small), got.Body.String(), "manifests are checked on the way")
	})
}

// The first machine uses the registry after a short wait, the others follow in order, and none waits forever.
func TestImageProxy_StaggersRegistryFallback(t *testing.T) {
	lacks := map[roles.NodeID]func(Stream){"b": servesFrom(newFakeStore(layer(), 0))}
	holder := []Seeder{{ID: "b", Partial: true, Local: true}}
	for _, c := range []struct {
		name string
		site Swarm
		code int
		wait time.Duration
	}{
		{"somebody upgrades this machine alone", Swarm{}, http.StatusNotFound, 0},
		{"the first of three", Swarm{Image: "sha256:1", Behind: 2}, http.StatusServiceUnavailable, minPeerWait},
		{
			"the second, and the first has none yet",
			Swarm{Image: "sha256:1", Ahead: 1, Seeders: holder},
			http.StatusServiceUnavailable, 13 * time.Second,
		},
		{"the last of a hundred", Swarm{Image: "sha256:1", Ahead: 99}, http.StatusServiceUnavailable, maxPeerWait},
		{
			"those who have it are elsewhere",
			Swarm{Image: "sha256:1", Seeders: []Seeder{{ID: "b"}}},
			http.StatusServiceUnavailable, minPeerWait,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := fakeSwarm{site: c.site, serve: lacks}
				start := time.Now()
				m := n.proxy()
				got, _ := get(t, m, "sha256:"+hexOf([]byte("x")), 0, 0)
				require.Equal(t, c.code, got.Code, got.Body)
				require.InDelta(t, c.wait.Seconds(), time.Since(start).Seconds(), 0.5)

				start = time.Now()
				got, _ = get(t, m, "sha256:"+hexOf([]byte("y")), 0, 0)
				require.Equal(t, c.code, got.Code, got.Body)
				require.Less(t, time.Since(start), time.Second, "it has the uplink now")
			})
		})
	}
}

func TestImageProxy_UsesRemotePeersIfRegistryFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		text := layer()
		n := fakeSwarm{
			site:  Swarm{Image: "sha256:1", Seeders: []Seeder{{ID: "b"}}},
			serve: map[roles.NodeID]func(Stream){"b": servesFrom(newFakeStore(text, int64(len(text))))},
		}
		m := n.proxy()
		got, _ := get(t, m, "sha256:"+hexOf(text), 0, 0)
		require.Equal(t, http.StatusServiceUnavailable, got.Code)
		got, _ = get(t, m, "sha256:"+hexOf(text), 0, 0)
		require.True(t, bytes.Equal(text, got.Body.Bytes()))
	})
}

func TestImageProxy_RetriesPeersPeriodicallyAfterFallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := fakeSwarm{
			site:  Swarm{Image: "sha256:1", Behind: 1, Seeders: []Seeder{{ID: "b", Partial: true, Local: true}}},
			serve: map[roles.NodeID]func(Stream){"b": servesFrom(newFakeStore(layer(), 0))},
		}
		m := n.proxy()
		part := func(at int64) {
			got, _ := get(t, m, "sha256:"+hexOf([]byte("x")), at, at+1)
			require.Equal(t, http.StatusServiceUnavailable, got.Code)
		}
		part(0)
		before := len(n.requests)
		for at := range int64(100) {
			part(at + 1)
		}
		require.Len(t, n.requests, before)
		time.Sleep(registryStickiness)
		part(200)
		require.Len(t, n.requests, before+1)
		n.done.Wait()
	})
}

func TestImageProxy_DeprioritizesLaggingPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		text := layer()
		n := fakeSwarm{site: Swarm{Image: "sha256:1", Ahead: 1}, serve: map[roles.NodeID]func(Stream){}}
		for _, id := range []roles.NodeID{"b", "c", "d", "e"} {
			n.site.Seeders = append(n.site.Seeders, Seeder{ID: id, Partial: true, Local: true})
			n.serve[id] = servesFrom(newFakeStore(text, 0))
		}
		m := n.proxy()
		ahead := m.rankSeeders(n.site, false)[3].ID
		n.serve[ahead] = servesFrom(newFakeStore(text, 1<<20))
		for at := range int64(20) {
			got, _ := get(t, m, "sha256:"+hexOf(text), at, at+100)
			require.Equal(t, http.StatusPartialContent, got.Code)
		}
		require.Len(t, n.requests, 3+20)
		n.done.Wait()
	})
}

// Every second range is one that the members have in their slots, and so never fetch.
func TestImageProxy_WaitsOnceForRangesThatNoPeerFetches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		text := layer()
		n := fakeSwarm{
			site:  Swarm{Image: "sha256:1", Ahead: 1, Seeders: []Seeder{{ID: "b", Partial: true, Local: true}}},
			serve: map[roles.NodeID]func(Stream){"b": servesFrom(newFakeStore(text, 1<<20))},
		}
		m, start := n.proxy(), time.Now()
		for at := range int64(50) {
			got, _ := get(t, m, "sha256:"+hexOf(text), at, at+100)
			require.Equal(t, http.StatusPartialContent, got.Code)
			got, _ = get(t, m, "sha256:"+hexOf(text), 2<<20+at, 3<<20)
			require.Equal(t, http.StatusServiceUnavailable, got.Code)
		}
		require.Less(t, time.Since(start), 15*time.Second)
		n.done.Wait()
	})
}

func TestBlobServer_LimitsConcurrentUploads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		text := layer()
		serve := servesFrom(newFakeStore(text, 1<<20))
		blob := request{Blob: "sha256:" + hexOf(text)}
		var done sync.WaitGroup
		defer done.Wait()
		send := func(r request) (reply, func()) {
			local, other := net.Pipe()
			done.Go(func() { defer other.Close(); serve(pipe{other}) })
			require.NoError(t, writeMessage(pipe{local}, r))
			var msg reply
			require.NoError(t, readMessage(pipe{local}, &msg))
			return msg, func() {
				_ = local.Close()
				time.Sleep(time.Second) // the server may be waiting for its rate limiter before it notices
				synctest.Wait()
			}
		}
		size := reply{Size: int64(len(text))}
		first, end := send(blob)
		require.Equal(t, size, first)
		second, alsoEnd := send(blob)
		defer alsoEnd()
		require.Equal(t, size, second)
		third, over := send(blob)
		over()
		require.Equal(t, reply{Busy: true}, third)
		small, over := send(request{Blob: blob.Blob, To: minProgressBytes})
		over()
		require.Equal(t, size, small, "a small part takes nobody's place")
		lacks, over := send(request{Blob: blob.Blob, From: 1 << 20})
		over()
		require.Equal(t, reply{}, lacks, "who asks for what is not there takes nobody's place")
		signed, over := send(request{Blob: "sha256-" + hexOf(text) + ".sig"})
		over()
		require.Equal(t, reply{Size: 15}, signed)
		end()
		again, over := send(blob)
		over()
		require.Equal(t, size, again)
	})
}

func TestAnnounce_PublishesImageWhileClientIsConnected(t *testing.T) {
	changed := make(chan struct{}, 9)
	m := &Proxy{Env: controller.Env{Agent: changeSignal{changed: changed}}}
	socket := filepath.Join(t.TempDir(), SocketName)
	listener, err := net.Listen("unix", socket)
	require.NoError(t, err)
	agent := httptest.NewUnstartedServer(m)
	agent.Listener = listener
	agent.Start()
	defer agent.Close()
	reported := func() site.NextImage {
		var f site.Facts
		m.ReportFacts(&f)
		return f.Rollout.Next
	}
	ctx, end := context.WithCancel(t.Context())
	next := site.NextImage{Digest: "sha256:" + hexOf(nil), Source: "oci:box:v2", LimitRate: 1000}
	require.Error(t, Announce(ctx, socket, "../x", next.Source, 0))
	require.NoError(t, Announce(ctx, socket, next.Digest, next.Source, next.LimitRate))
	<-changed
	require.Equal(t, next, reported())

	newer := site.NextImage{Digest: next.Digest, Source: "oci:box:v3"}
	another, alsoEnd := context.WithCancel(t.Context())
	require.NoError(t, Announce(another, socket, newer.Digest, newer.Source, 0))
	<-changed
	end()
	<-changed
	require.Equal(t, newer, reported(), "the end of an older one changes nothing")
	alsoEnd()
	<-changed
	require.Empty(t, reported())
}

func FuzzRequest(f *testing.F) {
	f.Add("sha256:"+hexOf(nil), "bytes=0-1")
	f.Add("sha256-"+hexOf(nil)+".sig", "")
	f.Add("../../../../etc/passwd", "bytes=9-1")
	f.Fuzz(func(t *testing.T, blob, header string) {
		if h, _, err := parseBlobName(blob); err == nil {
			require.Regexp(t, "^[0-9a-f]{64}$", h.Hex)
		}
		var a response
		if a.parseRange(header) == nil && header != "" {
			require.GreaterOrEqual(t, a.req.From, int64(0))
			require.Greater(t, a.req.To, a.req.From)
		}
	})
}

func TestImageProxy_AsksDifferentPeersForSignatures(t *testing.T) {
	serve := servesFrom(newFakeStore(nil, 0))
	n := fakeSwarm{
		site:  Swarm{Self: "a", Seeders: []Seeder{{ID: "liar", Local: true}, {ID: "seed", Partial: true, Local: true}}},
		serve: map[roles.NodeID]func(Stream){"liar": serve, "seed": serve},
	}
	proxy := n.proxy()
	for range 64 {
		got, _ := get(t, proxy, "sha256-"+hexOf(nil)+".sig", 0, 0)
		require.Equal(t, http.StatusOK, got.Code)
	}
	n.done.Wait()
	require.Contains(t, n.requests, roles.NodeID("seed"))
}
