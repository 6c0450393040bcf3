package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/muster-edge/muster/internal/sanitize"
)

// Client calls the API of the local agent, or of an agent in a site that has authorized this machine's user.
type Client struct {
	// Masters is a client that connects only to masters. It is set if this client addresses a whole site, and may
	// therefore fall back to a worker. All requests go through Masters, except those that [Route.WorkerCanServe]
	// allows. It is nil if this client addresses one node.
	Masters *Client
	// Site is the value of --site that reaches the same site, for the commands in remedies. It is empty on a node.
	Site string
	// BeforeChange can refuse a request to a route that is not read-only. It may be nil.
	BeforeChange func(ctx context.Context, name string, route Route) error

	socket          string // of the local agent
	remote          string // name of the remote site or node
	http            *http.Client
	maxResponseSize int64 // bytes
}

// NewClient returns a client of the local agent that uses runDir.
func NewClient(runDir string) *Client {
	socket := filepath.Join(runDir, SocketName)
	return newClient(&Client{socket: socket}, func(ctx context.Context) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "unix", socket)
	})
}

// NewRemoteClient returns a client that connects through dial. name identifies the site or node in errors.
func NewRemoteClient(dial func(context.Context) (net.Conn, error), name string) *Client {
	return newClient(&Client{remote: name}, dial)
}

func newClient(c *Client, dial func(context.Context) (net.Conn, error)) *Client {
	c.http = &http.Client{
		Transport: &http.Transport{
			DialContext:           func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
			ExpectContinueTimeout: time.Minute,
		},
		// Agents never redirect.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	c.maxResponseSize = maxResponseSize
	return c
}

// Close closes idle connections.
func (c *Client) Close() {
	c.http.CloseIdleConnections()
	if c.Masters != nil {
		c.Masters.Close()
	}
}

// Call sends a request to an endpoint and returns the response. An error from the agent is an [ExitError].
func Call[Req, Resp any](
	ctx context.Context, c *Client, e Endpoint[Req, Resp], req Req,
) (resp Resp, err error) {
	if c.Masters != nil && !routes[e.Route].WorkerCanServe() {
		c = c.Masters
	}
	if c.BeforeChange != nil && !routes[e.Route].ReadOnly {
		if err := c.BeforeChange(ctx, e.Route, routes[e.Route]); err != nil {
			return resp, fmt.Errorf("%s: %w", c.remote, err)
		}
	}
	method, path, _ := strings.Cut(e.Route, " ")
	name, body := requestParts(&req)
	if before, _, hasWildcard := strings.Cut(path, "{"); hasWildcard {
		path = before + url.PathEscape(*name)
	} else if name != nil {
		path += "?prefix=" + url.QueryEscape(*name)
	}
	var text []byte
	if body != nil {
		if text, err = json.Marshal(body); err != nil {
			return resp, err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, "http://muster"+path, bytes.NewReader(text))
	if err != nil {
		return resp, err
	}
	upload, isUpload := any(req).(Upload)
	if isUpload {
		request.Body = io.NopCloser(upload)
		request.GetBody = nil
		request.ContentLength = upload.Size
		request.Header.Set("Expect", "100-continue") // a refusal arrives before the file is sent
	}
	p, ok := any(req).(dryRunner)
	dryRun := ok && p.isDryRun()
	download, isDownload := any(&resp).(*Download)
	isTransfer := isUpload || isDownload
	response, err := c.do(ctx, request, method == http.MethodGet || dryRun || isTransfer)
	if err != nil {
		return resp, err
	}
	if isDownload {
		download.ReadCloser = response.Body
		return resp, nil
	}
	if text, err = readResponse(response, c.maxResponseSize); err != nil {
		return resp, fmt.Errorf("read the agent's response: %w", err)
	}
	// The response is untrusted, and is displayed in a terminal or the web UI.
	if metrics, ok := any(&resp).(*Metrics); ok {
		*metrics = Metrics(sanitize.Text(string(text)))
	} else if err = json.Unmarshal(sanitize.JSON(text, sanitize.Text), &resp); err != nil {
		err = fmt.Errorf("read the agent's response: %w", err)
	}
	c.adaptRemedies(&resp)
	return resp, err
}

// do returns a successful response, whose body the caller must close. If a request that is not readOnly is interrupted,
// the error warns that it may still take effect.
func (c *Client) do(ctx context.Context, request *http.Request, readOnly bool) (*http.Response, error) {
	response, err := c.http.Do(request)
	switch {
	case err != nil && ctx.Err() != nil && readOnly:
		return nil, fmt.Errorf("call the agent: %w", ctx.Err())
	case err != nil && ctx.Err() != nil:
		return nil, fmt.Errorf("request interrupted (%w). The change may still take effect. "+
			"Check with `muster site ledger`", ctx.Err())
	case err != nil:
		return nil, c.wrapTransportError(err)
	case response.StatusCode == http.StatusOK:
		return response, nil
	}
	data, err := readResponse(response, c.maxResponseSize)
	var f ErrorResponse
	if err != nil || json.Unmarshal(sanitize.JSON(data, sanitize.Text), &f) != nil {
		// The agent's own status text is untrusted.
		return nil, fmt.Errorf("the agent responded with %d %s", response.StatusCode, http.StatusText(response.StatusCode))
	}
	if f.Exit <= ExitOK || f.Exit > ExitRefused {
		f.Exit = ExitFailed
	}
	return nil, &ExitError{Code: f.Exit, Err: errors.New(f.Error)}
}

// readResponse reads and closes the response body. It fails if the body exceeds limit bytes.
func readResponse(response *http.Response, limit int64) ([]byte, error) {
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, limit+1))
	if err == nil && int64(len(text)) > limit {
		err = fmt.Errorf("body is larger than %d MB", limit>>20)
	}
	return text, err
}

// maxResponseSize limits a response, in bytes, to protect the client from a compromised node. The ledger of a site with
// 2,000 nodes is about 10 MB.
const maxResponseSize = 32 << 20

// ErrNoAgent means that no agent is listening on the socket.
var ErrNoAgent = errors.New("cannot reach the agent")

// wrapTransportError adds a remedy to a connection error.
func (c *Client) wrapTransportError(err error) error {
	switch req, ok := errors.AsType[*url.Error](err); {
	case ok && c.remote != "":
		return fmt.Errorf("%s: %w", c.remote, req.Err)
	case errors.Is(err, os.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf(
			"%w at %s. On a node, check `systemctl status muster`. From another machine, use --site NAME",
			ErrNoAgent, c.socket)
	case errors.Is(err, os.ErrPermission):
		return fmt.Errorf("only root can open %s; use sudo", c.socket)
	}
	return fmt.Errorf("call the agent: %w", err)
}

// Version is the version of this binary. The linker sets it.
var Version = "dev"

// DefaultRunDir is the directory of the agent's socket.
const DefaultRunDir = "/run/muster"

// DefaultStateDir is the directory of the agent's identity and state.
const DefaultStateDir = "/usr/local/.muster"

// SocketName is the status API's socket in the run directory.
const SocketName = "muster.sock"

// ErrorResponse is the response body of a failed request.
type ErrorResponse struct {
	Error string `json:"error"`
	// Exit is the exit code for the CLI.
	Exit int `json:"exit"`
}
