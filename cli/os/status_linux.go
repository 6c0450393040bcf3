package os

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/upgrade"
)

func newStatusCommand() *cobra.Command {
	var verify bool
	c := &cobra.Command{
		Use: "status", Args: cobra.NoArgs,
		Short: "Show this machine's A/B slots and last upgrade",
		Long: `Show the image in each slot, the last upgrade and any quarantined images. GOOD shows
whether an image has passed its health check, and TRIES how often it has booted without
passing.

With --verify, the exit code is 1 if a file is corrupt, and 4 if an upgrade is in
progress.`,
		Example: `  muster os status
  muster os status --verify
  muster os status -o json | jq .slots.active`,
	}
	c.Flags().BoolVar(&verify, "verify", false, "verify every file in every slot")
	output := cmdutil.AddOutputFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		m, boot, err := machine.Booted()
		if err != nil {
			return err
		}
		var progress *cmdutil.Meter
		if verify {
			progress = cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
			progress.Report("verify slots", 0, 0)
		}
		s, err := m.State(c.Context(), verify)
		if verify {
			progress.Close()
		}
		if err != nil {
			return cmdutil.OSError(cmdutil.WrapInterrupted(err, "nothing was changed"))
		}
		err = cmdutil.Print(c, *output, s, func(w io.Writer, s upgrade.State) error { return writeState(w, boot, s) })
		for _, name := range slotNames {
			if slot := s.Slots[name]; verify && slot.Problem != "" {
				err = errors.Join(err, fmt.Errorf("%s: %s; %s", name, slot.Problem, repairHint(name, boot)))
			}
		}
		return err
	}
	return c
}

var slotNames = []string{upgrade.Active, upgrade.Passive, upgrade.Staged, upgrade.Recovery, upgrade.Previous}

// repairHint explains how to repair a damaged slot.
func repairHint(slot string, boot upgrade.Boot) string {
	switch {
	case slot == upgrade.Recovery:
		return "run `muster os upgrade --recovery IMAGE` to rewrite it"
	case slot == upgrade.Passive, slot == upgrade.Staged, slot == upgrade.Previous:
		return "the next upgrade overwrites it"
	case boot.Slot == upgrade.Active:
		return "run `muster os rollback --reboot`, then upgrade to rewrite it. Upgrading now would move the damaged " +
			"image to the passive slot"
	}
	return "run `muster os upgrade IMAGE` to rewrite it"
}

func writeState(w io.Writer, boot upgrade.Boot, s upgrade.State) error {
	var b strings.Builder
	fmt.Fprintln(&b, describeRunning(boot, s))
	t := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "\nSLOT\tVERSION\tDIGEST\tGOOD\tTRIES\tNOTE")
	for _, name := range slotNames {
		slot, ok := s.Slots[name]
		if !ok {
			continue
		}
		good := "no"
		switch {
		case slot.Good:
			good = "yes"
		case name == upgrade.Recovery, name == upgrade.Previous, name == upgrade.Staged, slot.Digest == "":
			good = "-" // these have no health check
		}
		version, digest := cmp.Or(slot.Version, "-"), fmt.Sprintf("%.19s", slot.Digest)
		if slot.Digest == "" {
			version, digest = "-", "-"
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%d\t%s\n", name, version, digest, good, slot.Tries,
			strings.Join(slotNotes(name, boot, s), "; "))
	}
	_ = t.Flush() // writes to memory and cannot fail
	writeHistory(&b, s)
	// Trim the padding after the last column.
	lines := strings.Split(b.String(), "\n")
	for i := range lines {
		lines[i] = strings.TrimRight(lines[i], " ")
	}
	_, err := io.WriteString(w, strings.Join(lines, "\n"))
	return err
}

// describeRunning describes the running image and its slot.
func describeRunning(boot upgrade.Boot, s upgrade.State) string {
	var version string
	slot := runningSlot(boot, s)
	if slot != "" {
		version = s.Slots[slot].Version
	}
	text := "Running " + cmdutil.ImageName(version, boot.Image) + " from the " + boot.Slot + " slot"
	switch {
	case slot == "":
		return text + ". The image is no longer in any slot."
	case slot != boot.Slot:
		text += " (moved to " + slot + " by an upgrade)"
	}
	switch {
	case boot.Slot == upgrade.Recovery:
		return text + ". The recovery system has no access to the node's data or its site."
	case !s.Slots[slot].Good:
		return text + ". Health check pending; run `muster why` for details."
	}
	return text + ". Health check passed."
}

