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
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/sanitize"
)

// Client asks a witness about one ballot.
type Client struct {
	spec      Spec
	secret    []byte
	transport *http.Transport // no client, which would go wherever the witness sends it
}

const (
	// idleConnTimeout is for how long a connection waits for the next question. A speaker that needs nothing asks once a
	// minute, and a new connection costs more than an open one.
	idleConnTimeout = 90 * time.Second

	// dialTimeout is for each half of a new connection, TCP's and TLS's. Package http goes on with it when the question is
	// given up. Without an end a witness that says nothing would hold one more connection with each question.
	dialTimeout = 5 * time.Second

	// maxTermJump bounds by how much an answer may raise Raft's term. At the last term nobody is ever elected again.
	maxTermJump = 1 << 32
)

// NewClient returns a client for a ballot, which is a secret of 32 bytes.
func NewClient(spec Spec, secret []byte) *Client {
	pinned := &tls.Config{
		MinVersion: tls.VersionTLS13,
		// The witness is known by its key. Names and dates in its certificate mean nothing.
		InsecureSkipVerify: true,
		VerifyConnection: func(c tls.ConnectionState) error {
			key, err := fingerprint(c.PeerCertificates[0].PublicKey)
			if err == nil && key != spec.key {
				err = errors.New("another witness answers at its address, with another key")
			}
			return err
		},
	}
	return &Client{spec: spec, secret: secret, transport: &http.Transport{
		DialContext: (&net.Dialer{Timeout: dialTimeout}).DialContext, TLSHandshakeTimeout: dialTimeout, TLSClientConfig: pinned,
		IdleConnTimeout: idleConnTimeout, MaxIdleConnsPerHost: 2, MaxResponseHeaderBytes: maxFileSize,
	}}
}

// WithSecret returns a client for another ballot, or a machine's disk, on the same connections.
func (c *Client) WithSecret(secret []byte) *Client {
	return &Client{spec: c.spec, secret: secret, transport: c.transport}
}

// WithPass returns a client for the same ballot and connections that presents the pass of from.
func (c *Client) WithPass(from Spec) *Client {
	with := *c
	with.spec.pass = from.pass
	return &with
}

// Create has the witness keep this ballot. It may be asked twice.
func (c *Client) Create(ctx context.Context) error {
	return c.post(ctx, wireRequest{Secret: c.secret, Pass: c.spec.pass[:]}, &Response{})
}

// ErrUnlockUnsupported: the witness helps no machine to open its disk.
var ErrUnlockUnsupported = errors.New("this witness helps no machine to open its disk")

// RegisterDisk has the witness help a machine on its link to open its disk, and returns who it is to that machine
// ([DiskUnlocker]). Whoever has the same secret can end that by Delete.
func (c *Client) RegisterDisk(ctx context.Context, machine []byte) (self []byte, err error) {
	var resp json.RawMessage
	err = c.post(ctx, wireRequest{Secret: c.secret, Pass: c.spec.pass[:], Disk: machine}, &resp)
	return resp, err
}

// Delete has the witness forget what it keeps under this secret.
func (c *Client) Delete(ctx context.Context) error {
	return c.post(ctx, wireRequest{Secret: c.secret, Delete: true}, &Response{})
}

// Do puts a question to the ballot. An error may hide an answer that was given and got lost. [ErrNotFound] says that the
// witness lost the ballot.
func (c *Client) Do(ctx context.Context, req Request) (Response, error) {
	var resp Response
	if err := c.post(ctx, wireRequest{Secret: c.secret, Request: &req}, &resp); err != nil {
		return Response{}, err
	}
	if req.Term > 0 && resp.Term > req.Term+maxTermJump {
		return Response{}, fmt.Errorf("the witness at %s names term %d, and this node is in term %d",
			c.spec.Address, resp.Term, req.Term)
	}
	return resp, nil
}

// Close ends idle connections.
func (c *Client) Close() { c.transport.CloseIdleConnections() }

// post reads the answer into what the last argument points to.
func (c *Client) post(ctx context.Context, req wireRequest, resp any) error {
	text, err := c.roundTrip(ctx, req)
	if err == nil {
		err = json.Unmarshal(text, resp)
	}
	if err != nil {
		return fmt.Errorf("ask the witness at %s: %w", c.spec.Address, err)
	}
	return nil
}

func (c *Client) roundTrip(ctx context.Context, req wireRequest) (resp []byte, err error) {
	body, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+c.spec.Address+"/", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	// The witness may have closed a connection that was idle. Who asks twice is answered twice, so package http may ask
	// again on a new one; this key is not sent.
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
	case response.StatusCode == http.StatusNotImplemented:
		return nil, ErrUnlockUnsupported
	case response.StatusCode != http.StatusOK:
		return nil, errors.New(sanitize.Line(cmp.Or(strings.TrimSpace(string(text)), response.Status)))
	}
	return text, nil
}
