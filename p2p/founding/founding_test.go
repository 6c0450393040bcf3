package founding

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair/repairtest"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
)

// pipeNet connects in-process hosts with net.Pipe. It bypasses the kernel, so it works in virtual time.
type pipeNet struct {
	mu       sync.Mutex
	handlers map[peer.ID]func(network.Stream)
}

type pipeHost struct {
	net  *pipeNet
	self peer.ID
}

type pipeStream struct {
	network.Stream
	net.Conn
	remote peer.ID
}

type pipeConn struct {
	network.Conn
	remote peer.ID
}

func (s pipeStream) Read(p []byte) (int, error)         { return s.Conn.Read(p) }
func (s pipeStream) Write(p []byte) (int, error)        { return s.Conn.Write(p) }
func (s pipeStream) Close() error                       { return s.Conn.Close() }
func (s pipeStream) Reset() error                       { return s.Conn.Close() }
func (s pipeStream) SetReadDeadline(t time.Time) error  { return s.Conn.SetReadDeadline(t) }
func (s pipeStream) SetWriteDeadline(t time.Time) error { return s.Conn.SetWriteDeadline(t) }
func (s pipeStream) SetDeadline(t time.Time) error      { return s.Conn.SetDeadline(t) }

type foundingStream struct{ pipeStream }

func (s foundingStream) Conn() network.Conn { return pipeConn{remote: s.remote} }

func (c pipeConn) RemotePeer() peer.ID { return c.remote }

func (h pipeHost) Handle(_ protocol.ID, _ p2p.Access, fn func(network.Stream)) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.net.handlers[h.self] = fn
}

func (h pipeHost) RemoveHandler(protocol.ID) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	delete(h.net.handlers, h.self)
}

func (h pipeHost) Open(_ context.Context, to peer.ID, _ protocol.ID) (network.Stream, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	fn := h.net.handlers[to]
	if fn == nil {
		return nil, errors.New("not reachable")
	}
	near, far := net.Pipe()
	go fn(foundingStream{pipeStream{Conn: far, remote: h.self}}) // exits when the stream closes
	return foundingStream{pipeStream{Conn: near, remote: to}}, nil
}

func (n *pipeNet) alive() []peer.ID {
	n.mu.Lock()
	defer n.mu.Unlock()
	var out []peer.ID
	for id := range n.handlers {
		out = append(out, id)
	}
	return out
}

// fixture is a site of real Foundings with real files.
type fixture struct {
	t     *testing.T
	net   *pipeNet
	ids   []*identity.Identity // sorted by peer ID
	dirs  []string
	nodes []*Founding
}

func newFixture(t *testing.T, n int) *fixture {
	fx := &fixture{t: t, net: &pipeNet{handlers: map[peer.ID]func(network.Stream){}}, nodes: make([]*Founding, n)}
	root := t.TempDir()
	for i := range n {
		id, _, err := identity.Open(filepath.Join(root, fmt.Sprint("id", i)),
			identity.Hardware{ID: fmt.Sprint("machine ", i)})
		require.NoError(t, err)
		fx.ids = append(fx.ids, id)
		fx.dirs = append(fx.dirs, filepath.Join(root, fmt.Sprint("ledger", i)))
	}
	slices.SortFunc(fx.ids, func(a, b *identity.Identity) int {
		return strings.Compare(a.ID().String(), b.ID().String())
	})
	return fx
}

func (fx *fixture) propose([]string) (*Genesis, condition.List) {
	g := &Genesis{Range: "10.1.0.0/16", Policy: json.RawMessage(`{"ha": true}`)}
	alive := fx.net.alive()
	for _, id := range fx.ids {
		if slices.Contains(alive, id.ID()) {
			g.Founders = append(g.Founders, id.ID().String())
		}
	}
	if len(g.Founders) < len(fx.ids) {
		return nil, condition.TooFewNodes.New("missing", len(fx.ids)-len(g.Founders)).List()
	}
	g.Masters = g.Founders[:min(3, (len(g.Founders)-1)|1)]
	return g, nil
}

