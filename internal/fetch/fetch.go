// Package fetch is for whoever fetches something over HTTP for a machine: configuration, K3s, the steps of a cloud-config.
// It says why that could not be had.
package fetch

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// NewClient returns one that trusts these authorities (PEM) beside the system's, for a machine that does not do so yet.
func NewClient(caCerts []string) *http.Client {
	if len(caCerts) == 0 {
		return http.DefaultClient
	}
	roots, err := x509.SystemCertPool()
	if err != nil { // there are none
		roots = x509.NewCertPool()
	}
	for _, cert := range caCerts {
		roots.AppendCertsFromPEM([]byte(cert))
	}
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.TLSClientConfig = &tls.Config{RootCAs: roots}
	return &http.Client{Transport: transport}
}

// IsPlainHTTP reports whether a URL has the scheme http.
func IsPlainHTTP(address string) bool { return strings.HasPrefix(strings.ToLower(address), "http://") }

// ErrDowngrade is returned for a redirect from https to http.
var ErrDowngrade = errors.New("the server redirects from https to http")

// WithoutDowngrade returns a copy of client (nil: [http.DefaultClient]) that fails with [ErrDowngrade].
func WithoutDowngrade(client *http.Client) *http.Client {
	const maxRedirects = 10 // as in net/http
	strict := *cmp.Or(client, http.DefaultClient)
	strict.CheckRedirect = func(next *http.Request, via []*http.Request) error {
		if via[len(via)-1].URL.Scheme == "https" && next.URL.Scheme != "https" {
			return ErrDowngrade
		}
		if len(via) >= maxRedirects {
			return fmt.Errorf("stopped after %d redirects", maxRedirects)
		}
		return nil
	}
	return &strict
}

// CleanError returns an error of an [http.Client] without the URL, which may carry a password. If nobody here knows the
// authority of the server, or the clock lies outside of its certificate's dates, CleanError says what helps.
func CleanError(err error) error {
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		err = urlErr.Err
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return fmt.Errorf("%w: put the certificate of your company's authority into ca_certs.trusted", err)
	}
	if clock := DescribeClockSkew(err); clock != "" {
		return errors.New(clock)
	}
	return err
}

// ClockHint is what helps a machine whose clock is wrong.
const ClockHint = "if `date` is wrong here, give this machine a time server, or set its clock with `date -s`"

// DescribeClockSkew says that a server was refused because this machine's clock lies outside of the dates of a certificate, and
// what helps. It returns "" for any other error. The error of x509 has the present time; this sentence stays the same.
func DescribeClockSkew(err error) string {
	var invalid x509.CertificateInvalidError
	if !errors.As(err, &invalid) || invalid.Reason != x509.Expired {
		return ""
	}
	const layout = "2006-01-02 15:04 MST"
	if until := invalid.Cert.NotAfter; time.Now().After(until) {
		return fmt.Sprintf("this machine's clock is past %s, when the server's certificate ends: %s; "+
			"else the server needs a new certificate", until.UTC().Format(layout), ClockHint)
	}
	return fmt.Sprintf("this machine's clock is before %s, when the server's certificate begins: %s",
		invalid.Cert.NotBefore.UTC().Format(layout), ClockHint)
}
