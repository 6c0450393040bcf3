package api

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// WriteJSON writes v as indented JSON, for `-o json`.
func WriteJSON(w io.Writer, v any) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(v)
}

// WriteTable writes a header and one row per item, with aligned columns.
func WriteTable[T any](w io.Writer, header []string, all []T, row func(T) []string) error {
	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(t, strings.Join(header, "\t"))
	for _, item := range all {
		r := row(item)
		for i := range r {
			if r[i] = oneLine.Replace(r[i]); r[i] == "" {
				r[i] = "-"
			}
		}
		fmt.Fprintln(t, strings.Join(r, "\t"))
	}
	return t.Flush()
}

// YesNo formats a bool as "yes" or "no".
func YesNo(ok bool) string {
	if ok {
		return "yes"
	}
	return "no"
}

// oneLine keeps text within its table cell. [Client] has already removed all other control characters.
var oneLine = strings.NewReplacer("\n", " ", "\t", " ")

// WriteNodes writes the table of `muster nodes`. It shows each node's primary LAN address and its condition's code.
func WriteNodes(w io.Writer, nodes []Node) error { return writeNodes(w, nodes, false) }

// WriteNodesWide writes the table of `muster nodes -o wide`, which has more columns and all LAN addresses.
func WriteNodesWide(w io.Writer, nodes []Node) error { return writeNodes(w, nodes, true) }

func writeNodes(w io.Writer, all []Node, wide bool) error {
	members, pending := SplitPending(all)
	if err := writeMembers(w, members, wide); err != nil || len(pending) == 0 {
		return err
	}
	fmt.Fprint(w, "\nPending machines. If you recognise one, run `muster node approve ID`.\n")
	return WriteTable(w, []string{"ID", "HOSTNAME", "SERIAL", "MAC", "FROM", "REASON"}, pending, func(n Node) []string {
		return []string{
			n.ID, n.Hostname, n.Serial, strings.Join(n.Pending.MACs, ","), n.Pending.From(), n.Condition.Name(),
		}
	})
}

func writeMembers(w io.Writer, nodes []Node, wide bool) error {
	header := []string{"NODE", "ROLE", "LAN-IP", "READY", "K3S"}
	images := slices.ContainsFunc(nodes, func(n Node) bool { return n.Image != "" })
	if images {
		header = append(header, "IMAGE")
	}
	header = append(header, "REASON")
	if wide {
		header = append(header, "PHASE", "MESH-IP", "PATH", "SLOT", "MUSTER", "ID", "SERIAL", "MAC", "MESSAGE")
	}
	return WriteTable(w, header, nodes, func(n Node) []string {
		var lan []string
		for i, address := range n.LANAddresses {
			if wide || i == 0 {
				lan = append(lan, address.String())
			}
		}
		row := []string{cmp.Or(n.Hostname, n.ID), n.Role.Label(), strings.Join(lan, ","), YesNo(n.Ready), n.K3sVersion}
		if images {
			row = append(row, cmp.Or(n.ImageVersion, shortImage(n.Image)))
		}
		row = append(row, n.Condition.Name())
		if wide {
			row = append(row, string(n.Phase), n.Address, string(n.Path), n.Slot, n.Version, n.ID, n.Serial,
				strings.Join(n.MACs, ","), n.Reason)
		}
		return row
	})
}

// shortImage abbreviates a digest enough to distinguish a site's images.
func shortImage(digest string) string {
	digest = strings.TrimPrefix(digest, "sha256:")
	return digest[:min(len(digest), 12)]
}

// WriteStatus writes the output of `muster status`.
func WriteStatus(w io.Writer, s Status) error { return writeStatus(w, s, false) }

// WriteStatusWide writes the output of `muster status -o wide`, which adds Muster's internal state.
func WriteStatusWide(w io.Writer, s Status) error { return writeStatus(w, s, true) }

