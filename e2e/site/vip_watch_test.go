package site

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/muster-edge/muster/lab"
)

// labVIP is an unused address on every lab's network.
const labVIP = "172.30.255.200"

// addressWatch continuously polls which nodes have an address.
type addressWatch struct {
	s       *testSite
	address netip.Addr
	stop    context.CancelFunc
	done    sync.WaitGroup

	mu      sync.Mutex
	nodes   map[string]*netlink.Handle
	current []string
	polls   int
	losses  int // how often a holder lost the address
	err     error
}

// watchAddress fails the test if the address is ever on two nodes.
func (s *testSite) watchAddress(address string) *addressWatch {
	s.t.Helper()
	return s.watchAddressEvery(address, 5*time.Millisecond)
}

func (s *testSite) watchAddressEvery(address string, interval time.Duration) *addressWatch {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.t.Context())
	w := &addressWatch{s: s, address: netip.MustParseAddr(address), stop: cancel, nodes: map[string]*netlink.Handle{}}
	for name, row := range s.rows() {
		w.add(name, row.PID)
	}
	w.done.Go(func() {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for {
			w.poll()
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
		}
	})
	s.t.Cleanup(func() {
		cancel()
		w.done.Wait()
		for _, h := range w.nodes {
			h.Close()
		}
	})
	return w
}

// add starts watching a node, including a restarted one.
func (w *addressWatch) add(name string, pid int) {
	w.s.t.Helper()
	ns, err := netns.GetFromPath(fmt.Sprintf("/proc/%d/ns/net", pid))
	require.NoError(w.s.t, err)
	defer ns.Close()
	h, err := netlink.NewHandleAt(ns)
	require.NoError(w.s.t, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	if previous := w.nodes[name]; previous != nil {
		previous.Close()
	}
	w.nodes[name] = h
}

func (w *addressWatch) poll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	holders := w.holders()
	if len(holders) > 1 {
		// The scan is not atomic, so confirm the overlap with a second one in the same order: A, B, and A again.
		if again := w.holders(); len(again) > 1 {
			w.err = errors.Join(w.err, fmt.Errorf("at %s the address %s is on %v",
				time.Now().Format(time.TimeOnly), w.address, again))
		}
	}
	if len(w.current) > 0 && !slices.Equal(holders, w.current) && !slices.Equal(w.holders(), w.current) {
		w.losses++
	}
	w.current, w.polls = holders, w.polls+1
}

func (w *addressWatch) holders() []string {
	var holders []string
	for _, name := range slices.Sorted(maps.Keys(w.nodes)) {
		all, err := w.nodes[name].AddrList(nil, netlink.FAMILY_V4)
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
			w.err = errors.Join(w.err, fmt.Errorf("addresses of %s: %w", name, err))
		}
		for _, a := range all {
			if ip, ok := netip.AddrFromSlice(a.IP); ok && ip.Unmap() == w.address {
				holders = append(holders, name)
			}
		}
	}
	return holders
}

// checkHeld checks that one node has the address.
func (w *addressWatch) checkHeld() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.current) != 1 {
		return fmt.Errorf("%s is on %v", w.address, w.current)
	}
	return nil
}

// waitHolder waits until the address is on one of the nodes named, and returns it.
func (w *addressWatch) waitHolder(names ...string) string {
	w.s.t.Helper()
	holder := ""
	w.s.eventually(2*shortTimeout, fmt.Sprintf("%s is on one of %v", w.address, names), func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(w.current) != 1 || !slices.Contains(names, w.current[0]) {
			return fmt.Errorf("it is on %v", w.current)
		}
		holder = w.current[0]
		return nil
	})
	w.s.t.Logf("%s is on %s", w.address, holder)
	return holder
}

// interruptions returns how often a holder has lost the address.
func (w *addressWatch) interruptions() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.losses
}

// requireExclusive asserts that the address was never on two nodes.
func (w *addressWatch) requireExclusive() {
	w.s.t.Helper()
	w.stop()
	w.done.Wait()
	require.NoError(w.s.t, w.err)
	w.s.t.Logf("%d looks", w.polls)
}

// requireAPIAtVIP asserts that a master's admin kubeconfig works from another node, through the VIP.
func (s *testSite) requireAPIAtVIP(master, from string) {
	s.t.Helper()
	kubeconfig := s.run(master, "muster", "kubeconfig")
	require.Contains(s.t, kubeconfig, "https://"+labVIP+":6443")
	require.Contains(s.t, s.k3sConfig(master)["tls-san+"], labVIP)
	const script = `umask 077; cat > /tmp/kubeconfig && k3s kubectl --kubeconfig /tmp/kubeconfig get nodes -o name; code=$?; rm /tmp/kubeconfig; exit $code`
	s.eventually(shortTimeout, "the API server answers at the virtual address", func() error {
		var out, errOut bytes.Buffer
		err := s.Run(s.t.Context(), from, lab.Command{
			Args: []string{"/bin/sh", "-c", script}, Stdin: strings.NewReader(kubeconfig), Stdout: &out,
			Stderr: &errOut,
		})
		if err != nil {
			return fmt.Errorf("%w: %s", err, errOut.String())
		}
		if !strings.Contains(out.String(), "node/"+s.rows()[master].Hostname) {
			return fmt.Errorf("nodes: %s", out.String())
		}
		return nil
	})
}
