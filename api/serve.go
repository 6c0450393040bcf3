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

// MaxRequestSize bounds the body of a call in bytes.
const MaxRequestSize = 64 << 10

// Handler answers the requests of one route.
type Handler struct {
	Route string
	http.Handler
}

// Handle has an endpoint answered. An error decides the caller's exit code: see [UsageError] and [ErrRefused].
func Handle[Req, Resp any](
	e Endpoint[Req, Resp], handle func(context.Context, Req) (Resp, error),
) Handler {
	return Handler{e.Route, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		req, err := readRequest(w, r, e)
		if err != nil {
			WriteResponse(w, nil, UsageError(fmt.Errorf("read what is asked: %w", err)))
			return
		}
		resp, err := handle(r.Context(), req)
		WriteResponse(w, resp, err)
	})}
}

// WithoutTimeout answers what may take hours, on a server that gives others minutes. Who hangs up ends it.
func WithoutTimeout(h Handler) Handler {
	return Handler{h.Route, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		limits := http.NewResponseController(w)
		_ = limits.SetReadDeadline(time.Time{}) // a server without limits needs none taken away
		_ = limits.SetWriteDeadline(time.Time{})
		h.ServeHTTP(w, r)
	})}
}

// NewMux finds the handler of each request. Whoever asks for another route hears that this agent does not know it.
func NewMux(handlers []Handler) *http.ServeMux {
	mux := http.NewServeMux()
	for _, h := range handlers {
		mux.Handle(h.Route, h)
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		WriteResponse(w, nil, UsageError(fmt.Errorf("this agent (version %s) does not know %s %s", Version, r.Method, r.URL.Path)))
	})
	return mux
}

// readRequest returns what is asked. A key that is not known is a mistake and no wish to be passed over.
func readRequest[Req, Resp any](
	w http.ResponseWriter, r *http.Request, e Endpoint[Req, Resp],
) (req Req, err error) {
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
			return req, errors.New("there is more than one JSON value")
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

// UsageError is an error that is the caller's fault (ExitUsage).
func UsageError(err error) error { return &ExitError{ExitUsage, err} }

// ErrRefused answers what this node may not do, or not now (ExitRefused).
var ErrRefused = errors.New("refused")

// WriteResponse writes what came of a call. The error decides the caller's exit code.
func WriteResponse(w http.ResponseWriter, value any, err error) {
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
	// The caller is gone when this fails.
	_ = json.NewEncoder(w).Encode(value)
}
