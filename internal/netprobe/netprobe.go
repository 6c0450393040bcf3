// Package netprobe tests whether a server answers, from this machine or from one of its network namespaces.
package netprobe

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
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

// Annotation, on a Service or an Ingress, declares the path of a GET request that must return 2xx or 3xx.
const Annotation = "muster/probe"

// Port is a TCP port of an application, and what to ask of it.
type Port struct {
	// Name names its object, as in "Service shop/till".
	Name string `json:"name"`
	// ClusterIP is the address for pods. It is zero for a published port.
	ClusterIP netip.Addr `json:"cluster_ip,omitzero"`
	// Addresses are those in the status of a LoadBalancer or an Ingress. A host name is the zero address.
	Addresses  []netip.Addr `json:"addresses,omitempty"`
	Number     uint16       `json:"number"`
	IsNodePort bool         `json:"node_port,omitempty"`
	// Scheme is "http" or "https" if the port serves that. Host is that of an Ingress.
	Scheme string `json:"scheme,omitempty"`
	Host   string `json:"host,omitempty"`
	// Path may have a query.
	Path string `json:"path,omitempty"`
	// IsDeclared means that Path comes from [Annotation]. Invalid is why that request cannot be sent, or "".
	IsDeclared bool   `json:"declared,omitempty"`
	Invalid    string `json:"invalid,omitempty"`
	// VerifiesHost means that the certificate must be valid for Host.
	VerifiesHost bool `json:"verifies_host,omitempty"`
	// Backend is zero unless the port leads to a Service.
	Backend Backend `json:"backend,omitzero"`
}

// Backend is a port of a Service.
type Backend struct {
	Namespace string `json:"namespace"`
	Service   string `json:"service"`
	// Port is its name or its number.
	Port string `json:"port"`
	// Scheme is what its pods are expected to serve.
	Scheme string `json:"scheme,omitempty"`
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

// Probe returns no error if a server answers on the port at address within [Timeout]. It sends data only to an HTTP port,
// because another protocol may act on any input, as a receipt printer does. certificate is the server's, or nil.
//
// The error wraps [ErrStatus] or [ErrCertificate] if the server was reached and failed in that way. It never quotes the
// server's response.
func (ns Namespace) Probe(ctx context.Context, address netip.Addr, p Port) (certificate *x509.Certificate, _ error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	to := netip.AddrPortFrom(address, p.Number)
	if p.Scheme != "" {
		return ns.request(ctx, to, p)
	}
	c, err := ns.dial(ctx, net.Dialer{Control: omitFinalACK}, "tcp", to)
	if err != nil {
		return nil, err
	}
	return nil, c.Close()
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
