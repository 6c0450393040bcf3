package k3s

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/fetch"
)

// describeClockSkew says by how much this machine's clock is off, which makes certificates and tokens invalid. Rounded, it stays
// the same sentence.
func describeClockSkew(ahead time.Duration) string {
	switch skew := ahead.Round(time.Minute); {
	case skew > 0:
		return fmt.Sprintf("this machine's clock is %s ahead of a master's: a time server has to set both", skew)
	case skew < 0:
		return fmt.Sprintf("this machine's clock is %s behind a master's: a time server has to set both", -skew)
	}
	return ""
}

// clockCheck finds out whether the clock keeps a node from joining. A board without a clock begins at the date of its image,
// before the cluster was made. K3s then refuses the server, tries again for ever, and says so in its log alone.
type clockCheck struct {
	lastCheck time.Time // or when the wait began
	result    string
}

// clockCheckInterval is longer than K3s takes to get its certificates. Each question leaves a line in the server's log.
const clockCheckInterval = 30 * time.Second

// check says that this machine's clock lies outside of the dates of the server's certificate, or returns "".
func (c *clockCheck) check(ctx context.Context, server string, now time.Time) string {
	if c.lastCheck.IsZero() {
		c.lastCheck = now
	}
	if server == "" || now.Sub(c.lastCheck) < clockCheckInterval {
		return c.result
	}
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	// No authority is trusted, so the handshake always fails. But x509 looks at the dates first.
	dialer := tls.Dialer{Config: &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12}}
	conn, err := dialer.DialContext(ctx, "tcp", strings.TrimPrefix(server, "https://"))
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	c.lastCheck, c.result = now, fetch.DescribeClockSkew(err)
	return c.result
}
