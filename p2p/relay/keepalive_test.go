package relay

import (
	"context"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-yamux/v5"
	"github.com/stretchr/testify/require"
)

// middlebox is a relay's end of a connection through a NAT or a proxy with an idle timeout.
type middlebox struct {
	net.Conn
	timeout time.Duration
	closes  bool // a proxy closes the connection, and a NAT silently drops its packets
	packets *int // from the machine
}

func (m middlebox) Read(b []byte) (int, error) {
	_ = m.SetReadDeadline(time.Now().Add(m.timeout))
	n, err := m.Conn.Read(b)
	if err == nil {
		*m.packets++
		return n, nil
	}
	_ = m.SetReadDeadline(time.Time{})
	for dropErr := error(nil); !m.closes && dropErr == nil; {
		_, dropErr = m.Conn.Read(b)
	}
	return 0, err
}

// runSession runs a session through box, which is cut after limit. It reports whether the session lasted that long.
func runSession(t *testing.T, k *keepalive, box middlebox, limit time.Duration) (lasted bool) {
	var near net.Conn
	near, box.Conn = net.Pipe()
	session, err := yamux.Server(box, muxConfig(false), nil)
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { <-ctx.Done(); _ = session.Close() })
	conn := watch(near)
	require.Error(t, NewListener(Client{}, nil, nil).serve(t.Context(), conn, nil, k))
	k.adapt(conn.silence())
	return ctx.Err() != nil
}

func TestKeepalive_AdaptsToIdleTimeout(t *testing.T) {
	for name, c := range map[string]struct {
		box      middlebox
		losses   int
		interval time.Duration
	}{
		"NAT with 30 s":   {middlebox{timeout: 30 * time.Second}, 1, pingInterval / 2},
		"NAT with 15 s":   {middlebox{timeout: 15 * time.Second}, 2, pingInterval / 4},
		"proxy with 50 s": {middlebox{timeout: 50 * time.Second, closes: true}, 1, 25 * time.Second},
		"proxy with 60 s": {middlebox{timeout: 60 * time.Second, closes: true}, 0, pingInterval},
	} {
		synctest.Test(t, func(t *testing.T) {
			var k keepalive
			c.box.packets = new(int)
			for range c.losses {
				require.False(t, runSession(t, &k, c.box, 50*time.Minute), name)
			}
			require.True(t, runSession(t, &k, c.box, 50*time.Minute), name)
			require.Equal(t, c.interval, k.interval(), name)
		})
	}
}

func TestKeepalive_AddsNoTrafficAfterOtherFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var k keepalive
		box := middlebox{timeout: time.Hour, packets: new(int)}
		runSession(t, &k, box, 5*time.Second)
		runSession(t, &k, box, time.Hour)
		require.Equal(t, pingInterval, k.interval())
		require.LessOrEqual(t, *box.packets, int(time.Hour/pingInterval)+4) // each end pings once at the start

		runSession(t, &k, box, 40*time.Second) // indistinguishable from an idle timeout
		require.Less(t, k.interval(), pingInterval)
		require.True(t, runSession(t, &k, box, minShortPeriod+5*time.Minute))
		require.Equal(t, pingInterval, k.interval())
	})
}

func TestKeepalive_RetriesLongIntervalEverMoreRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var k keepalive
		box, losses := middlebox{timeout: 30 * time.Second, packets: new(int)}, 0
		for end := time.Now().Add(72 * time.Hour); !runSession(t, &k, box, time.Until(end)); {
			losses++
		}
		require.Equal(t, 4, losses) // at once, and after 1, 5 and 21 hours
	})
}
