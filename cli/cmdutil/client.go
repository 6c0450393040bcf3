package cmdutil

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
)

// Client returns a client for the selected site if the command supports one, and otherwise for the local agent.
func Client(c *cobra.Command) *api.Client {
	site, node := Target(c)
	if !allowsFlag(c, SiteFlag) || site == "" {
		return api.NewClient(RunDir(c))
	}
	return SiteClient(c, site, node)
}

// Call calls an endpoint on the command's target agent.
func Call[Request, Response any](c *cobra.Command, e api.Endpoint[Request, Response], req Request) (Response, error) {
	return api.Call(c.Context(), Client(c), e, req)
}

// sitePool holds a command's connections to a site, so that several requests share one connection.
type sitePool struct {
	pool        *client.ClientPool
	mastersOnly bool // see RequireMaster
}

type sitePoolKey struct{}

// SiteClient returns the client of a site, or of one machine of it.
func SiteClient(c *cobra.Command, site, node string) *api.Client {
	p := c.Context().Value(sitePoolKey{}).(*sitePool)
	if p.pool == nil {
		clientConfig, err := client.DefaultConfig()
		if err != nil {
			return api.NewRemoteClient(func(context.Context) (net.Conn, error) { return nil, err }, "site "+site)
		}
		p.pool = clientConfig.ClientPool(site)
	}
	client := p.pool.Client(node)
	if p.mastersOnly && client.Masters != nil {
		return client.Masters
	}
	return client
}

// RequireMaster keeps the command's status requests from falling back to a worker. Call it if the status determines
// what the command changes, or whether it reports success. It has no effect with --node.
func RequireMaster(c *cobra.Command) {
	c.Context().Value(sitePoolKey{}).(*sitePool).mastersOnly = true
}

// RunChange requests a membership change. If it is confirmed, it waits up to timeout for it to complete.
func RunChange(c *cobra.Command, req api.ChangeRequest, timeout time.Duration) (api.Change, error) {
	ctx := c.Context()
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	change, err := api.Call(ctx, Client(c), api.ChangeMember, req)
	wait := req.Confirm && !req.Cancel && timeout > 0
	if err != nil || !wait {
		return change, err
	}
	return Client(c).WaitForChange(ctx, req, change, func(waiting string) { fmt.Fprintln(c.ErrOrStderr(), waiting) })
}
