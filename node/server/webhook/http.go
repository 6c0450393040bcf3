package webhook

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"syscall"
	"time"

	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/sanitize"
)

// requestTimeout is for one answer; the standard asks for 15 to 30 s.
const requestTimeout = 20 * time.Second

const (
	// heartbeatInterval is between two heartbeats. One costs some 6 kB, which is 50 MB in a month.
	heartbeatInterval = 5 * time.Minute
	// heartbeatRetryInterval is after one that failed, and until this node looks again whether it coordinates the site.
	heartbeatRetryInterval = time.Minute
)

// errRejected says that the receiver answered, and does not want this.
var errRejected = errors.New("it refuses them")

// newClient goes through the proxy that the agent's environment names and trusts ca_certs.trusted, as every client of
// the default transport does. It keeps no connection, and follows nobody elsewhere.
func newClient() *http.Client {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.DisableKeepAlives = true
	return &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// post sends one notice.
func (n *Notifier) post(ctx context.Context, item notification) error {
	at := time.Now().Unix()
	header := http.Header{
		"Content-Type": {"application/json"}, "Webhook-Id": {item.ID}, "Webhook-Timestamp": {strconv.FormatInt(at, 10)},
	}
	if key := n.Notify.SigningKey(); len(key) > 0 {
		header.Set("Webhook-Signature", sign(key, item.ID, at, item.Body))
	}
	return n.send(ctx, http.MethodPost, n.Notify.Webhook.Reveal(), header, item.Body)
}

// sign is the standard's symmetric scheme.
func sign(key []byte, id string, at int64, body []byte) string {
	mac := hmac.New(sha256.New, key)
	fmt.Fprintf(mac, "%s.%d.%s", id, at, body)
	return "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

// runHeartbeat says again and again that all is well enough to say so.
func (n *Notifier) runHeartbeat(ctx context.Context) {
	lastErr := ""
	for {
		delay := heartbeatRetryInterval
		if n.Node.IsCoordinator() {
			err := n.send(ctx, http.MethodGet, n.Notify.Heartbeat.Reveal(), nil, nil)
			if err == nil {
				delay, lastErr = heartbeatInterval, ""
			} else if text := err.Error(); text != lastErr && ctx.Err() == nil {
				lastErr = text
				n.Log.Warn("nobody hears the heartbeat", "error", err)
			}
		}
		if process.Sleep(ctx, delay) != nil {
			return
		}
	}
}

// send returns nil if the answer is 2xx. No error of it names the URL.
func (n *Notifier) send(ctx context.Context, method, url string, header http.Header, body []byte) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return errors.New("its URL cannot be read")
	}
	if header != nil {
		request.Header = header
	}
	response, err := n.Client.Do(request)
	if err != nil {
		return redactTransportError(err)
	}
	defer response.Body.Close()
	_, _ = io.CopyN(io.Discard, response.Body, 1<<10) // some servers call it a failure when nobody reads
	switch code := response.StatusCode; {
	case code/100 == 2:
		return nil
	case code/100 == 4 && code != http.StatusRequestTimeout && code != http.StatusTooManyRequests:
		return fmt.Errorf("%w (%s)", errRejected, sanitize.Line(response.Status))
	default:
		return fmt.Errorf("it answers %s", sanitize.Line(response.Status))
	}
}

// redactTransportError says why nobody answered. The error itself quotes the URL, and often the host's name.
func redactTransportError(err error) error {
	var (
		authorityErr x509.UnknownAuthorityError
		hostnameErr  x509.HostnameError
		dnsErr       *net.DNSError
		code         syscall.Errno
	)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("it does not answer within %s", requestTimeout)
	case errors.As(err, &authorityErr):
		return errors.New("its certificate is of an unknown authority: put your company's into ca_certs.trusted")
	case errors.As(err, &hostnameErr):
		return errors.New("its certificate is for another name")
	case fetch.DescribeClockSkew(err) != "":
		return errors.New(fetch.DescribeClockSkew(err))
	case errors.As(err, &dnsErr):
		return errors.New("its name cannot be resolved")
	case errors.As(err, &code):
		return code
	}
	return errors.New("it cannot be reached")
}
