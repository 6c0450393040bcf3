package machine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/upgrade"
)

func newUnquarantineCommand() *cobra.Command {
	var reason string
	c := &cobra.Command{
		Use: "unquarantine DIGEST --reason TEXT", Args: cobra.ExactArgs(1),
		Short: "Let an image that fell back be installed on this hardware again",
		Long: `Let an image that fell back be installed on this hardware again. DIGEST is what
muster state shows, or as much of its beginning as is needed to tell it from others. The
reason is kept with the decision in /oem/muster/upgrade.json.`,
		Example: `  muster upgrade unquarantine sha256:5e0c12ab --reason "the switch was off, not the image"`,
		ValidArgsFunction: func(c *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			ids, _ := quarantinedIDs(c.Context(), localMachine()) // on error, offer no completions
			return ids, cobra.ShellCompDirectiveNoFileComp
		},
		RunE: func(c *cobra.Command, args []string) error {
			if strings.TrimSpace(reason) == "" {
				return cmdutil.UsageError(errors.New("why? --reason TEXT is kept with the decision"))
			}
			m, _, err := bootedMachine()
			if err != nil {
				return err
			}
			id, err := resolveQuarantined(c.Context(), m, args[0])
			if err != nil {
				return cmdutil.OSError(err)
			}
			if err := m.Unquarantine(id, reason, upgrade.Options{}); err != nil {
				return cmdutil.OSError(err)
			}
			return cmdutil.Printf(c, "%s may be installed again\n", cmdutil.ImageName("", id))
		},
	}
	c.Flags().StringVar(&reason, "reason", "", "why it is not the image's fault")
	cmdutil.Complete(c, "reason", cobra.NoFileCompletions)
	return c
}

// quarantinedIDs returns the IDs of the images quarantined for this hardware model.
func quarantinedIDs(ctx context.Context, m *upgrade.Machine) (ids []string, err error) {
	s, err := m.State(ctx, false)
	for _, q := range s.Quarantined {
		if q.Model == m.Model {
			ids = append(ids, q.ID)
		}
	}
	return ids, err
}

// resolveQuarantined expands a prefix to the ID of a quarantined image.
func resolveQuarantined(ctx context.Context, m *upgrade.Machine, prefix string) (string, error) {
	ids, err := quarantinedIDs(ctx, m)
	if err != nil {
		return "", err
	}
	prefix = strings.TrimSuffix(strings.TrimPrefix(prefix, "sha256:"), "…")
	found := slices.DeleteFunc(ids, func(id string) bool { return prefix == "" || !strings.HasPrefix(id, prefix) })
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return prefix, nil // package upgrade reports that it is not quarantined
	}
	return "", cmdutil.UsageError(fmt.Errorf("%d quarantined images begin with %q; give more of the digest", len(found), prefix))
}
