// Package netprobe tests whether a server answers, from this machine or from one of its network namespaces.
package netprobe

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Timeout limits one probe. It allows for two retransmissions.
const Timeout = 4 * time.Second

// maxResponseSize limits what is read of an HTTP response, in bytes.
const maxResponseSize = 64 << 10

// ErrAmbiguous is wrapped if an HTTP server responds with 404 or 500. Some servers always answer a probe like that, but
// so does a proxy that has lost its route, or an application without its database.
var ErrAmbiguous = errors.New("HTTP error")

// ErrUnavailable is wrapped if an HTTP server responds with 503. Unlike 502 and 504, that is no sign of a network fault.
var ErrUnavailable = errors.New("503 Service Unavailable")

// Port is a TCP port of an application.
type Port struct {
	// Name names its object, as in "Service shop/till".
	Name string `json:"name"`
	// ClusterIP is the address for pods. It is zero for a port that is published on the nodes' addresses.
	ClusterIP netip.Addr `json:"cluster_ip,omitzero"`
	Number    uint16     `json:"number"`
	// Scheme is "http" or "https" if the port is declared to serve that. Host and Path are those of an Ingress.
	Scheme string `json:"scheme,omitempty"`
	Host   string `json:"host,omitempty"`
	Path   string `json:"path,omitempty"`
}

// IsPublished reports whether the port is for clients outside the cluster.
func (p Port) IsPublished() bool { return !p.ClusterIP.IsValid() }

func (p Port) String() string { return fmt.Sprintf("%s on port %d", p.Name, p.Number) }

// Namespace is the path of a network namespace, such as /proc/PID/ns/net.
type Namespace string

// Host is the namespace of this process.
const Host Namespace = "/proc/self/ns/net"

// Dial connects from the namespace.
func (ns Namespace) Dial(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	return ns.dial(ctx, net.Dialer{}, network, to)
}

func (ns Namespace) dial(ctx context.Context, d net.Dialer, network string, to netip.AddrPort) (c net.Conn, err error) {
	if ns == Host {
		return d.DialContext(ctx, network, to.String())
	}
	onOwnThread(func() {
		// A dial to one address creates its socket on the calling thread.
		err = ns.run(func() (err error) {
			c, err = d.DialContext(ctx, network, to.String())
			return err
		})
	})
	return c, err
}

// onOwnThread calls do in a goroutine that then ends. It avoids the main thread, whose namespace is what /proc/self
// shows to the whole process.
func onOwnThread(do func()) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		if unix.Gettid() == unix.Getpid() {
			onOwnThread(do)
		} else {
			do()
		}
	})
}

// run calls do in the namespace. If the thread cannot return, it stays locked, and ends with its goroutine.
func (ns Namespace) run(do func() error) error {
	target, err := netns.GetFromPath(string(ns))
	if err != nil {
		return fmt.Errorf("open network namespace: %w", err)
	}
	defer target.Close()
	runtime.LockOSThread()
	own, err := netns.Get()
	if err != nil {
		return fmt.Errorf("open network namespace: %w", err)
	}
	defer own.Close()
	if err := netns.Set(target); err != nil {
		return fmt.Errorf("enter network namespace: %w", err)
	}
	err = do()
	if netns.Set(own) == nil {
		runtime.UnlockOSThread()
	}
	return err
}

// Probe returns nil if a server answers on the port at address within [Timeout]. It sends data only to an HTTP port,
// because another protocol may act on any input, as a receipt printer does.
func (ns Namespace) Probe(ctx context.Context, address netip.Addr, p Port) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	to := netip.AddrPortFrom(address, p.Number)
	if p.Scheme != "" {
		return ns.request(ctx, to, p)
	}
	c, err := ns.dial(ctx, net.Dialer{Control: omitFinalACK}, "tcp", to)
	if err != nil {
		return err
	}
	return c.Close()
}

// omitFinalACK makes a socket that is closed at once end its handshake with a reset, as HAProxy's checks do. The server
// then accepts no connection, so it logs nothing, and MySQL counts nothing towards max_connect_errors.
func omitFinalACK(_, _ string, c syscall.RawConn) error {
	var setErr error
	err := c.Control(func(fd uintptr) {
		setErr = errors.Join(
			unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 0),
			unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}))
	})
	return errors.Join(err, setErr)
}

// request sends a HEAD request. The kernel accepts connections for a server that hangs, and a proxy does for one that
// is gone.
func (ns Namespace) request(ctx context.Context, to netip.AddrPort, p Port) error {
	raw, err := ns.Dial(ctx, "tcp", to)
	if err != nil {
		return err
	}
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { _ = raw.SetDeadline(time.Now()) })()
	c := raw
	if p.Scheme == "https" { // nothing secret is sent, and only the clients know which CA to trust
		c = tls.Client(raw, &tls.Config{ServerName: p.Host, InsecureSkipVerify: true})
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, "/", nil)
	if err != nil {
		return err
	}
	request.Host = cmp.Or(p.Host, to.String())
	request.URL.Path = p.Path
	request.Close = true
	request.Header.Set("User-Agent", "muster-probe")
	var response *http.Response
	if err = request.Write(c); err == nil {
		response, err = http.ReadResponse(bufio.NewReader(io.LimitReader(c, maxResponseSize)), request)
	}
	if ctx.Err() != nil {
		return fmt.Errorf("%s accepts connections, but does not respond", to)
	}
	if err != nil {
		return nil //nolint:nilerr // the server has reacted: it may want a client certificate, or another protocol
	}
	defer response.Body.Close()
	switch code := response.StatusCode; code {
	case http.StatusNotFound, http.StatusInternalServerError:
		return fmt.Errorf("%s responds with %w %d %s", to, ErrAmbiguous, code, http.StatusText(code))
	case http.StatusServiceUnavailable:
		return fmt.Errorf("%s responds with %w", to, ErrUnavailable)
	case http.StatusBadGateway, http.StatusGatewayTimeout:
		return fmt.Errorf("%s responds with %d %s", to, code, http.StatusText(code))
	}
	return nil
}
