package netprobe

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"time"
)

// maxResponseSize limits what is read of an HTTP response, in bytes.
const maxResponseSize = 64 << 10

var (
	// ErrStatus is wrapped for a status of 5xx, and for a declared request also of 4xx.
	ErrStatus = errors.New("HTTP status")
	// ErrCertificate is wrapped if a client would refuse the server's certificate, whichever CA it trusts.
	ErrCertificate = errors.New("the certificate")
)

// request sends a GET request, and follows no redirect. A handshake would not do: the kernel accepts connections for a
// server that hangs, and a proxy does for one that is gone.
func (ns Namespace) request(ctx context.Context, to netip.AddrPort, p Port) (certificate *x509.Certificate, _ error) {
	raw, err := ns.Dial(ctx, "tcp", to)
	if err != nil {
		return nil, err
	}
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { _ = raw.SetDeadline(time.Now()) })()
	c := raw
	wantsClientCertificate := false
	if p.Scheme == "https" {
		secured := tls.Client(raw, &tls.Config{
			ServerName:         p.Host,
			InsecureSkipVerify: true, // nothing secret is sent, and only the clients know which CA to trust
			VerifyConnection: func(state tls.ConnectionState) error {
				certificate = state.PeerCertificates[0]
				return p.verify(certificate)
			},
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				wantsClientCertificate = true
				return &tls.Certificate{}, nil
			},
		})
		if err := secured.Handshake(); err != nil && !wantsClientCertificate {
			return nil, fmt.Errorf("TLS handshake with %s: %w", to, err)
		}
		c = secured
	}
	status := get(c, cmp.Or(p.Host, to.String()), p.Path)
	switch isRejected := status == 0 || status == http.StatusBadRequest; {
	case ctx.Err() != nil:
		err = fmt.Errorf("%s accepts connections, but does not respond", to)
	case wantsClientCertificate && isRejected: // nginx completes the handshake, and then responds with 400
	case status == 0 && p.IsDeclared: // any other port may have another protocol than its name suggests
		err = fmt.Errorf("%s sends no HTTP response", to)
	case status >= http.StatusInternalServerError, status >= http.StatusBadRequest && p.IsDeclared:
		err = fmt.Errorf("%s responds with %w %d", to, ErrStatus, status)
	}
	return certificate, err
}

// get returns the final status of a request, or 0 if there is none. The errors of net/http would quote the response.
func get(c net.Conn, host, path string) int {
	target, err := url.ParseRequestURI(path)
	if err != nil { // the path of an Ingress may be empty, or a regular expression
		target = &url.URL{Path: "/"}
	}
	request := &http.Request{URL: target, Host: host, Close: true, Header: http.Header{"User-Agent": {"muster-probe"}}}
	if request.Write(c) != nil {
		return 0
	}
	for from := bufio.NewReader(io.LimitReader(c, maxResponseSize)); ; {
		response, err := http.ReadResponse(from, request) // closing its body would read it
		if err != nil {
			return 0
		}
		if response.StatusCode >= http.StatusOK {
			return response.StatusCode
		}
	}
}

func (p Port) verify(c *x509.Certificate) error {
	switch now := time.Now(); {
	case now.After(c.NotAfter):
		return fmt.Errorf("%w expired at %s", ErrCertificate, c.NotAfter.Format(time.RFC3339))
	case now.Before(c.NotBefore):
		return fmt.Errorf("%w is not valid before %s", ErrCertificate, c.NotBefore.Format(time.RFC3339))
	case p.VerifiesHost && c.VerifyHostname(p.Host) != nil:
		return fmt.Errorf("%w is not valid for %s", ErrCertificate, p.Host)
	}
	return nil
}

// ExpiresSoon reports whether a certificate has less than three weeks left, and less than a sixth of its lifetime.
// cert-manager renews one when a third is left.
func ExpiresSoon(c *x509.Certificate) bool {
	return time.Until(c.NotAfter) < min(21*24*time.Hour, c.NotAfter.Sub(c.NotBefore)/6)
}
