// Package kubeapi is a minimal Kubernetes API client, configured by a kubeconfig. It has no types for resources.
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
	"maps"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/muster-edge/muster/internal/sanitize"
)

// UserAgent identifies Muster. Kubernetes records it as the field manager of the objects that Muster writes.
const UserAgent = "muster"

// MaxObjectSize limits an object's JSON, in bytes. The datastore holds at most 2 MiB for an object, and JSON spells a
// character such as "<" with six bytes.
const MaxObjectSize = 16 << 20

// readyTimeout limits a request for /readyz.
const readyTimeout = 5 * time.Second

var (
	// ErrTooLarge is wrapped if an object exceeds [MaxObjectSize].
	ErrTooLarge = fmt.Errorf("an object is larger than %d MiB", MaxObjectSize>>20)
	// ErrNotReady is wrapped by [Client.Diagnose] if the API server is down.
	ErrNotReady = errors.New("the API server is not ready")
)

// Client calls one API server. It is safe for concurrent use.
type Client struct {
	file  string
	mtime time.Time
	base  string
	http  *http.Client
	skew  atomic.Int64
}

// Open returns a client for a kubeconfig, with a timeout for each request. The error wraps fs.ErrNotExist if the file
// is missing.
func Open(kubeconfig string, timeout time.Duration) (*Client, error) {
	info, err := os.Stat(kubeconfig)
	if err != nil {
		return nil, err
	}
	config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return nil, err
	}
	// client-go shares one transport among the clients that name the same CA file, and rereads that only every five
	// minutes. Given the content, it makes a new one as soon as the node has joined another cluster.
	if config.CAFile != "" {
		if config.CAData, err = os.ReadFile(config.CAFile); err != nil {
			return nil, err
		}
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

// IsCurrent reports whether the client was created from the current version of kubeconfig.
func (c *Client) IsCurrent(kubeconfig string) bool {
	info, err := os.Stat(kubeconfig)
	return err == nil && c.file == kubeconfig && c.mtime.Equal(info.ModTime())
}

// ClockSkew returns how far the local clock was ahead of the server's at the last response, accurate to a second.
func (c *Client) ClockSkew() time.Duration { return time.Duration(c.skew.Load()) }

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Diagnose returns the error of a failed operation, and adds [ErrNotReady] if the API server now fails /readyz. It
// returns nil for nil.
//
// Only ErrNotReady can ever let a change go ahead without an answer, because the change may be what repairs Kubernetes.
// After any other error the workloads may be running and unprotected, so the caller must wait, without a timeout.
func (c *Client) Diagnose(ctx context.Context, err error) error {
	if err == nil || errors.Is(ctx.Err(), context.Canceled) {
		return err
	}
	// The operation may have used up the caller's deadline, which says nothing about the server.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), readyTimeout)
	defer cancel()
	if _, down := c.Get(ctx, "/readyz"); down != nil {
		return fmt.Errorf("%w: %w", ErrNotReady, err)
	}
	return err
}

// Get returns the response body for path. Use [Each] for a collection.
func (c *Client) Get(ctx context.Context, path string) ([]byte, error) {
	return c.Do(ctx, http.MethodGet, path, nil)
}

// Delete deletes the object at path only if it has this UID.
func (c *Client) Delete(ctx context.Context, path, uid string) error {
	body, err := json.Marshal(metav1.DeleteOptions{
		TypeMeta:      metav1.TypeMeta{APIVersion: "v1", Kind: "DeleteOptions"},
		Preconditions: metav1.NewUIDPreconditions(uid),
	})
	if err == nil {
		_, err = c.Do(ctx, http.MethodDelete, path, body)
	}
	return err
}

// Apply creates or updates the object at path by server-side apply, and takes over fields from other managers.
func (c *Client) Apply(ctx context.Context, path string, object []byte) error {
	return c.ApplyAs(ctx, UserAgent, path, object)
}

// ApplyAs is like Apply, for another field manager.
func (c *Client) ApplyAs(ctx context.Context, manager, path string, object []byte) error {
	path += "?force=true&fieldManager=" + url.QueryEscape(manager)
	_, err := c.send(ctx, http.MethodPatch, path, http.Header{"Content-Type": {"application/apply-patch+yaml"}}, object)
	return err
}

// EachLine streams the response for path line by line, so MaxObjectSize limits only each line.
func (c *Client) EachLine(ctx context.Context, path string, do func(line []byte)) error {
	body, err := c.open(ctx, http.MethodGet, path, nil, nil)
	if err != nil {
		return err
	}
	defer body.Close()
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, MaxObjectSize)
	for lines.Scan() {
		do(lines.Bytes())
	}
	return lines.Err()
}