type writeFunc func(path string, data []byte) error

func (fx *fixture) start(i int, write writeFunc) {
	f, err := New(Config{
		Dir: fx.dirs[i], Identity: fx.ids[i], Host: pipeHost{fx.net, fx.ids[i].ID()}, Alive: fx.net.alive,
		Propose: fx.propose, Log: slog.New(slog.DiscardHandler), write: write,
	})
	require.NoError(fx.t, err)
	fx.nodes[i] = f
}

func (fx *fixture) stop(i int) {
	if fx.nodes[i] != nil {
		fx.nodes[i].Close()
		fx.nodes[i] = nil
	}
}

func (fx *fixture) close() {
	for i := range fx.nodes {
		fx.stop(i)
	}
	synctest.Wait()
}

// requireOneSite waits until all nodes have persisted the same certificate.
func (fx *fixture) requireOneSite(within time.Duration) Certificate {
	fx.t.Helper()
	ctx, cancel := context.WithTimeout(fx.t.Context(), within)
	defer cancel()
	var first Certificate
	for i, f := range fx.nodes {
		c, err := f.Run(ctx)
		require.NoError(fx.t, err, "node %d waits: %v", i, f.WaitReasons())
		require.NoError(fx.t, c.Verify())
		require.Empty(fx.t, f.WaitReasons())
		if i == 0 {
			first = c
		}
		require.Equal(fx.t, first.Genesis.Digest(), c.Genesis.Digest())
		require.Equal(fx.t, first.Promises, c.Promises)
		state, err := readState(filepath.Join(fx.dirs[i], stateFile))
		require.NoError(fx.t, err)
		require.Equal(fx.t, c.Genesis.Site, state.Founded.Genesis.Site, "on disk before Run returns")
	}
	return first
}

func TestFounding_TenFoundersFinishWithinTwoSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, 10)
		defer fx.close()
		for i := range fx.nodes {
			fx.start(i, nil)
		}
		c := fx.requireOneSite(2 * time.Second)
		require.Equal(t, fx.ids[0].ID().String(), c.Genesis.Proposer, "the lowest ID proposes")
		for i, dir := range fx.dirs {
			incarnation, err := Incarnation(dir)
			require.NoError(t, err)
			require.Equal(t, incarnation, c.Incarnation(fx.ids[i].ID().String()))
		}
	})
}

func TestFounding_ReportsBlockersFromPropose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, 3)
		defer fx.close()
		fx.start(0, nil)
		fx.start(1, nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := fx.nodes[0].Run(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, condition.TooFewNodes.New("missing", 1).List(), fx.nodes[0].WaitReasons())
		fx.start(2, nil)
		fx.requireOneSite(2 * time.Second)
	})
}

// A founder loses power just before or after its nth disk write, either briefly or long enough for the others to abort.
func TestFounding_SurvivesPowerCutAtEachWrite(t *testing.T) {
	repairtest.SkipSyncs(t)
	for node := range 4 {
		for step := 1; step <= 3; step++ {
			for _, written := range []bool{false, true} {
				for _, unreachable := range []time.Duration{time.Second, 15 * time.Second} {
					t.Run(fmt.Sprintf("founder %d, write %d, written %v, away %v",
						node, step, written, unreachable), func(t *testing.T) {
						synctest.Test(t, func(t *testing.T) {
							fx := newFixture(t, 4)
							defer fx.close()
							for i := range fx.nodes {
								if i == node {
									fx.start(i, powerCut(step, written))
								} else {
									fx.start(i, nil)
								}
							}
							ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
							defer cancel()
							_, _ = fx.nodes[node].Run(ctx) // returns at the power cut, or once founded
							fx.stop(node)
							time.Sleep(unreachable) // virtual
							fx.start(node, nil)
							fx.requireOneSite(time.Minute)
						})
					})
				}
			}
		}
	}
}

var errPowerCut = errors.New("power cut")

