package witness

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles/vip"
)

// Client reads and updates a single tiebreaker's vote state, which is stored on a witness.
type Client struct {
	address    *atomic.Pointer[string]
	credential Credential
	transport  *http.Transport // not an http.Client, which would follow redirects
}

const (
	// idleConnTimeout is how long an idle connection is kept. An idle proxy sends a request once a minute, and
	// reconnecting costs more than staying connected.
	idleConnTimeout = 90 * time.Second

	// dialTimeout bounds the TCP connect and the TLS handshake separately. net/http continues them after a request is
	// cancelled, so without it an unresponsive witness would leak a connection per request.
	dialTimeout = 5 * time.Second

	// maxTermJump bounds how far a response may raise the Raft term. At the maximum term, no election could ever
	// succeed again.
	maxTermJump = 1 << 32
)

// NewClient returns a client for the vote state of a credential.
func NewClient(spec Spec, credential Credential) *Client {
	pinned := &tls.Config{
		MinVersion: tls.VersionTLS13,
		// The witness's key is pinned. The certificate's names and dates are irrelevant.
		InsecureSkipVerify: true,
		VerifyConnection: func(c tls.ConnectionState) error {
			if !spec.HasKey(c.PeerCertificates[0].PublicKey) {
				return errors.New("the server's key does not match the configured witness")
			}
			return nil
		},
	}
	c := &Client{credential: credential, transport: &http.Transport{
		DialContext: (&net.Dialer{Timeout: dialTimeout}).DialContext, TLSHandshakeTimeout: dialTimeout, TLSClientConfig: pinned,
		IdleConnTimeout: idleConnTimeout, MaxIdleConnsPerHost: 2, MaxResponseHeaderBytes: maxFileSize,
	}}
	return c.WithAddress(spec.Address)
}

// WithAddress returns a client for the same vote state and witness key at another HOST:PORT.
func (c *Client) WithAddress(address string) *Client {
	with := *c
	with.address = new(atomic.Pointer[string])
	with.SetAddress(address)
	return &with
}

// SetAddress sends later requests to another HOST:PORT. It is safe to call while requests are in flight.
func (c *Client) SetAddress(address string) { c.address.Store(&address) }

// WithCredential returns a client for another vote state that shares c's connections.
func (c *Client) WithCredential(credential Credential) *Client {
	with := *c
	with.credential = credential
	return &with
}

// Enrol introduces the node to the witness, and names its site's masters, whom the witness then admits too.
// Without masters, those that it named last remain. Enrol is idempotent, and does not reveal the token.
func (c *Client) Enrol(ctx context.Context, own token.Token, masters []peer.ID) (Enrolment, error) {
	req := enrolRequest{Masters: masters, Tag: own.SiteKey().Tag(), Proof: roster.Prove(own, c.credential.Node)}
	var e Enrolment
	if err := c.post(ctx, wireRequest{Enrol: &req}, &e); err != nil {
		return Enrolment{}, err
	}
	if !validIncarnation.MatchString(e.Incarnation) {
		return Enrolment{}, fmt.Errorf("the witness at %s reports an invalid incarnation", *c.address.Load())
	}
	return e, nil
}

var validIncarnation = regexp.MustCompile(`^\w{1,64}$`)

// Create creates the vote state on the witness. It is idempotent. Both masters must have enrolled.
func (c *Client) Create(ctx context.Context) error {
	return c.post(ctx, wireRequest{Create: true}, &Response{})
}

// Delete removes everything that the witness stores under this secret.
func (c *Client) Delete(ctx context.Context) error {
	return c.post(ctx, wireRequest{Delete: true}, &Response{})
}

// Do sends a request to the vote state. After an error, the request may still have been applied. [ErrNotFound] means
// that the witness has lost the vote state, or is another incarnation.
func (c *Client) Do(ctx context.Context, req Request) (Response, error) {
	var resp Response
	if err := c.post(ctx, wireRequest{Request: &req}, &resp); err != nil {
		return Response{}, err
	}
	if term := resp.Votes[req.Log].Term; req.Term > 0 && term > req.Term+maxTermJump {
		return Response{}, fmt.Errorf("the witness at %s reports term %d, too far ahead of this node's term %d",
			*c.address.Load(), term, req.Term)
	}
	return resp, nil
}

// LeaseVIP sends a message of the lease on the site's virtual IP, and returns the reply.
func (c *Client) LeaseVIP(ctx context.Context, m vip.Message) (reply vip.Message, err error) {
	err = c.post(ctx, wireRequest{VIP: &m}, &reply)
	return reply, err
}

// Close closes idle connections.
func (c *Client) Close() { c.transport.CloseIdleConnections() }

// post sends req and decodes the response into resp.
func (c *Client) post(ctx context.Context, req wireRequest, resp any) error {
	req.Credential = c.credential
	address := *c.address.Load()
	text, err := c.roundTrip(ctx, address, req)
	if err == nil {
		err = json.Unmarshal(text, resp)
	}
	if err != nil {
		return fmt.Errorf("query witness at %s: %w", address, err)
	}
	return nil
}

func (c *Client) roundTrip(ctx context.Context, address string, req wireRequest) (resp []byte, err error) {
	body, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+address+"/", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	// The witness may have closed an idle connection. Requests are safe to repeat, so let net/http retry on a new one.
	// A nil header is not sent.
	r.Header["Idempotency-Key"] = nil
	response, err := c.transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, maxFileSize))
	switch {
	case err != nil:
		return nil, err
	case response.StatusCode == http.StatusNotFound:
		return nil, ErrNotFound
	case response.StatusCode == http.StatusForbidden:
		return nil, RefusalError(sanitize.Line(strings.TrimSpace(string(text))))
	case response.StatusCode != http.StatusOK:
		return nil, errors.New(sanitize.Line(cmp.Or(strings.TrimSpace(string(text)), response.Status)))
	}
	return text, nil
}