// runningSlot returns the slot that now holds the running image, which an upgrade may have moved.
func runningSlot(boot upgrade.Boot, s upgrade.State) string {
	fallback := upgrade.Passive
	if boot.Slot == upgrade.Recovery {
		fallback = upgrade.Previous
	}
	for _, name := range []string{boot.Slot, fallback} {
		if strings.TrimPrefix(s.Slots[name].Digest, "sha256:") == boot.Image {
			return name
		}
	}
	return ""
}

func slotNotes(name string, boot upgrade.Boot, s upgrade.State) (notes []string) {
	slot := s.Slots[name]
	id := strings.TrimPrefix(slot.Digest, "sha256:")
	if name == runningSlot(boot, s) {
		notes = append(notes, "running")
	}
	written := s.LastUpgrade.IsPending(slot.Digest)
	untried := id != boot.Image && slot.Tries == 0
	if name == upgrade.Active && written && untried {
		notes = append(notes, "boots next")
	}
	if name == upgrade.Previous {
		notes = append(notes, "fallback of recovery")
	}
	if name == upgrade.Staged && id != "" {
		notes = append(notes, "activate with `muster os upgrade --arm`")
	}
	for _, q := range s.Quarantined {
		if q.ID == id && id != "" {
			notes = append(notes, "quarantined")
			break
		}
	}
	if slot.Verified != nil && *slot.Verified {
		notes = append(notes, "verified")
	}
	if slot.Problem != "" {
		notes = append(notes, slot.Problem)
	}
	return notes
}

// writeHistory writes the last upgrade, rollback, quarantined images and problems.
func writeHistory(w io.Writer, s upgrade.State) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t)
	if u := s.LastUpgrade; u == nil {
		fmt.Fprintln(t, "Last upgrade:\tnone since installation")
	} else {
		fmt.Fprintf(t, "Last upgrade:\t%s to %s in %s, from %s\n", u.Started.UTC().Format("2006-01-02 15:04 UTC"),
			cmdutil.ImageName(u.Version, u.To), u.Slot, u.Source)
		fmt.Fprintf(t, "\t%s\n", describeOutcome(*u))
	}
	if !s.FallbackReason.IsZero() {
		fmt.Fprintf(t, "Rolled back:\t%s\n", s.FallbackReason)
	}
	for _, q := range s.Quarantined {
		on := cmp.Or(q.Model, "this hardware model")
		fmt.Fprintf(t, "Quarantined:\t%s on %s since %s: %s\n", cmdutil.ImageName("", q.ID), on,
			q.Since.UTC().Format("2006-01-02"), q.Reason)
		fmt.Fprintf(t, "\tTo allow it again, run `muster os unquarantine sha256:%.12s`.\n", q.ID)
	}
	if len(s.Encrypted) > 0 {
		fmt.Fprintf(t, "Encrypted:\t%s\n", strings.Join(s.Encrypted, ", "))
	}
	for _, p := range s.Problems {
		fmt.Fprintf(t, "Problem:\t%s\n", p)
	}
	_ = t.Flush() // the caller passes an in-memory writer
}

func describeOutcome(u upgrade.LastUpgrade) string {
	text := map[string]string{
		upgrade.OutcomeStarted:     "installed; health check pending",
		upgrade.OutcomeInterrupted: "interrupted: the machine went down before the image was installed",
		upgrade.OutcomeGood:        "health check passed",
		upgrade.OutcomeFellBack:    "health check failed; rolled back automatically",
		upgrade.OutcomeRolledBack:  "rolled back manually",
	}[u.Outcome]
	if u.Slot == upgrade.Recovery {
		return "installed" // recovery has no health check
	}
	text = cmp.Or(text, u.Outcome) // an outcome from a newer version
	if !u.Reason.IsZero() {
		text += ". " + u.Reason.String()
	}
	return text
}
