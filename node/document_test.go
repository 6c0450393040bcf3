package node

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller"
)

var update = flag.Bool("update", false, "rewrite docs/reference/controllers.md")

const controllersHeader = `# Controllers

<!-- Generated from the controllers' Info by "make docs". Do not edit. -->

The agent is a set of [controllers](../explanation/architecture.md#controllers). Each runs when one of its
inputs changes, and returns [conditions](conditions.md). It also runs once per period, or once a minute while it is
idle. The scope tells where it runs:

- **machine**: without a snapshot of the site. Some run only until the node has joined, or only on the Muster OS image.
- **member**: on every node of a site.
- **coordinator**: only while the node is the coordinator.

| Name | Scope | Period | Description |
|---|---|---|---|
`

// runningControllers returns the controllers of a member that booted from a slot, and those of a node without a site.
func runningControllers(t *testing.T) []controller.Info {
	member := newTestAgent(t, "member", loopbackConfig(testToken(t), "", 1))
	member.opts.Slots = trialSlots{}
	member.opts.Reboot = func(context.Context) error { return errors.New("never") }
	member.start()
	member.waitUntil("running", func() bool { return member.phase().Phase == api.PhaseRunning })
	all := member.loop.Running()

	joining := newTestAgent(t, "joining", loopbackConfig(testToken(t), "", 2))
	joining.start()
	var additional []controller.Info
	joining.waitUntil("the controllers of a node without a site", func() bool {
		additional = slices.DeleteFunc(joining.loop.Running(), func(info controller.Info) bool {
			return slices.Contains(all, info)
		})
		return len(additional) > 0
	})
	return append(all, additional...)
}

func TestDocument_ListsAllControllers(t *testing.T) {
	all := runningControllers(t)
	names := map[string]bool{}
	for _, info := range all {
		assert.False(t, names[info.Name], "two controllers are named %s", info.Name)
		assert.Regexp(t, `^[a-z0-9]+(-[a-z0-9]+)*$`, info.Name)
		assert.Regexp(t, `^[A-Z].*\.$`, info.Description, info.Name)
		names[info.Name] = true
	}

	var doc strings.Builder
	doc.WriteString(controllersHeader)
	for _, scope := range []controller.Scope{controller.Machine, controller.Member, controller.Coordinator} {
		for _, info := range all {
			if info.Scope == scope {
				fmt.Fprintf(&doc, "| `%s` | %s | %g s | %s |\n", info.Name, scope, info.Period.Seconds(), info.Description)
			}
		}
	}
	const path = "../docs/reference/controllers.md"
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(doc.String()), 0o644))
	}
	stored, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, doc.String(), string(stored), `run "make docs"`)
}
