package k3s

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// checkClockSkew detects a clock that differs from a master's, which invalidates certificates and tokens. The skew is
// rounded so that the condition is stable.
func checkClockSkew(ahead time.Duration) condition.Condition {
	if offset := ahead.Round(time.Minute); offset != 0 {
		return condition.ClockSkew.New("offset", offset)
	}
	return condition.Condition{}
}

// checkCertificateDates detects a request that failed because the clock is outside the validity of the server's
// certificate.
func checkCertificateDates(err error) condition.Condition {
	var invalid x509.CertificateInvalidError
	if !errors.As(err, &invalid) || invalid.Reason != x509.Expired {
		return condition.Condition{}
	}
	const layout = "2006-01-02 15:04 MST"
	if until := invalid.Cert.NotAfter; time.Now().After(until) {
		return condition.APIServerCertificateExpired.New("time", until.UTC().Format(layout))
	}
	return condition.APIServerCertificateNotYetValid.New("time", invalid.Cert.NotBefore.UTC().Format(layout))
}

// clockCheck detects a wrong clock that keeps a node from joining. A board without an RTC boots with its image's date,
// which precedes the cluster's certificates. K3s then rejects the server, retries forever, and reports that only in its
// log.
type clockCheck struct {
	lastCheck time.Time // or when the wait began
	result    condition.Condition
}

// clockCheckInterval is longer than K3s needs to get its certificates. Each probe adds a line to the server's log.
const clockCheckInterval = 30 * time.Second

// check compares this node's clock with the validity of the server's certificate.
func (c *clockCheck) check(ctx context.Context, server string, now time.Time) condition.Condition {
	if c.lastCheck.IsZero() {
		c.lastCheck = now
	}
	if server == "" || now.Sub(c.lastCheck) < clockCheckInterval {
		return c.result
	}
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	// No CA is trusted, so the handshake always fails, but x509 checks the dates first.
	dialer := tls.Dialer{Config: &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12}}
	conn, err := dialer.DialContext(ctx, "tcp", strings.TrimPrefix(server, "https://"))
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	c.lastCheck, c.result = now, checkCertificateDates(err)
	return c.result
}