func writeStatus(w io.Writer, s Status, wide bool) error {
	rows := [][]string{
		{"node", s.Hostname},
		{"id", s.ID},
		{"site", cmp.Or(s.Site, "none yet")},
		{"role", s.Role.Label()},
		{"members", fmt.Sprint(s.Members)},
		{"quorum", YesNo(s.Quorum)},
		{"fault tolerance", s.FaultTolerance.String()},
	}
	if wide {
		rows = append(rows, [][]string{
			{"voters", fmt.Sprint(len(s.Voters))},
			{"coordinator", cmp.Or(s.CoordinatorHostname, s.Coordinator)},
			{"phase", string(s.Phase)},
			{"mesh IP", s.Address},
			{"vpn", s.VPN},
			{"slot", s.Slot},
		}...)
	}
	if s.VIP != "" {
		rows = append(rows, []string{"virtual IP", fmt.Sprintf("%s (%s)", s.VIP, cmp.Or(s.VIPHolder, "down"))})
	}
	rows = append(rows, []string{"version", s.Version})
	if s.Slot != "" {
		image := cmp.Or(s.ImageVersion, s.Image)
		if s.Verdict != "" {
			image += ", health check " + string(s.Verdict)
		}
		rows = append(rows, []string{"image", image})
	}
	if !s.ImageDate.IsZero() {
		rows = append(rows, []string{"image age", describeImageAge(s.ImageDate, time.Now())})
	}
	if s.DiskEncryption != "" {
		rows = append(rows, []string{"disk", s.DiskEncryption.Describe()})
	}
	if s.RecoveryKeyLocation != "" {
		rows = append(rows, []string{"recovery key", s.RecoveryKeyLocation.describe(s.Hostname)})
	}
	if s.Site != "" {
		rows = append(rows, []string{"health", describeHealth(s.Health)})
	}
	if at := s.Health.LastBackup; !at.IsZero() {
		rows = append(rows, []string{"app backup", at.Format(time.RFC3339)})
	}
	for _, f := range s.Faults() {
		rows = append(rows, []string{string(f.Severity), f.Title() + ": " + f.String()})
		for _, c := range f.Consequences {
			rows = append(rows, []string{"", "- " + c.Title() + ": " + c.String()})
		}
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, r := range rows {
		fmt.Fprintf(t, "%s\t%s\n", r[0], cmp.Or(oneLine.Replace(r[1]), "-"))
	}
	return t.Flush()
}

// describeHealth returns the verdict and the names of the failed checks.
func describeHealth(h Health) string {
	var failed []string
	for _, c := range h.Failed() {
		failed = append(failed, string(c.Name))
	}
	if len(failed) == 0 {
		return string(h.Verdict())
	}
	return fmt.Sprintf("%s (%s)", h.Verdict(), strings.Join(failed, ", "))
}

const noSite = "This machine has no site yet."

// WriteWhy writes the verdict, the checks that do not pass and the faults, and then the fault tolerance where it is not
// obvious. Lines are not wrapped, so that commands can be copied from them.
func WriteWhy(w io.Writer, s Status) error {
	return writeWhy(w, s, slices.DeleteFunc(s.Health.Applicable(), func(c Check) bool { return c.State.IsOK() }))
}

// WriteWhyWide is like [WriteWhy], but also lists the checks that pass.
func WriteWhyWide(w io.Writer, s Status) error { return writeWhy(w, s, s.Health.Applicable()) }

func writeWhy(w io.Writer, s Status, checks []Check) error {
	var b printer
	if s.Site == "" {
		b.line(noSite)
	} else {
		b.line("The site is %s.", s.Health.Verdict())
		b.checks(checks)
		b.unavailable(s.Health.Unavailable)
	}
	for _, f := range s.Faults() {
		b.fault(f)
	}
	if s.Masters == 2 { // the number alone does not show whether either of the two may fail
		b.paragraph()
		b.line("Fault tolerance: %s", oneLine.Replace(s.FaultTolerance.String()))
	}
	return b.flush(w)
}

func (p *printer) checks(all []Check) {
	for i, c := range all {
		if i == 0 {
			p.paragraph()
		}
		row := fmt.Sprintf("%-13s %-13s %s", c.Name, c.State, strings.Join(c.Subjects, ", "))
		p.line("  %s", strings.TrimSpace(oneLine.Replace(row)))
	}
}

func (p *printer) unavailable(all []Workload) {
	for i, w := range all {
		if i == 0 {
			p.paragraph()
			p.line("Unavailable workloads:")
		}
		p.line("  %s: %d of %d pods are available", oneLine.Replace(w.Kind+" "+w.Namespace+"/"+w.Name), w.Ready, w.Wanted)
	}
}

func (p *printer) fault(f Fault) {
	indented := func(indent, text string) {
		if text != "" {
			p.line("%s%s", indent, oneLine.Replace(text))
		}
	}
	p.paragraph()
	indented("", string(f.Severity)+": "+heading(f.Report))
	indented("  ", f.Message)
	indented("  ", f.Remedy.Text)
	if f.Severity != condition.Pending {
		indented("  See ", f.Type.URL())
	}
	if len(f.Consequences) > 0 {
		p.line("  Consequences:")
	}
	for _, c := range f.Consequences {
		indented("  - ", heading(c)+": "+c.Message)
	}
}

func heading(r condition.Report) string {
	if r.Hostname == "" {
		return r.Title()
	}
	return r.Title() + " (" + r.Hostname + ")"
}

// printer buffers text output, so that it is written in one call.
type printer struct{ strings.Builder }

func (p *printer) line(format string, args ...any) { fmt.Fprintf(p, format+"\n", args...) }

// paragraph separates what follows from any text before it.
func (p *printer) paragraph() {
	if p.Len() > 0 {
		p.line("")
	}
}

func (p *printer) list(items []string) {
	for _, item := range items {
		p.line("  - %s", item)
	}
}

func (p *printer) flush(w io.Writer) error {
	_, err := io.WriteString(w, p.String())
	return err
}

// WriteEvents writes a node's events as a table.
func WriteEvents(w io.Writer, events []Event) error {
	return WriteTable(w, []string{"TIME", "KIND", "MESSAGE", "REASON"}, events, func(e Event) []string {
		return []string{e.Time.Format(time.RFC3339), e.Kind, e.Message, e.Reason}
	})
}

// WriteLedger writes ledger entries, one per line.
func WriteLedger(w io.Writer, entries []Entry) error {
	return WriteTable(w, []string{"INDEX", "KEY", "VALUE"}, entries, func(e Entry) []string {
		value, _ := json.Marshal(e.Value) // cannot fail: it was decoded from JSON
		return []string{fmt.Sprint(e.Index), e.Key, string(value)}
	})
}

// WriteDNS writes the user-defined DNS records.
func WriteDNS(w io.Writer, records []DNSRecord) error {
	return WriteTable(w, []string{"NAME", "ADDRESSES"}, records, func(r DNSRecord) []string {
		return []string{r.Name, strings.Trim(fmt.Sprint(r.Addresses), "[]")}
	})
}

// WriteAbandon writes the output of `muster site abandon`.
func WriteAbandon(w io.Writer, p AbandonPlan) error {
	var b printer
	b.line("This node is part of the bootstrap of site %s, proposed by %s.", p.Site, p.Proposer)
	b.line("Initial members: %s\nMasters:         %s\nUnreachable:     %s\n\n%s.\n", strings.Join(p.Founders, ", "),
		strings.Join(p.Masters, ", "), strings.Join(p.Unreachable, ", "), p.Risk)
	if p.Done {
		b.line("This node has permanently left that bootstrap and is discovering peers again. " +
			"Run this command on the other remaining initial members.")
	}
	return b.flush(w)
}

// WriteChange writes the plan or the state of a membership change.
func WriteChange(w io.Writer, c Change) error {
	var b printer
	switch c.State {
	case ChangeDone:
		b.line("%s: %s completed.", c.Hostname, c.Action)
		if len(c.Volumes) > 0 {
			b.line("The claims of its local volumes (%s) remain. To delete them, run `muster node remove %s`.",
				strings.Join(c.Volumes, ", "), c.ID)
		}
	case ChangeCancelled:
		b.line("%s: request cancelled.", c.Hostname)
	case ChangeRunning, ChangeRequested:
		b.line("%s: %s %s. Run `muster why` to see its progress.", c.Hostname, c.Action, c.State)
	default:
		b.line("Effects of `muster node %s` on %s (%s, %s):", c.Action, c.Hostname, c.ID, cmp.Or(c.Role.Label(), "no role"))
		b.list(c.Effects)
	}
	return b.flush(w)
}

// WriteMerge writes the output of `muster site merge`.
func WriteMerge(w io.Writer, p MergePlan) error {
	var b printer
	b.line("Site %s is dissolved, and the following nodes join "+
		"site %s: %s.", p.Site, p.Into, roles.JoinNames(p.Machines))
	b.line("Each node moves its Kubernetes data and local volumes to a backup directory, and joins without them.")
	if len(p.Lost) > 0 {
		b.line("\nThe following is not carried over to the other site:")
		b.list(p.Lost)
	} else {
		b.line("This site has no user-created resources or settings.")
	}
	if p.Done {
		b.line("\nThe merge has started. Run `muster why` on each node to see its progress.")
	} else {
		b.line("\nThe merge cannot be undone.")
	}
	return b.flush(w)
}

const acceptRecovery = "`muster --site SITE login --replace`, or in a fleet `muster fleet accept SITE`"

// confirmationSteps lists the ways to confirm a recovery on a former worker.
func (p *printer) confirmationSteps(hostname, id, statement string) {
	p.line("%s is now the master. It was a worker, so the other nodes accept it only after you confirm the", hostname)
	p.line("recovery. Run one of these:\n")
	p.line("  On an admin's laptop:\n    %s", acceptRecovery)
	confirm := condition.RecoveryNotFollowed.New("statement", statement, "node", hostname, "nodes", "").Report(nil)
	p.line("  With an SSH key of the cloud-config:\n    %s", confirm.Commands[0].Line)
	p.line("  As root on each of the other nodes:\n    muster site confirm %s", id)
}

// WriteRecovery writes the plan or the result of a ledger recovery.
func WriteRecovery(w io.Writer, p RecoveryPlan) error {
	var b printer
	b.line("Recovery of site %s: generation %s replaces %s.\n", p.Site, p.Generation, p.From)
	header := []string{"NODE", "COPY", "GENERATION", "INDEX", ""}
	if err := WriteTable(&b, header, p.Copies, func(c RecoveryCopy) []string {
		kind, selected := "follower", ""
		if c.Voter {
			kind = "voter"
		}
		if c.Node == p.Source {
			selected = "selected"
		}
		return []string{c.Node, kind, c.Generation, fmt.Sprint(c.Index), selected}
	}); err != nil {
		return err
	}
	b.line("\nNew coordinator:   %s\nRemaining masters: %s", p.Node, strings.Join(p.Masters, ", "))
	if len(p.LostMasters) > 0 {
		b.line("Abandoned masters: %s", strings.Join(p.LostMasters, ", "))
	}
	b.line("\n%s\n\nData that is lost:", p.Kubernetes)
	b.list(p.LostData)
	b.line("")
	switch {
	case p.Done && p.NeedsConfirmation:
		b.confirmationSteps(p.Node, p.NodeID, p.Statement)
	case p.Done:
		b.line("The ledger is recovered. Run `muster why` to see what is still pending.")
		b.line("A laptop refuses changes until you run %s.", acceptRecovery)
	case len(p.Blockers) > 0:
		b.line("The recovery was refused, and nothing was changed:")
		b.list(p.Blockers.Strings())
	case p.NeedsConfirmation:
		b.line("This node is a worker, so you must confirm the recovery afterwards. See `muster site confirm --help`.")
	}
	return b.flush(w)
}
