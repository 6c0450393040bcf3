package idle

import (
	"context"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/bench/lan"
	"github.com/muster-edge/muster/e2e/bench/peer"
)

func TestIdle_ComputesMeanAndMax(t *testing.T) {
	require.InDelta(t, 2, Mean([]float64{1, 2, 3}), 1e-9)
	require.InDelta(t, 3, Max([]float64{1, 3, 2}), 1e-9)
	require.Zero(t, Mean(nil))
	require.Zero(t, Max(nil))
}

func TestIdle_ComputesMedianOfWorkers(t *testing.T) {
	values := []float64{9, 1, 4, 2}
	require.InDelta(t, 3, Median(Result{}.OfWorkers(values)), 1e-9, "a peer without roles")
	require.InDelta(t, 2, Median(Result{IsWorker: []bool{false, true, true, true}}.OfWorkers(values)), 1e-9)
	require.Zero(t, Median(nil))
}

// idlePeer is a peer with two idle nodes on a real LAN.
type idlePeer struct {
	lan       *lan.LAN
	processes []*lan.Process
}

func (*idlePeer) Name() string                                        { return "sleepers" }
func (*idlePeer) Start(context.Context, int) error                    { return nil }
func (*idlePeer) Join(context.Context) (peer.JoinResult, error)       { return peer.JoinResult{}, nil }
func (*idlePeer) Command(context.Context, int, ...string) *exec.Cmd   { return nil }
func (*idlePeer) Stop() error                                         { return nil }
func (*idlePeer) Goroutines(_ context.Context, node int) (int, error) { return 10 * node, nil }
func (p *idlePeer) Process(_ context.Context, node int) (int, error) {
	return p.processes[node-1].PID(), nil
}

func TestIdle_MeasuresUnderlayTrafficAndMemory(t *testing.T) {
	network, err := lan.New(t.Context(), "idletest", 2)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, network.Close()) })
	p := &idlePeer{lan: network}
	for i := 1; i <= 2; i++ {
		process, err := lan.Start("pinger", network.Node(i).Command(t.Context(),
			"ping", "-q", "-i", "0.01", "-s", "1000", network.Node(3-i).Address().String()),
			filepath.Join(t.TempDir(), "log"))
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, process.Stop()) })
		p.processes = append(p.processes, process)
	}
	result, err := Measure(t.Context(), p, 2, Options{Settle: 100 * time.Millisecond, Window: time.Second})
	require.NoError(t, err)
	require.Len(t, result.BytesPerSecond, 2)
	for node := range 2 {
		require.Greater(t, result.BytesPerSecond[node], 4000.0, "both ends ping, each ping is answered")
		require.Positive(t, result.PrivateMemory[node])
		require.Less(t, result.CPU[node], 1.0, "ping has one thread")
	}
	require.Equal(t, []float64{10, 20}, result.Goroutines)
}

func TestIdle_FailsWithoutAgentProcess(t *testing.T) {
	_, err := Measure(t.Context(), peer.NewVeth(t.TempDir()), 1, Options{})
	require.ErrorIs(t, err, peer.ErrNoProcess)
}
