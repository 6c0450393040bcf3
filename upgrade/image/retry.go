package image

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"net/http"
	"slices"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/internal/process"
)

var errStalled = errors.New("stalled")

// tryHosts calls do for each host until one succeeds. It drops hosts that fail permanently, and retries the others a
// limited number of times; significant progress resets that limit. do returns the number of bytes received.
func (r *registry) tryHosts(ctx context.Context, do func(ctx context.Context, h *host, keepAlive func()) (int64, error)) error {
	hosts := slices.Clone(r.hosts)
	retry := backoff.Policy{Min: r.timing.backoff, Max: math.MaxInt64} // maxTries is the limit
	var wait time.Duration
	var final multiError // permanent failures
	for failures := 1; ; failures++ {
		var round multiError
		var again []*host
		for _, h := range hosts {
			got, transient, err := r.tryHost(ctx, h, do)
			if err == nil {
				return nil
			}
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if errors.As(err, new(localError)) { // another host would not help
				return errors.Unwrap(err)
			}
			if got >= minProgressBytes {
				failures, wait = 0, 0
			}
			switch {
			case h.isPeers && len(r.hosts) > 1: // report only the registries' errors
				if transient {
					again = append(again, h)
				}
			case transient:
				again, round = append(again, h), append(round, err)
			default:
				final = append(final, err)
			}
		}
		if hosts = again; len(hosts) == 0 || failures >= maxTries {
			return append(final, round...)
		}
		wait = retry.Next(wait)
		if process.Sleep(ctx, r.pause(hosts, wait)) != nil {
			return context.Cause(ctx)
		}
	}
}

// pause returns the time until the next round: wait, or the shortest Retry-After if that is longer.
func (r *registry) pause(hosts []*host, wait time.Duration) time.Duration {
	hosts = slices.DeleteFunc(slices.Clone(hosts), func(h *host) bool { return h.retryAt.Before(time.Now()) })
	if len(hosts) == 0 {
		return wait
	}
	first := slices.MinFunc(hosts, func(a, b *host) int { return a.retryAt.Compare(b.retryAt) })
	delay := max(time.Until(first.retryAt), wait)
	if r.progress != nil {
		r.progress(Progress{Step: fmt.Sprintf("wait %s, as %s requests", delay.Round(time.Second), first.name())})
	}
	return delay
}

// localError is a failure of this machine's file system.
type localError struct{ error }

func (e localError) Unwrap() error { return e.error }

// tryHost calls do with each of the host's credentials until one is accepted. Its error says what was tried.
func (r *registry) tryHost(
	ctx context.Context, h *host, do func(ctx context.Context, h *host, keepAlive func()) (int64, error),
) (got int64, transient bool, err error) {
	if delay := time.Until(h.retryAt); delay > 0 {
		return 0, delay <= maxRetryAfter, h.retryErr
	}
	for {
		h.last.Store(nil)
		if got, err = r.attempt(ctx, h, do); err == nil {
			return got, false, nil
		}
		if errors.As(err, new(*fs.PathError)) {
			return got, false, localError{err}
		}
		err, transient = h.classify(err)
		// Do not try other credentials once a request has succeeded, because they might give access to different
		// content.
		if h.loggedIn || !h.rejectedLogin(err) || !h.keychain.advance(ctx, h.repo) {
			break
		}
		h.client = nil
	}
	err = h.explain(err)
	if last, _ := h.lastExchange(); last.retryAfter > 0 {
		h.retryAt, h.retryErr = time.Now().Add(last.retryAfter), err
		transient = transient && last.retryAfter <= maxRetryAfter
	}
	return got, transient, err
}

// attempt calls do with a context that is cancelled if the transfer stalls.
func (r *registry) attempt(
	ctx context.Context, h *host, do func(ctx context.Context, h *host, keepAlive func()) (int64, error),
) (int64, error) {
	whole, stall := ctx, r.timing.stall
	if h.isPeers {
		stall = peerStallTimeout
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(stall, func() { cancel(errStalled) })
	defer timer.Stop()
	got, err := do(ctx, h, func() { timer.Reset(stall) })
	if h.isPeers && isAny(err, ErrDigest, ErrTruncated, ErrTooLarge) {
		err = h.reportBadData(whole)
	}
	if err != nil && errors.Is(context.Cause(ctx), errStalled) {
		err = fmt.Errorf("no data received for %s", stall)
	}
	return got, err
}

// classify wraps a registry error in its sentinel, and reports whether it is transient.
func (h *host) classify(err error) (_ error, transient bool) {
	if certificate, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		if errors.As(err, new(x509.UnknownAuthorityError)) {
			return fmt.Errorf("%w: %w: %w", ErrDenied, ErrUnknownAuthority, certificate.Err), false
		}
		return fmt.Errorf("%w: %w: %w", ErrDenied, ErrCertificate, certificate.Err), false
	}
	if resp, ok := errors.AsType[*transport.Error](err); ok {
		switch resp.StatusCode {
		case http.StatusNotFound:
			return fmt.Errorf("%w: %w", ErrNotFound, resp), false
		case http.StatusUnauthorized, http.StatusForbidden:
			return fmt.Errorf("%w: %w", ErrDenied, resp), false
		}
		return fmt.Errorf("%w: %w", ErrUnreachable, resp), isTransientStatus(resp.StatusCode)
	}
	if isAny(err, ErrDigest, ErrTruncated, ErrTooLarge, ErrMalformed) {
		return err, false
	}
	// Remove the URL from the error, because a redirect URL may contain a signature. If the library tried plain HTTP
	// after HTTPS, this keeps only the HTTPS error.
	err = fetch.StripURL(err)
	if !h.insecure && isAny(err, ErrNoTLS, http.ErrSchemeMismatch) {
		return fmt.Errorf("%w: %w", ErrDenied, ErrNoTLS), false
	}
	return fmt.Errorf("%w: %w", ErrUnreachable, err), true
}

func isTransientStatus(code int) bool {
	return code >= http.StatusInternalServerError || code == http.StatusTooManyRequests ||
		code == http.StatusRequestTimeout
}

// progressReader calls onRead after every read that returns data.
type progressReader struct {
	r      io.Reader
	onRead func()
}

func (r progressReader) Read(p []byte) (int, error) {
	n, err := r.r.Read(p)
	if n > 0 {
		r.onRead()
	}
	return n, err
}
