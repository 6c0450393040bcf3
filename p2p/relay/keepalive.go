package relay

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-yamux/v5"

	"github.com/muster-edge/muster/internal/process"
)

const (
	minPingInterval = 10 * time.Second
	// A shortened interval expires, because the diagnosis may have been wrong, or the path may have changed. Trying
	// pingInterval again can cost a minute of reachability, so each failure makes the next attempt four times later.
	minShortPeriod, maxShortPeriod = time.Hour, 7 * 24 * time.Hour
)

// keepalive adapts the interval of the pings to the idle timeout of the NATs and proxies on the way to one relay. It
// serves one session at a time. The zero value pings every pingInterval.
//
// An idle timeout ends a session in its first long silence. A relay's restart or an outage nearly always ends one that
// has survived such a silence before, and then changes nothing.
type keepalive struct {
	survived time.Duration // the last silence after which this session answered a ping

	short       time.Duration // replaces pingInterval until shortUntil
	shortUntil  time.Time
	shortPeriod time.Duration
}

func (k *keepalive) interval() time.Duration {
	if time.Now().Before(k.shortUntil) {
		return k.short
	}
	return pingInterval
}

// run pings whenever the relay has been silent for the interval. It returns when a ping fails or ctx is done.
func (k *keepalive) run(ctx context.Context, session *yamux.Session, conn *watchedConn) error {
	k.survived = 0
	for {
		interval := k.interval()
		if wait := interval - conn.silence(); wait > 0 {
			if err := process.Sleep(ctx, wait); err != nil {
				return err
			}
			continue
		}
		if _, err := session.Ping(); err != nil {
			return fmt.Errorf("ping: %w", err)
		}
		k.survived = interval
		if interval == pingInterval {
			k.shortPeriod = 0
		}
	}
}

// adapt shortens the interval if an idle timeout may have ended the session, and reports whether it did so. silence is
// how long the relay had been silent by then.
func (k *keepalive) adapt(silence time.Duration) bool {
	interval := k.interval()
	fatal := min(silence, interval)
	if k.survived >= interval || fatal <= minPingInterval {
		return false
	}
	k.short = max(fatal/2, minPingInterval)
	k.shortPeriod = min(max(4*k.shortPeriod, minShortPeriod), maxShortPeriod)
	k.shortUntil = time.Now().Add(k.shortPeriod)
	return true
}

// watchedConn records when a connection last received data.
type watchedConn struct {
	net.Conn
	opened   time.Time
	lastRead atomic.Int64 // a time.Duration since opened, which a clock jump does not affect
}

func watch(conn net.Conn) *watchedConn { return &watchedConn{Conn: conn, opened: time.Now()} }

func (c *watchedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.lastRead.Store(int64(time.Since(c.opened)))
	}
	return n, err
}

func (c *watchedConn) silence() time.Duration {
	return time.Since(c.opened) - time.Duration(c.lastRead.Load())
}
