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

// MaxRequest bounds the body of a call in bytes.
const MaxRequest = 64 << 10

// Handler answers the requests of one route.
type Handler struct {
	Route string
	http.Handler
}

// Handle has an endpoint answered. An error decides the caller's exit code: see [Misused] and [ErrRefused].
func Handle[Asked, Answered any](
	e Endpoint[Asked, Answered], do func(context.Context, Asked) (Answered, error),
) Handler {
	return Handler{e.Route, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked, err := readRequest(w, r, e)
		if err != nil {
			Answer(w, nil, Misused(fmt.Errorf("read what is asked: %w", err)))
			return
		}
		said, err := do(r.Context(), asked)
		Answer(w, said, err)
	})}
}

// Patiently answers what may take hours, on a server that gives others minutes. Who hangs up ends it.
func Patiently(h Handler) Handler {
	return Handler{h.Route, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		limits := http.NewResponseController(w)
		_ = limits.SetReadDeadline(time.Time{}) // a server without limits needs none taken away
		_ = limits.SetWriteDeadline(time.Time{})
		h.ServeHTTP(w, r)
	})}
}

// Mux finds the handler of each request. Whoever asks for another route hears that this agent does not know it.
func Mux(handlers []Handler) *http.ServeMux {
	mux := http.NewServeMux()
	for _, h := range handlers {
		mux.Handle(h.Route, h)
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		Answer(w, nil, Misused(fmt.Errorf("this agent (version %s) does not know %s %s", Version, r.Method, r.URL.Path)))
	})
	return mux
}

// readRequest returns what is asked. A key that is not known is a mistake and no wish to be passed over.
func readRequest[Asked, Answered any](
	w http.ResponseWriter, r *http.Request, e Endpoint[Asked, Answered],
) (asked Asked, err error) {
	name, body := parts(&asked)
	if name != nil {
		*name = r.URL.Query().Get("prefix")
		if _, wildcard, braces := strings.Cut(e.Route, "{"); braces {
			*name = r.PathValue(strings.TrimSuffix(wildcard, "}"))
		}
	}
	if body != nil {
		d := json.NewDecoder(http.MaxBytesReader(w, r.Body, MaxRequest))
		d.DisallowUnknownFields()
		if err := d.Decode(body); err != nil {
			return asked, err
		}
		if _, err := d.Token(); !errors.Is(err, io.EOF) {
			return asked, errors.New("there is more than one JSON value")
		}
	}
	caller := CallerOf(r.Context())
	if about, named := any(asked).(interface{ target() string }); named {
		caller.Target = about.target()
	}
	if p, may := any(asked).(planned); may {
		caller.Plans = p.plans()
	}
	return asked, nil
}

// Misused is an error that is the caller's fault (ExitUsage).
func Misused(err error) error { return &ExitError{ExitUsage, err} }

// ErrRefused answers what this node may not do, or not now (ExitRefused).
var ErrRefused = errors.New("refused")

// Answer writes what came of a call. The error decides the caller's exit code.
func Answer(w http.ResponseWriter, value any, err error) {
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		f := Failure{Error: err.Error(), Exit: ExitFailed}
		var exit *ExitError
		if errors.As(err, &exit) {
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
	if _, none := value.(None); none {
		value = struct{}{}
	}
	// The caller is gone when this fails.
	_ = json.NewEncoder(w).Encode(value)
}