func powerCut(at int, written bool) writeFunc {
	n := 0
	return func(path string, data []byte) error {
		if n++; n < at {
			return writeState(path, data)
		}
		if written && n == at {
			if err := writeState(path, data); err != nil {
				return err
			}
		}
		return errPowerCut
	}
}

func TestFounding_RunReturnsDiskError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, 2)
		defer fx.close()
		fx.start(0, powerCut(1, false))
		fx.start(1, nil)
		_, err := fx.nodes[0].Run(t.Context())
		require.ErrorIs(t, err, errPowerCut)
		state, err := readState(filepath.Join(fx.dirs[0], stateFile))
		require.NoError(t, err)
		require.Empty(t, state.Attempts)
	})
}

func TestFounding_SurvivesPowerCutOfAllFounders(t *testing.T) {
	for step := 1; step <= 3; step++ {
		t.Run(fmt.Sprint("write ", step), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fx := newFixture(t, 5)
				defer fx.close()
				for i := range fx.nodes {
					fx.start(i, powerCut(step, i%2 == 0))
				}
				time.Sleep(3 * time.Second) // virtual
				for i := range fx.nodes {
					fx.stop(i)
				}
				for _, i := range []int{3, 1, 4, 0, 2} {
					fx.start(i, nil)
				}
				fx.requireOneSite(2 * time.Minute)
			})
		})
	}
}

func TestFounding_ReturnsStoredCertificateAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, 3)
		defer fx.close()
		for i := range fx.nodes {
			fx.start(i, nil)
		}
		before := fx.requireOneSite(2 * time.Second)
		for i := range fx.nodes {
			fx.stop(i)
		}
		fx.start(1, nil)
		after, err := fx.nodes[1].Run(t.Context())
		require.NoError(t, err)
		require.Equal(t, before.Genesis.Digest(), after.Genesis.Digest())
	})
}

func TestFounding_RunFailsAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, 2)
		fx.start(0, nil)
		f := fx.nodes[0]
		fx.close()
		_, err := f.Run(t.Context())
		require.ErrorIs(t, err, errClosed)
	})
}

func TestFounding_RejectsCorruptOrNewerStateFile(t *testing.T) {
	fx := newFixture(t, 1)
	cfg := Config{
		Dir: fx.dirs[0], Identity: fx.ids[0], Host: pipeHost{fx.net, fx.ids[0].ID()}, Alive: fx.net.alive,
	}
	require.NoError(t, os.MkdirAll(cfg.Dir, 0o700))
	for content, want := range map[string]string{`{"version":`: "corrupt", `{"version":9}`: "version 9"} {
		require.NoError(t, writeState(filepath.Join(cfg.Dir, stateFile), []byte(content)))
		_, err := New(cfg)
		require.ErrorContains(t, err, want)
	}
}

func TestFounding_RepairsAnyDamagedFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, 2)
		defer fx.close()
		fx.start(0, nil)
		fx.start(1, nil)
		fx.requireOneSite(time.Minute)
		fx.stop(0)
		fx.stop(1)
		dir := fx.dirs[0]
		good := repairtest.Capture(t, dir)
		for _, name := range good.Names() {
			for _, fault := range repairtest.Faults {
				fault.Apply(t, dir, name, 0.5, repairtest.Image{stateFile: []byte(`{"version":1}`)})
				fx.start(0, nil)
				fx.stop(0)
				require.Equal(t, good, repairtest.Capture(t, dir), "%s is %s", name, fault)
			}
		}

		for _, name := range good.Names() {
			repairtest.Corrupted.Apply(t, dir, name, 0.5, nil)
		}
		cfg := Config{Dir: dir, Identity: fx.ids[0], Host: pipeHost{fx.net, fx.ids[0].ID()}, Alive: fx.net.alive, Propose: fx.propose}
		_, err := New(cfg)
		require.True(t, durable.IsCorrupt(err), "a founder must not forget a promise")
		cfg.Propose = nil
		member, err := New(cfg)
		require.NoError(t, err)
		member.Close()
	})
}