// Do sends a request with an optional JSON body and returns the response body. PATCH uses a JSON merge patch.
func (c *Client) Do(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	header := http.Header{}
	if body != nil {
		header.Set("Content-Type", "application/json")
	}
	if method == http.MethodPatch {
		header.Set("Content-Type", "application/merge-patch+json")
	}
	return c.send(ctx, method, path, header, body)
}

// send returns the whole body of a successful response.
func (c *Client) send(ctx context.Context, method, path string, header http.Header, body []byte) ([]byte, error) {
	response, err := c.open(ctx, method, path, header, body)
	if err != nil {
		return nil, err
	}
	defer response.Close()
	text, err := io.ReadAll(io.LimitReader(response, MaxObjectSize+1))
	if len(text) > MaxObjectSize {
		err = ErrTooLarge
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return text, nil
}

// open sends a request, and returns the body of a successful response or a [*StatusError].
func (c *Client) open(ctx context.Context, method, path string, header http.Header, body []byte) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, c.base+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	maps.Copy(request.Header, header)
	request.Header.Set("User-Agent", UserAgent)
	response, err := c.http.Do(request)
	if err != nil {
		return nil, err
	}
	if date, err := http.ParseTime(response.Header.Get("Date")); err == nil {
		c.skew.Store(int64(time.Since(date)))
	}
	if response.StatusCode/100 == 2 {
		return response.Body, nil
	}
	defer response.Body.Close()
	var status struct {
		Message string
		Details struct{ Causes []statusCause }
	}
	// A proxy's error need not be a Status.
	_ = json.NewDecoder(io.LimitReader(response.Body, MaxObjectSize)).Decode(&status)
	return nil, &StatusError{
		Code: response.StatusCode, method: method, path: request.URL.RequestURI(), status: response.Status,
		message: status.Message, causes: status.Details.Causes,
	}
}

// StatusError is a response with a non-2xx status.
type StatusError struct {
	Code                 int // HTTP status code
	method, path, status string
	// message is the API server's explanation. It may name a user's admission policy.
	message string
	causes  []statusCause
}

type statusCause struct{ Reason, Message string }

func (e *StatusError) Error() string {
	text := fmt.Sprintf("%s %s: %s", e.method, e.path, e.status)
	if e.message != "" {
		text += fmt.Sprintf(" (%.300q)", e.message)
	}
	return text
}

// Reason returns the API server's message, or the HTTP status if there is none.
func (e *StatusError) Reason() string {
	return fmt.Sprintf("%.300s", sanitize.Line(cmp.Or(e.message, e.status)))
}

// Cause returns the message of the cause with this reason, if err is a [StatusError] that has one.
func Cause(err error, reason string) (message string, found bool) {
	if statusErr, ok := errors.AsType[*StatusError](err); ok {
		for _, cause := range statusErr.causes {
			if cause.Reason == reason {
				return fmt.Sprintf("%.300s", sanitize.Line(cause.Message)), true
			}
		}
	}
	return "", false
}

// IsStatus reports whether err is a [StatusError] with this code.
func IsStatus(err error, code int) bool {
	statusErr, ok := errors.AsType[*StatusError](err)
	return ok && statusErr.Code == code
}

// IsWebhookFailure reports whether a message of the API server names an admission webhook that does not respond. Such
// a webhook can also reject the objects that would bring its own server back (rancher#53053).
func IsWebhookFailure(message string) bool {
	return strings.Contains(message, "failed calling webhook")
}
