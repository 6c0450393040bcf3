package fleet

import (
	"context"
	"errors"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
)

// callTimeout keeps one slow or compromised site from holding up the others.
const callTimeout = time.Minute

// Dialer connects to sites.
type Dialer interface {
	// Dial returns a client that connects to a pinned master of the site on first use.
	Dial(site string) (_ *api.Client, hangUp func())
}

// Masters is the [Dialer] for the sites of a [client.Config].
type Masters client.Config

// Dial implements [Dialer].
func (m Masters) Dial(site string) (_ *api.Client, hangUp func()) {
	pool := client.Config(m).ClientPool(site)
	return pool.Client("").Masters, pool.Close
}

// call is [api.Call] with callTimeout.
func call[Req, Resp any](ctx context.Context, c *api.Client, e api.Endpoint[Req, Resp], req Req) (Resp, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return api.Call(ctx, c, e, req)
}

// isRejection reports whether a site has refused a request, or has found it invalid.
func isRejection(err error) bool {
	if errors.Is(err, client.ErrConflict) || errors.Is(err, api.ErrNoAgent) { // the request was never sent
		return false
	}
	exit, ok := errors.AsType[*api.ExitError](err)
	return ok && (exit.Code == api.ExitUsage || exit.Code == api.ExitRefused)
}
