package relay

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/gorilla/websocket"

	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/p2p/witness"
)

// maxUpgradeSize bounds the bytes that a proxy and a relay may send before the WebSocket is established. Neither
// net/http's ReadResponse nor the WebSocket library limits headers.
const maxUpgradeSize = 128 << 10

// dial opens a WebSocket to a relay, and reports whether the server has the pinned key. It calls onConnect with the TCP
// connection, so that the caller can interrupt the handshake by closing it.
func (c Client) dial(
	ctx context.Context, relay witness.Spec, proxy *url.URL, onConnect func(net.Conn),
) (_ *conn, pinned bool, _ error) {
	host, _, _ := net.SplitHostPort(relay.Address) // a spec is validated
	tcp := &boundedConn{remaining: maxUpgradeSize}
	dialer := websocket.Dialer{
		ReadBufferSize: readBufferSize, WriteBufferPool: &writeBuffers,
		NetDialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return c.dialTCP(ctx, address, proxy, func(opened net.Conn) net.Conn {
				onConnect(opened)
				tcp.Conn = opened
				return tcp
			})
		},
		TLSClientConfig: &tls.Config{
			MinVersion:         tls.VersionTLS12, // for proxies that terminate TLS; the relay itself requires 1.3
			InsecureSkipVerify: true,             // VerifyConnection replaces the default verification
			VerifyConnection: func(state tls.ConnectionState) error {
				pinned = relay.HasKey(state.PeerCertificates[0].PublicKey)
				if pinned {
					return nil
				}
				if err := verifyChain(state.PeerCertificates, host, c.RootCAs, time.Now()); err != nil {
					return c.explainCertificate(state.PeerCertificates[0], err)
				}
				return nil
			},
		},
	}
	target := url.URL{Scheme: "wss", Host: relay.Address, Path: path}
	ws, response, err := dialer.DialContext(ctx, target.String(), nil) //nolint:bodyclose // the body is in memory
	if err != nil && response != nil {
		return nil, false, fmt.Errorf("the server returned HTTP %d instead of a WebSocket", response.StatusCode)
	}
	if err != nil {
		return nil, false, err
	}
	tcp.unbounded = true
	return newConn(ws), pinned, nil
}

// proxyFor returns the HTTP proxy for a HOST:PORT, or nil.
func (c Client) proxyFor(address string) (*url.URL, error) {
	request := &http.Request{URL: &url.URL{Scheme: "https", Host: address}}
	if c.Proxy == nil {
		return http.ProxyFromEnvironment(request)
	}
	return c.Proxy(request)
}

// dialTCP connects to address, through the proxy if there is one. Only the proxy then resolves the name. wrap is
// applied to the TCP connection before any data is exchanged.
func (c Client) dialTCP(
	ctx context.Context, address string, proxy *url.URL, wrap func(net.Conn) net.Conn,
) (net.Conn, error) {
	firstHop := address
	if proxy != nil {
		defaultPort, supported := map[string]string{"http": "80", "https": "443"}[proxy.Scheme]
		if !supported {
			return nil, fmt.Errorf("unsupported proxy scheme %.16q; use an HTTP proxy", proxy.Scheme)
		}
		firstHop = net.JoinHostPort(proxy.Hostname(), cmp.Or(proxy.Port(), defaultPort))
	}
	// TCP keepalives would triple the idle traffic.
	tcp, err := (&net.Dialer{KeepAlive: -1}).DialContext(ctx, "tcp", firstHop)
	if err != nil {
		return nil, err
	}
	tcp = wrap(tcp)
	if proxy == nil {
		return tcp, nil
	}
	if proxy.Scheme == "https" {
		tcp = tls.Client(tcp, &tls.Config{ServerName: proxy.Hostname(), RootCAs: c.RootCAs, MinVersion: tls.VersionTLS12})
	}
	if err := requestTunnel(tcp, proxy, address); err != nil {
		_ = tcp.Close()
		return nil, err
	}
	return tcp, nil
}

// requestTunnel sends CONNECT. The WebSocket library's own implementation panics on a status without a reason phrase.
func requestTunnel(tcp net.Conn, proxy *url.URL, address string) error {
	request := &http.Request{
		Method: http.MethodConnect, URL: &url.URL{Opaque: address}, Host: address, Header: http.Header{},
	}
	if proxy.User != nil {
		password, _ := proxy.User.Password()
		login := base64.StdEncoding.EncodeToString([]byte(proxy.User.Username() + ":" + password))
		request.Header.Set("Proxy-Authorization", "Basic "+login)
	}
	if err := request.Write(tcp); err != nil {
		return err
	}
	// The buffer takes no data from the tunnel, because a TLS server sends nothing before its client does.
	response, err := http.ReadResponse(bufio.NewReader(tcp), request) //nolint:bodyclose // the body is the tunnel
	if err == nil && response.StatusCode != http.StatusOK {
		err = fetch.ProxyError(response.StatusCode)
	}
	return err
}

// clockFloor is a time that is known to have passed.
var clockFloor = time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)

// verifyChain verifies the certificate of a reverse proxy, or of a proxy that intercepts TLS. It accepts certificates
// that are not valid yet, because a machine that has lost its clock must remain reachable.
func verifyChain(chain []*x509.Certificate, host string, roots *x509.CertPool, now time.Time) error {
	opts := x509.VerifyOptions{DNSName: host, Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: now}
	if now.Before(clockFloor) {
		opts.CurrentTime = clockFloor
	}
	for _, certificate := range chain {
		opts.Intermediates.AddCert(certificate)
		if certificate.NotBefore.After(opts.CurrentTime) {
			opts.CurrentTime = certificate.NotBefore
		}
	}
	_, err := chain[0].Verify(opts)
	return err
}

// explainCertificate adds the next step to an error of [verifyChain].
func (c Client) explainCertificate(leaf *x509.Certificate, err error) error {
	_, isRelayKey := leaf.PublicKey.(ed25519.PublicKey)
	switch isSelfSigned := bytes.Equal(leaf.RawIssuer, leaf.RawSubject); {
	case isRelayKey && isSelfSigned:
		return errors.New("the server has another key than the relay. Install the relay there with `muster relay export`")
	case c.IsUser && errors.As(err, new(x509.UnknownAuthorityError)):
		return fmt.Errorf("the certificate's issuer %s is not trusted. If it inspects TLS on this network, add its CA "+
			"to this machine's trust store, or on Linux set SSL_CERT_FILE", fetch.DescribeIssuer(err))
	}
	return fmt.Errorf("the server has neither the relay's key nor a trusted certificate: %w", fetch.CleanError(err))
}

// boundedConn fails once it has read a number of bytes, until unbounded is set.
type boundedConn struct {
	net.Conn
	remaining int
	unbounded bool
}

func (c *boundedConn) Read(b []byte) (int, error) {
	if c.unbounded {
		return c.Conn.Read(b)
	}
	if c.remaining <= 0 {
		return 0, errTooLong
	}
	n, err := c.Conn.Read(b)
	c.remaining -= n
	return n, err
}
