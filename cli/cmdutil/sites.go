package cmdutil

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
)

// SitesFlag selects several sites.
const SitesFlag = "sites"

// HasSites reports whether the command was given --sites.
func HasSites(c *cobra.Command) bool { return c.Flags().Changed(SitesFlag) }

// ForSite returns a stand-in for c that has the same flags, but targets one site and writes to out. Stand-ins may run
// concurrently. ctx must be derived from c's context. The caller must call release afterwards.
func ForSite(ctx context.Context, c *cobra.Command, site string, out io.Writer) (_ *cobra.Command, release func()) {
	standIn := &cobra.Command{Use: c.Use, Annotations: c.Annotations}
	pool := &sitePool{}
	standIn.Flags().String(SiteFlag, site, "")
	flagsMu.Lock()
	defer flagsMu.Unlock()
	standIn.Flags().AddFlagSet(c.Flags()) // keeps the flag that is already defined
	standIn.SetIn(c.InOrStdin())
	standIn.SetOut(out)
	standIn.SetErr(io.Discard)
	standIn.SetContext(context.WithValue(ctx, sitePoolKey{}, pool))
	return standIn, func() {
		if pool.pool != nil {
			pool.pool.Close()
		}
	}
}

// flagsMu is needed because pflag writes to a flag when it is added to a set.
var flagsMu sync.Mutex

// ErrSitesWithTarget is returned when --sites is combined with a target flag.
var ErrSitesWithTarget = UsageError(errors.New("--sites cannot be used with --site, --node or --run-dir"))

// sitesUnsupportedError names the commands that accept --sites.
func sitesUnsupportedError(root *cobra.Command) error {
	var paths []string
	for queue := []*cobra.Command{root}; len(queue) > 0; queue = queue[1:] {
		c := queue[0]
		queue = append(queue, c.Commands()...)
		if c.Flags().Lookup(SitesFlag) != nil {
			paths = append(paths, strings.TrimPrefix(c.CommandPath(), root.Name()+" "))
		}
	}
	slices.Sort(paths)
	return UsageError(fmt.Errorf("--sites works only with these commands: %s. For one site, use --site NAME",
		strings.Join(paths, ", ")))
}
