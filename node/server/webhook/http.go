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

// patience is for one answer; the standard asks for 15 to 30 s.
const patience = 20 * time.Second

const (
	// beatPause is between two heartbeats. One costs some 6 kB, which is 50 MB in a month.
	beatPause = 5 * time.Minute
	// beatAgain is after one that failed, and until this node looks again whether it coordinates the site.
	beatAgain = time.Minute
)

// errRefused says that the receiver answered, and does not want this.
var errRefused = errors.New("it refuses them")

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
func (n *Notices) post(ctx context.Context, x notice) error {
	at := time.Now().Unix()
	header := http.Header{
		"Content-Type": {"application/json"}, "Webhook-Id": {x.ID}, "Webhook-Timestamp": {strconv.FormatInt(at, 10)},
	}
	if key := n.To.SigningKey(); len(key) > 0 {
		header.Set("Webhook-Signature", sign(key, x.ID, at, x.Body))
	}
	return n.ask(ctx, http.MethodPost, n.To.Webhook.Reveal(), header, x.Body)
}

// sign is the standard's symmetric scheme.
func sign(key []byte, id string, at int64, body []byte) string {
	mac := hmac.New(sha256.New, key)
	fmt.Fprintf(mac, "%s.%d.%s", id, at, body)
	return "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

// beat says again and again that all is well enough to say so.
func (n *Notices) beat(ctx context.Context) {
	said := ""
	for {
		pause := beatAgain
		if n.Coordinates() {
			err := n.ask(ctx, http.MethodGet, n.To.Heartbeat.Reveal(), nil, nil)
			if err == nil {
				pause, said = beatPause, ""
			} else if text := err.Error(); text != said && ctx.Err() == nil {
				said = text
				n.Log.Warn("nobody hears the heartbeat", "error", err)
			}
		}
		if process.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// ask returns nil if the answer is 2xx. No error of it names the URL.
func (n *Notices) ask(ctx context.Context, method, url string, header http.Header, body []byte) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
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
		return unreached(err)
	}
	defer response.Body.Close()
	_, _ = io.CopyN(io.Discard, response.Body, 1<<10) // some servers call it a failure when nobody reads
	switch code := response.StatusCode; {
	case code/100 == 2:
		return nil
	case code/100 == 4 && code != http.StatusRequestTimeout && code != http.StatusTooManyRequests:
		return fmt.Errorf("%w (%s)", errRefused, sanitize.Line(response.Status))
	default:
		return fmt.Errorf("it answers %s", sanitize.Line(response.Status))
	}
}

// unreached says why nobody answered. The error itself quotes the URL, and often the host's name.
func unreached(err error) error {
	var (
		authority x509.UnknownAuthorityError
		otherName x509.HostnameError
		noName    *net.DNSError
		code      syscall.Errno
	)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("it does not answer within %s", patience)
	case errors.As(err, &authority):
		return errors.New("its certificate is of an unknown authority: put your company's into ca_certs.trusted")
	case errors.As(err, &otherName):
		return errors.New("its certificate is for another name")
	case fetch.DescribeClockSkew(err) != "":
		return errors.New(fetch.DescribeClockSkew(err))
	case errors.As(err, &noName):
		return errors.New("its name cannot be resolved")
	case errors.As(err, &code):
		return code
	}
	return errors.New("it cannot be reached")
}
