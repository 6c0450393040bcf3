package deploy

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/p2p/pairing"
)

// selectDisk lists the disks of a machine that cannot install without a decision, and returns the ID of the one that
// the user agrees to erase. --yes does not agree, because it was given before the disks were shown.
func selectDisk(c *cobra.Command, confirm *cmdutil.Confirmation, refusal *pairing.DiskError) (id string, err error) {
	printDisks(sanitize.Writer(c.ErrOrStderr()), refusal.Disks)
	var paths, ids []string
	for _, d := range refusal.Disks {
		if d.Problem == "" {
			paths, ids = append(paths, d.Path), append(ids, d.ID)
		}
	}
	if len(paths) == 0 {
		return "", cmdutil.RefusedError(fmt.Errorf("%w. Nothing was changed", refusal))
	}
	prompt := fmt.Sprintf("To erase a disk and install Muster on it, type its name, such as %s: ",
		sanitize.Line(paths[0]))
	path, err := confirm.AskChoice(c, prompt, paths)
	if errors.Is(err, cmdutil.ErrNoTerminal) {
		return "", cmdutil.RefusedError(fmt.Errorf("%w. Nothing was changed. To erase one of these disks and install "+
			"Muster on it, run the command again with --erase ID", refusal))
	}
	if err != nil {
		return "", err
	}
	return ids[slices.Index(paths, path)], nil
}

func printDisks(w io.Writer, disks []pairing.Disk) {
	if len(disks) > 0 {
		fmt.Fprintln(w, "The machine has these disks:")
	}
	for _, d := range disks {
		fmt.Fprintf(w, "%s: %s", d.Path, progress.FormatBytes(d.Size))
		if d.Model != "" {
			fmt.Fprintf(w, ", %s", d.Model)
		}
		if d.Problem != "" {
			fmt.Fprintf(w, "\n  %s\n", d.Problem)
			continue
		}
		fmt.Fprintf(w, ", ID %s\n", d.ID)
		if len(d.Contents) == 0 {
			fmt.Fprintln(w, "  no known data found")
		}
		for _, what := range d.Contents {
			fmt.Fprintln(w, "  contains", what)
		}
	}
}
