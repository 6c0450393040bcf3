// Package kubeapi asks an API server of Kubernetes, as whom a kubeconfig says. It knows how to ask, and nothing of what
// is asked.
package kubeapi

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/muster-edge/muster/internal/sanitize"
)

// UserAgent names who wrote something, which Kubernetes keeps with every object.
const UserAgent = "muster"

// MaxResponseSize bounds an answer of the API server in bytes; etcd holds no object
// above 1.5 MiB.
const MaxResponseSize = 4 << 20

// Client asks one API server. Its methods may be called at the same time.
type Client struct {
	file  string
	mtime time.Time
	base  string
	http  *http.Client
	skew  atomic.Int64
}

// Open returns a client for what a kubeconfig names; each question may take as long as timeout. The error is
// fs.ErrNotExist where there is no such file.
func Open(kubeconfig string, timeout time.Duration) (*Client, error) {
	info, err := os.Stat(kubeconfig)
	if err != nil {
		return nil, err
	}
	config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return nil, err
	}
	config.Timeout = timeout
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		return nil, err
	}
	return &Client{
		file: kubeconfig, mtime: info.ModTime(), base: strings.TrimSuffix(config.Host, "/"), http: client,
	}, nil
}

// IsCurrent tells whether the client was made from that kubeconfig, as it is now.
func (c *Client) IsCurrent(kubeconfig string) bool {
	info, err := os.Stat(kubeconfig)
	return err == nil && c.file == kubeconfig && c.mtime.Equal(info.ModTime())
}

// ClockSkew is by how much this machine's clock was ahead of the server's at the last answer, to a second.
func (c *Client) ClockSkew() time.Duration { return time.Duration(c.skew.Load()) }

// Close gives connections back that are kept for the next question.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Get returns what is at a path.
func (c *Client) Get(ctx context.Context, path string) ([]byte, error) {
	return c.Do(ctx, http.MethodGet, path, nil)
}

// GetAs returns what is at a path in the form that accept names.
func (c *Client) GetAs(ctx context.Context, path, accept string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.base+path, nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Accept", accept)
	return c.send(request)
}

// Delete deletes the object with that UID, and no later one of the same name.
func (c *Client) Delete(ctx context.Context, path, uid string) error {
	options := map[string]any{
		"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": map[string]string{"uid": uid},
	}
	body, err := json.Marshal(options)
	if err == nil {
		_, err = c.Do(ctx, http.MethodDelete, path, body)
	}
	return err
}

// EachLine reads what is at a path line by line, for an answer that may be long.
func (c *Client) EachLine(ctx context.Context, path string, do func(line []byte)) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.base+path, nil)
	if err != nil {
		return err
	}
	request.Header.Set("User-Agent", UserAgent)
	response, err := c.http.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode/100 != 2 {
		return &StatusError{Code: response.StatusCode, method: request.Method, path: path, status: response.Status}
	}
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		do(lines.Bytes())
	}
	return lines.Err()
}

// Do sends JSON, or nothing, and returns the answer. A patch is a merge patch.
func (c *Client) Do(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, c.base+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if body != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	if method == http.MethodPatch {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	return c.send(request)
}

func (c *Client) send(request *http.Request) ([]byte, error) {
	request.Header.Set("User-Agent", UserAgent)
	response, err := c.http.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if date, err := http.ParseTime(response.Header.Get("Date")); err == nil {
		c.skew.Store(int64(time.Since(date)))
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, MaxResponseSize))
	if err != nil {
		return nil, err
	}
	if response.StatusCode/100 != 2 {
		var status struct{ Message string }
		_ = json.Unmarshal(body, &status) // what is in between may answer, too, and in its own words
		return nil, &StatusError{
			Code: response.StatusCode, method: request.Method, path: request.URL.RequestURI(), status: response.Status,
			message: status.Message,
		}
	}
	return body, nil
}

// StatusError is an answer that says no.
type StatusError struct {
	Code                 int // HTTP's
	method, path, status string
	// message is Kubernetes's own sentence. It may name an admission policy that somebody made.
	message string
}

func (e *StatusError) Error() string {
	text := fmt.Sprintf("%s %s: %s", e.method, e.path, e.status)
	if e.message != "" {
		text += fmt.Sprintf(" (%.300q)", e.message)
	}
	return text
}

// Reason is why the API server said no, in its own words where it has any.
func (e *StatusError) Reason() string {
	return fmt.Sprintf("%.300s", sanitize.Line(cmp.Or(e.message, e.status)))
}

// IsStatus tells whether the API server said no with this code.
func IsStatus(err error, code int) bool {
	statusErr, ok := errors.AsType[*StatusError](err)
	return ok && statusErr.Code == code
}

// IsWebhookFailure reports whether a message of the API server names an admission webhook that does not respond. Such
// a webhook can also reject the objects that would bring its own server back (rancher#53053).
func IsWebhookFailure(message string) bool {
	return strings.Contains(message, "failed calling webhook")
}
