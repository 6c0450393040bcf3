package os

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/deploy"
	"github.com/muster-edge/muster/cli/machine"
)

func TestSiteOpen_ServesOnlyGoodImage(t *testing.T) {
	r := clitest.Run(t, "", "site", "open", "--max=1")
	require.Equal(t, api.ExitFailed, r.Code)
	require.Contains(t, r.Stderr, "this machine was not booted from a Muster A/B slot")

	b := newFixture(t, 0)
	b.bootSlot(t, "active", "v2")
	r = clitest.Run(t, "", "site", "open", "--max=1")
	require.Equal(t, api.ExitRefused, r.Code)
	require.Contains(t, r.Stderr, "the running image is still pending")
}

// newOpenForTest returns a fake `muster site open --here`, which prints its input and runs until it is stopped.
func newOpenForTest() *cobra.Command {
	return &cobra.Command{Use: "open", DisableFlagParsing: true, RunE: func(c *cobra.Command, args []string) error {
		given, err := io.ReadAll(c.InOrStdin())
		if err != nil {
			return err
		}
		fmt.Fprintf(c.ErrOrStderr(), "%s; %d bytes\n", strings.Join(args, " "), len(given))
		<-c.Context().Done()
		return &api.ExitError{Code: api.ExitTimeout, Err: errors.New("closed")}
	}}
}

func TestSiteOpen_RunsUntilClosed(t *testing.T) {
	dir := enableBackground(t)
	secret := []byte("#cloud-config\np2p: {network_token: very-secret}\n" + strings.Repeat("#", 1<<17))
	window := deploy.WindowFlags{Machines: 3, Duration: time.Hour, Output: new(cmdutil.FormatText)}
	open := func(do func(end func())) (resp string, err error) {
		ctx, end := context.WithCancel(t.Context())
		defer end()
		session := triggerWriter{do: func() { do(end) }}
		session.text = fmt.Sprintf("--max=3 --for=1h0m0s --interface= --here; %d bytes", len(secret))
		c := &cobra.Command{}
		c.Flags().String("run-dir", dir, "")
		c.SetContext(ctx)
		c.SetErr(&session)
		handled, err := machine.WindowTask(c, window.Args()...).Run(secret)
		require.True(t, handled, session.String())
		return session.String(), err
	}
	resp, err := open(func(end func()) { end() })
	requireCode(t, api.ExitTimeout, err)
	require.ErrorContains(t, err, "the enrolment continues")
	require.NotContains(t, resp, "secret")

	closed := func() string { return clitest.Run(t, "", "site", "close", "--run-dir", dir).Stdout }
	require.Equal(t, "enrolment is closed\n", closed())
	require.Equal(t, "enrolment was not open on this node\n", closed())

	var closing sync.WaitGroup
	resp, err = open(func(func()) { closing.Go(func() { closed() }) })
	closing.Wait()
	requireCode(t, api.ExitTimeout, err)
	require.Empty(t, err.Error(), "the task printed its own error")
	require.Contains(t, resp, "muster: closed")
}

func requireCode(t *testing.T, code int, err error) {
	t.Helper()
	var exit *api.ExitError
	require.ErrorAs(t, err, &exit)
	require.Equal(t, code, exit.Code)
}
