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
	place  Place
	ballot []byte
	web    *http.Transport // no client, which would go wherever the witness sends it
}

const (
	// idleConnection is for how long a connection waits for the next question. A speaker that needs nothing asks once a
	// minute, and a new connection costs more than an open one.
	idleConnection = 90 * time.Second

	// dialTime is for each half of a new connection, TCP's and TLS's. Package http goes on with it when the question is
	// given up. Without an end a witness that says nothing would hold one more connection with each question.
	dialTime = 5 * time.Second

	// maxAhead bounds by how much an answer may raise Raft's term. At the last term nobody is ever elected again.
	maxAhead = 1 << 32
)

// NewClient returns a client for a ballot, which is a secret of 32 bytes.
func NewClient(place Place, ballot []byte) *Client {
	pinned := &tls.Config{
		MinVersion: tls.VersionTLS13,
		// The witness is known by its key. Names and dates in its certificate mean nothing.
		InsecureSkipVerify: true,
		VerifyConnection: func(c tls.ConnectionState) error {
			key, err := fingerprint(c.PeerCertificates[0].PublicKey)
			if err == nil && key != place.key {
				err = errors.New("another witness answers at its address, with another key")
			}
			return err
		},
	}
	return &Client{place: place, ballot: ballot, web: &http.Transport{
		DialContext: (&net.Dialer{Timeout: dialTime}).DialContext, TLSHandshakeTimeout: dialTime, TLSClientConfig: pinned,
		IdleConnTimeout: idleConnection, MaxIdleConnsPerHost: 2, MaxResponseHeaderBytes: maxFile,
	}}
}

// With returns a client for another ballot, or a machine's disk, on the same connections.
func (c *Client) With(ballot []byte) *Client {
	return &Client{place: c.place, ballot: ballot, web: c.web}
}

// WithPass returns a client for the same ballot and connections that presents the pass of from.
func (c *Client) WithPass(from Place) *Client {
	with := *c
	with.place.pass = from.pass
	return &with
}

// Open has the witness keep this ballot. It may be asked twice.
func (c *Client) Open(ctx context.Context) error {
	return c.post(ctx, request{Ballot: c.ballot, Open: c.place.pass[:]}, &Answer{})
}

// ErrNoDisks: the witness helps no machine to open its disk.
var ErrNoDisks = errors.New("this witness helps no machine to open its disk")

// Help has the witness help a machine on its link to open its disk, and returns who it is to that machine ([Disks]). Whoever
// has the same secret can end that by Drop.
func (c *Client) Help(ctx context.Context, machine []byte) (self []byte, err error) {
	var answer json.RawMessage
	err = c.post(ctx, request{Ballot: c.ballot, Open: c.place.pass[:], Disk: machine}, &answer)
	return answer, err
}

// Drop has the witness forget what it keeps under this secret.
func (c *Client) Drop(ctx context.Context) error {
	return c.post(ctx, request{Ballot: c.ballot, Drop: true}, &Answer{})
}

// Ask puts a question to the ballot. An error may hide an answer that was given and got lost. [ErrUnknown] says that the
// witness lost the ballot.
func (c *Client) Ask(ctx context.Context, q Question) (Answer, error) {
	var answer Answer
	err := c.post(ctx, request{Ballot: c.ballot, Question: &q}, &answer)
	if err != nil {
		return Answer{}, err
	}
	if q.Term > 0 && answer.Term > q.Term+maxAhead {
		return Answer{}, fmt.Errorf("the witness at %s names term %d, and this node is in term %d", c.place.Address, answer.Term, q.Term)
	}
	return answer, nil
}

// Close ends idle connections.
func (c *Client) Close() { c.web.CloseIdleConnections() }

// post reads the answer into what the last argument points to.
func (c *Client) post(ctx context.Context, q request, answer any) error {
	text, err := c.exchange(ctx, q)
	if err == nil {
		err = json.Unmarshal(text, answer)
	}
	if err != nil {
		return fmt.Errorf("ask the witness at %s: %w", c.place.Address, err)
	}
	return nil
}

func (c *Client) exchange(ctx context.Context, q request) (answer []byte, err error) {
	body, err := json.Marshal(q)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+c.place.Address+"/", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	// The witness may have closed a connection that was idle. Who asks twice is answered twice, so package http may ask
	// again on a new one; this key is not sent.
	r.Header["Idempotency-Key"] = nil
	response, err := c.web.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, maxFile))
	switch {
	case err != nil:
		return nil, err
	case response.StatusCode == http.StatusNotFound:
		return nil, ErrUnknown
	case response.StatusCode == http.StatusNotImplemented:
		return nil, ErrNoDisks
	case response.StatusCode != http.StatusOK:
		return nil, errors.New(sanitize.Line(cmp.Or(strings.TrimSpace(string(text)), response.Status)))
	}
	return text, nil
}
