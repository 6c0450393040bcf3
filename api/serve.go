package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// MaxRequestSize limits a request body, in bytes.
const MaxRequestSize = 64 << 10

// Handler serves one route.
type Handler struct {
	Route string
	http.Handler
}

// Handle returns the handler of an endpoint. An error determines the caller's exit code; see [UsageError] and
// [ErrRefused].
func Handle[Req, Resp any](
	e Endpoint[Req, Resp], handle func(context.Context, Req) (Resp, error),
) Handler {
	return Handler{e.Route, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		req, err := readRequest(w, r, e)
		if err != nil {
			WriteResponse(w, nil, UsageError(fmt.Errorf("decode request: %w", err)))
			return
		}
		resp, err := handle(r.Context(), req)
		WriteResponse(w, resp, err)
	})}
}

// WithoutTimeout lifts the server's deadlines for a handler that may run for hours. A client disconnect still cancels
// the request.
func WithoutTimeout(h Handler) Handler {
	return Handler{h.Route, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		limits := http.NewResponseController(w)
		_ = limits.SetReadDeadline(time.Time{}) // fails only on a server without deadlines
		_ = limits.SetWriteDeadline(time.Time{})
		h.ServeHTTP(w, r)
	})}
}

// NewMux returns a mux for the handlers. Any other route gets a usage error that names the agent's version.
func NewMux(handlers []Handler) *http.ServeMux {
	mux := http.NewServeMux()
	for _, h := range handlers {
		mux.Handle(h.Route, h)
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		WriteResponse(w, nil, UsageError(
			fmt.Errorf("this agent (version %s) does not support %s %s", Version, r.Method, r.URL.Path)))
	})
	return mux
}

// readRequest decodes a request and records its target in the [Caller]. Unknown fields are an error.
func readRequest[Req, Resp any](
	w http.ResponseWriter, r *http.Request, e Endpoint[Req, Resp],
) (req Req, err error) {
	if upload, isUpload := any(&req).(*Upload); isUpload {
		*upload = Upload{r.Body, r.ContentLength}
	}
	name, body := requestParts(&req)
	if name != nil {
		*name = r.URL.Query().Get("prefix")
		if _, wildcard, hasWildcard := strings.Cut(e.Route, "{"); hasWildcard {
			*name = r.PathValue(strings.TrimSuffix(wildcard, "}"))
		}
	}
	if body != nil {
		d := json.NewDecoder(http.MaxBytesReader(w, r.Body, MaxRequestSize))
		d.DisallowUnknownFields()
		if err := d.Decode(body); err != nil {
			return req, err
		}
		if _, err := d.Token(); !errors.Is(err, io.EOF) {
			return req, errors.New("body has more than one JSON value")
		}
	}
	caller := CallerOf(r.Context())
	if t, named := any(req).(interface{ auditTarget() string }); named {
		caller.Target = t.auditTarget()
	}
	if p, ok := any(req).(dryRunner); ok {
		caller.DryRun = p.isDryRun()
	}
	return req, nil
}

// UsageError marks err as the caller's fault (ExitUsage).
func UsageError(err error) error { return &ExitError{ExitUsage, err} }

// ErrRefused means that the node may not perform the request, or not now (ExitRefused).
var ErrRefused = errors.New("refused")

// WriteResponse writes a handler's result or error. The error determines the caller's exit code.
func WriteResponse(w http.ResponseWriter, value any, err error) {
	if file, isFile := value.(Download); isFile && err == nil {
		defer file.Close()
		w.Header().Set("Content-Type", "application/octet-stream")
		_, _ = io.Copy(w, file) // the client verifies the file
		return
	}
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		f := ErrorResponse{Error: err.Error(), Exit: ExitFailed}
		if exit, ok := errors.AsType[*ExitError](err); ok {
			f.Exit = exit.Code
		} else if errors.Is(err, ErrRefused) {
			f.Exit = ExitRefused
		}
		switch f.Exit {
		case ExitUsage:
			w.WriteHeader(http.StatusBadRequest)
		case ExitRefused:
			w.WriteHeader(http.StatusForbidden)
		default:
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		value = f
	}
	if _, none := value.(Empty); none {
		value = struct{}{}
	}
	// A failure means that the client has disconnected.
	_ = json.NewEncoder(w).Encode(value)
}
