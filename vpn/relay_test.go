package vpn

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// pipeRelay is a Relay whose streams the test reads.
type pipeRelay struct {
	mu    sync.Mutex
	err   error
	reads chan *io.PipeReader
}

func (c *pipeRelay) IsConnected(string) bool { return true }
func (*pipeRelay) IsNeighbour(string) bool   { return true }
func (*pipeRelay) RequestConn(string)        {}

func (c *pipeRelay) Open(context.Context, string) (io.WriteCloser, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return nil, c.err
	}
	r, w := io.Pipe()
	c.reads <- r
	return w, nil
}

func testProxy(t *testing.T, c *pipeRelay) (*proxy, *net.UDPConn) {
	t.Helper()
	wireguard, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	p, err := newProxy("peer", wireguard.LocalAddr().(*net.UDPAddr).Port, c, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	t.Cleanup(func() {
		_ = wireguard.Close()
		_ = p.close() // one test has already closed it
	})
	return p, wireguard
}

func TestRelayProxy_ForwardsPacketsUnchanged(t *testing.T) {
	c := &pipeRelay{reads: make(chan *io.PipeReader, 1)}
	p, wireguard := testProxy(t, c)
	small, large := []byte("packet"), bytes.Repeat([]byte{7}, 9000)
	for _, b := range [][]byte{small, large} {
		_, err := wireguard.WriteToUDPAddrPort(b, p.endpoint())
		require.NoError(t, err)
	}
	r := <-c.reads
	got := make(chan []byte, 2)
	done := make(chan error, 1)
	go func() {
		done <- readFrames(r, func(b []byte) { got <- bytes.Clone(b) }, func() {}, func() {})
	}()
	require.Equal(t, small, <-got)
	require.Equal(t, large, <-got)

	p.inject(large)
	buffer := make([]byte, 65535)
	n, from, err := wireguard.ReadFromUDPAddrPort(buffer)
	require.NoError(t, err)
	require.Equal(t, large, buffer[:n])
	require.Equal(t, p.endpoint(), from)

	require.NoError(t, p.close())
	require.ErrorIs(t, <-done, io.EOF)
}

func TestRelayProxy_DropsOldestWhenQueueIsFull(t *testing.T) {
	p := &proxy{queue: make(chan []byte, relayQueueSize)}
	for i := range 3 * relayQueueSize {
		p.enqueue([]byte{byte(i), byte(i >> 8)})
	}
	require.Len(t, p.queue, relayQueueSize)
	first := <-p.queue
	require.Equal(t, 2*relayQueueSize, int(first[0])+int(first[1])<<8)
}

func TestRelayProxy_IsUnhealthyAfterOpenFails(t *testing.T) {
	c := &pipeRelay{err: errors.New("refused"), reads: make(chan *io.PipeReader, 1)}
	p, wireguard := testProxy(t, c)
	require.True(t, p.isHealthy(time.Now()))
	_, err := wireguard.WriteToUDPAddrPort([]byte("x"), p.endpoint())
	require.NoError(t, err)
	require.Eventually(t, func() bool { return !p.isHealthy(time.Now()) }, 10*time.Second, 5*time.Millisecond)
	require.True(t, p.isHealthy(time.Now().Add(relayTimeout+time.Second)), "and asked again")
}

func FuzzReadFrames(f *testing.F) {
	f.Add(append(encodeFrame(framePacket, []byte("abc")), encodeFrame(frameRound, nil)...))
	f.Add(encodeFrame(frameReset, nil))
	f.Add([]byte{0, 255, 255})
	f.Add([]byte{9, 0, 0, 0})
	f.Fuzz(func(t *testing.T, raw []byte) {
		total := 0
		err := readFrames(bytes.NewReader(raw), func(b []byte) { total += len(b) + frameHeaderLen },
			func() { total += frameHeaderLen }, func() { total += frameHeaderLen })
		require.Error(t, err)
		require.LessOrEqual(t, total, len(raw))
	})
}
