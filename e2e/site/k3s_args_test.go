package site

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/process"
)

// configure sets the K3s arguments of all masters, effective at their agents' next start.
func (s *mastersSite) configure(args ...string) {
	s.t.Helper()
	s.config.K3s = map[string]any{"args": args}
	for _, name := range s.names() {
		require.NoError(s.t, s.Configure(s.t.Context(), name, s.config.yaml(s.t)))
	}
}

// applyArgs configures all masters, and restarts their agents together.
func (s *mastersSite) applyArgs(args ...string) {
	s.t.Helper()
	s.configure(args...)
	for _, name := range s.names() {
		require.NoError(s.t, s.KillAgent(s.t.Context(), name, unix.SIGKILL))
	}
	require.NoError(s.t, s.Start(s.t.Context()))
}

// waitAllK3sArg waits until every node is Ready with a K3s argument that contains part.
func (s *mastersSite) waitAllK3sArg(part string) {
	s.t.Helper()
	s.waitK3sArg(part, s.names()...)
	s.waitReady(readyTimeout)
}

// waitK3sArg waits until K3s on the given nodes runs with an argument that contains part.
func (s *testSite) waitK3sArg(part string, names ...string) {
	s.t.Helper()
	for _, name := range names {
		s.eventually(readyTimeout, name+" runs K3s with "+part, func() error {
			// Avoid kubectl, which hangs while K3s restarts.
			out, err := s.Exec(s.t.Context(), name, "/bin/sh", "-c",
				`tr '\0' ' ' </proc/$(cat /run/k3s*.pid)/cmdline`)
			if err == nil && !strings.Contains(out, part) {
				err = errors.New(out)
			}
			return err
		})
	}
}

func TestLongK3sArgs_BrokenArgsStopAtOneMaster(t *testing.T) {
	t.Parallel()
	s := startFormed(t, threeMasters)
	watch := s.watchMasters(s.names())

	// These arguments prevent K3s from starting. The first master fails, and the others do not restart.
	s.applyArgs("--tls-san=red.edge.test", "--debug=perhaps")
	first := ""
	s.eventually(readyTimeout, "one master tries the new arguments", func() error {
		for name, row := range s.rows() {
			if all, err := s.conditions(name); err == nil && !row.Ready && all.Has(condition.K3sCrashLooping) {
				first = name
				return nil
			}
		}
		return errors.New("none yet")
	})
	for _, name := range s.others(first) {
		s.waitCondition(shortTimeout, name, condition.K3sConfigChanged)
		s.waitCondition(shortTimeout, name, condition.WaitingForK3sRecovery, s.rows()[first].Hostname)
	}
	s.applyArgs("--tls-san=yellow.edge.test")
	s.waitAllK3sArg("yellow")
	watch.stop()
	t.Logf("arguments that break K3s, and their correction: %s at most between two writes",
		watch.longestGap().Round(10*time.Millisecond))
	require.Empty(t, watch.concurrentOutages)

	// After a power cut all three start with broken arguments, so the fix cannot wait for the restart lock.
	s.configure("--debug=perhaps")
	require.NoError(t, s.Restart(t.Context()))
	for _, name := range s.names() {
		s.waitCondition(readyTimeout, name, condition.K3sCrashLooping)
	}
	s.applyArgs("--tls-san=blue.edge.test")
	s.waitAllK3sArg("blue")
}

// An agent crash affects neither K3s nor the mesh, which carries etcd's and flannel's traffic.
func TestLongKubeAPI_StaysWritableWhileAgentsCrash(t *testing.T) {
	t.Parallel()
	s := formSite(t, threeMasters, withRealPods)
	s.waitPodConnectivity()
	watch := s.watchMasters(s.names())
	for i := range 9 { // every 20 s for three minutes
		victim := s.names()[i%3]
		require.NoError(t, s.KillAgent(t.Context(), victim, unix.SIGKILL))
		hold(t, 10*time.Second)
		require.NoError(t, s.Start(t.Context(), victim))
		hold(t, 10*time.Second)
	}
	watch.stop()
	t.Logf("an agent killed every 20 s: %s at most between two writes", watch.longestGap().Round(10*time.Millisecond))
	require.Empty(t, watch.concurrentOutages)
	s.waitPodConnectivity()
}

// masterWatch writes to the API continuously through any master, and tracks on which masters K3s is down.
type masterWatch struct {
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu                sync.Mutex
	lastWrite         time.Time // time of the last successful write
	longest           time.Duration
	down              map[string]bool
	concurrentOutages []string // masters whose K3s was down at the same time
}

func (s *testSite) watchMasters(masters []string) *masterWatch {
	s.t.Helper()
	s.createConfigMap("written")
	ctx, cancel := context.WithCancel(s.t.Context())
	w := &masterWatch{cancel: cancel, down: map[string]bool{}, lastWrite: time.Now()}
	s.t.Cleanup(w.stop)
	clients := map[string]*http.Client{}
	for _, name := range masters {
		clients[name] = s.apiClient(name)
		w.wg.Go(func() { w.pollReadiness(ctx, name, clients[name]) })
	}
	w.wg.Go(func() {
		via := slices.Clone(masters)
		for n := 0; ctx.Err() == nil; n++ {
			if patchConfigMap(ctx, clients[via[0]], n) == nil {
				w.recordWrite()
				_ = process.Sleep(ctx, 200*time.Millisecond)
				continue
			}
			via = append(via[1:], via[0])
			_ = process.Sleep(ctx, 20*time.Millisecond)
		}
	})
	return w
}

func patchConfigMap(ctx context.Context, client *http.Client, n int) error {
	return apiRequest(ctx, client, http.MethodPatch, "/api/v1/namespaces/default/configmaps/written",
		fmt.Sprintf(`{"data":{"n":"%d"}}`, n))
}

func apiRequest(ctx context.Context, client *http.Client, method, path, body string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, localAPIServer+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/merge-patch+json")
	resp, err := client.Do(request)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	return nil
}

func (w *masterWatch) recordWrite() {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	w.longest, w.lastWrite = max(w.longest, now.Sub(w.lastWrite)), now
}

// pollReadiness marks K3s as down from a refused connection until the API server is ready. An API server that is only
// unready during an etcd election is not down.
func (w *masterWatch) pollReadiness(ctx context.Context, name string, client *http.Client) {
	for ; ctx.Err() == nil; _ = process.Sleep(ctx, 100*time.Millisecond) {
		w.mu.Lock()
		down := w.down[name]
		w.mu.Unlock()
		err := apiRequest(ctx, client, http.MethodGet, "/readyz", "")
		if down == (err != nil) || !down && !errors.Is(err, unix.ECONNREFUSED) || ctx.Err() != nil {
			continue
		}
		w.mu.Lock()
		w.down[name] = !down
		for other, alsoDown := range w.down {
			if alsoDown && !down && other != name {
				w.concurrentOutages = append(w.concurrentOutages, name+" and "+other)
			}
		}
		w.mu.Unlock()
	}
}

// longestGap returns the longest time without a write, including the current gap.
func (w *masterWatch) longestGap() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return max(w.longest, time.Since(w.lastWrite))
}

func (w *masterWatch) stop() {
	w.cancel()
	w.wg.Wait()
}
