package planner

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

var update = flag.Bool("update", false, "rewrite the golden transcripts")

// TestPlanner_MatchesGoldenTranscripts replays the golden transcripts in testdata/*.txt. Each follows a site from power-on, as commands with
// their output after "----". They double as documentation; testdata/README.md lists the commands. To regenerate them:
//
//	go test ./roles/planner -run TestPlanner_MatchesGoldenTranscripts -update
func TestPlanner_MatchesGoldenTranscripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			recorded, err := os.ReadFile(file)
			require.NoError(t, err)
			replayed := replay(t, string(recorded))
			if *update {
				require.NoError(t, os.WriteFile(file, []byte(replayed), 0o644))
				return
			}
			require.Equal(t, string(recorded), replayed)
		})
	}
}

// replay runs the commands of a transcript and returns it with their current output. Recorded output extends from a
// "----" line to the next empty line.
func replay(t *testing.T, transcript string) string {
	var out strings.Builder
	script := &script{simulation: newSimulation(), t: t, policy: roles.DefaultPolicy()}
	var printed bytes.Buffer
	inOutput := false
	for line := range strings.Lines(transcript) {
		line = strings.TrimSuffix(line, "\n")
		switch {
		case line == "----":
			inOutput = true
			out.WriteString("----\n" + printed.String())
			printed.Reset()
		case line == "":
			inOutput = false
			out.WriteString("\n")
		case inOutput:
		case strings.HasPrefix(line, "#"):
			out.WriteString(line + "\n")
		default:
			out.WriteString(line + "\n")
			require.NoError(t, script.run(&printed, strings.Fields(line)), "command %q", line)
		}
	}
	require.Zero(t, printed.Len(), "the last command has no ----")
	return out.String()
}

type script struct {
	*simulation
	t      require.TestingT
	policy roles.Policy // for machines that are powered on later
}

func (s *script) run(w *bytes.Buffer, words []string) error {
	var names []roles.NodeID
	options := map[string]string{}
	for _, word := range words[1:] {
		if key, value, isOption := strings.Cut(word, "="); isOption {
			options[key] = value
		} else {
			names = append(names, roles.NodeID(word))
		}
	}
	switch words[0] {
	case "policy":
		return setPolicy(w, &s.policy, options)
	case "change":
		next := s.state.Clone()
		s.state = &next
		return setPolicy(w, &next.Policy, options)
	case "power-on":
		return s.runPowerOn(names, options)
	case "found":
		s.runFound(w, names[0])
	case "enrol":
		s.joined++
		for _, id := range names {
			s.enrol(id)
		}
	case "plan":
		return s.runPlan(w, options)
	case "may-start":
		s.runCanStart(w)
	case "ca":
		return s.runCA(w, names[0], options)
	case "ready":
		for _, id := range names {
			s.nodes[id].ready, s.nodes[id].caHash = true, s.state.CAHash()
			s.nodes[id].data = roles.DataVersion{Epoch: 1, RoleGeneration: s.state.RoleGenerations[id].N}
			if s.state.Roles[id].IsMaster() {
				s.joinEtcd(id)
			}
		}
	case "kill", "boot":
		for _, id := range names {
			s.setUp(id, words[0] == "boot")
		}
	case "wait":
		d, err := time.ParseDuration(string(names[0]))
		s.now += d
		return err
	case "coordinator":
		s.becomeLeader(names[0])
	case "remove":
		s.remove(names[0])
	case "recover":
		s.recover(names[0])
	case "ask":
		s.request(names[0], roles.Request(options["for"]))
	case "lease":
		s.nodes[names[0]].lease = true
	case "volumes":
		s.nodes[names[0]].volumes = true
	case "execute":
		if s.state.Replacement == nil {
			fmt.Fprintln(w, "no replacement is open")
			break
		}
		if !s.state.Replacement.Started {
			s.execute(*s.state.Replacement)
		}
		fmt.Fprintf(w, "done: %t\n", s.execute(*s.state.Replacement))
	case "wipe":
		wiped, reason := s.wipe(names[0], *s.state)
		fmt.Fprintf(w, "%t %s\n", wiped, describe(reason))
	case "damage":
		s.corrupt(names[0])
	case "clear":
		s.clear()
	case "voters":
		s.dropVoters()
	case "tiebreaker":
		if options["steps"] == "1" {
			fmt.Fprintln(w, s.stepTiebreaker())
			break
		}
		fmt.Fprintln(w, cmp.Or(strings.Join(s.syncTiebreaker(), "\n"), "no change"))
	case "witness":
		s.witnessDown = names[0] == "down"
	case "stop":
		s.nodes[names[0]].ready = false
	case "restore":
		n := int64(1)
		if last := s.state.Restore; last != nil {
			n = last.N
			if !last.InProgress() {
				n++
			}
		}
		s.state.Restore = &roles.Restore{
			N: n, Node: names[0], Snapshot: "20261220-030000", Reason: "requested", Step: roles.RestoreStep(options["step"]),
		}
		if s.state.Restore.Step == roles.RestoreServing { // the restored etcd has no other members
			maps.DeleteFunc(s.etcd, func(_ string, owner roles.NodeID) bool { return owner != names[0] })
			s.listEtcd()
		}
	case "must-wipe":
		epoch, err := strconv.Atoi(options["epoch"])
		if wipe, reason := roles.MustWipe(*s.state, "", roles.DataVersion{Epoch: epoch}); wipe {
			fmt.Fprintf(w, "yes: %s\n", describe(reason))
		} else {
			fmt.Fprintln(w, "no")
		}
		return err
	case "why":
		for _, id := range names {
			for _, c := range Explain(s.input(), id) {
				fmt.Fprintf(w, "%s: %s\n", id, describe(c))
			}
		}
	case "site":
		s.runSite(w)
	default:
		return fmt.Errorf("unknown command %q", words[0])
	}
	return nil
}

func setPolicy(w *bytes.Buffer, policy *roles.Policy, options map[string]string) error {
	for key, value := range options {
		var err error
		switch key {
		case "master_nodes":
			policy.HA = true
			policy.AdditionalMasters, err = strconv.Atoi(value)
		case "minimum_nodes":
			policy.MinimumNodes, err = strconv.Atoi(value)
		case "auto":
			policy.Auto, err = strconv.ParseBool(value)
		case "kubernetes":
			policy.Kubernetes, err = strconv.ParseBool(value)
		case "dynamic_roles":
			policy.DynamicRoles, err = strconv.ParseBool(value)
		case "replace_after":
			policy.ReplaceAfter, err = time.ParseDuration(value)
		case "witness":
			policy.Witness = value
		case "range":
			policy.Range, err = netip.ParsePrefix(value)
		default:
			err = fmt.Errorf("unknown policy %q", key)
		}
		if err != nil {
			return err
		}
	}
	fmt.Fprintf(w, "%s\n", policy)
	return nil
}

func (s *script) runPowerOn(names []roles.NodeID, options map[string]string) error {
	for _, id := range names {
		c := Candidate{ID: id, Hostname: string(id), StaticRole: roles.Role(options["role"]), Policy: s.policy}
		if hostname, set := options["hostname"]; set {
			c.Hostname = hostname
		}
		c.JoinOnly = options["join_only"] == "true"
		c.Conflict = options["conflict"] == "true"
		if lan, set := options["lan"]; set {
			prefix, err := netip.ParsePrefix(lan)
			if err != nil {
				return err
			}
			c.LANs, c.Addresses = []netip.Prefix{prefix.Masked()}, []netip.Addr{prefix.Addr()}
		}
		s.powerOn(c)
	}
	return nil
}

func (s *script) runFound(w *bytes.Buffer, by roles.NodeID) {
	founding, reason := PlanFounding(by, s.visible())
	for _, c := range reason {
		fmt.Fprintf(w, "waits: %s\n", describe(c))
	}
	if len(reason) == 0 {
		fmt.Fprintf(w, "founders %v, masters %v, range %s\n", founding.Founders, founding.Masters, founding.Range)
		s.found(founding)
	}
}

// runPlan lets the coordinator plan once and commits all decisions, or the first commit=N of them. If a change is
// then due, its node drains under a lease, and the coordinator plans again.
func (s *script) runPlan(w *bytes.Buffer, options map[string]string) error {
	if s.drained != "" {
		s.stepLease()
	}
	plan := Next(s.input())
	limit := len(plan.Decisions)
	if value, set := options["commit"]; set {
		n, err := strconv.Atoi(value)
		if err != nil {
			return err
		}
		limit = min(limit, n)
	}
	requireAllowed(s.t, *s.state, s.coordinator, plan.Decisions[:limit])
	for i, d := range plan.Decisions {
		if i < limit {
			fmt.Fprintln(w, roles.State{}.Describe(d))
			s.apply(d)
		} else {
			fmt.Fprintf(w, "not committed: %s\n", roles.State{}.Describe(d))
		}
	}
	for _, waiting := range plan.Waiting {
		fmt.Fprintf(w, "%s waits: %s\n", cmp.Or(waiting.Node, "site"), describe(waiting.About("")))
	}
	if len(plan.Decisions)+len(plan.Waiting) == 0 {
		fmt.Fprintln(w, "nothing to decide")
	}
	if again := Next(s.input()).Decisions; limit == len(plan.Decisions) && len(again) > 0 {
		return fmt.Errorf("decisions are left: %v", again)
	}
	if due := s.state.Reassignments.Due.ID; due != "" && s.drained == "" {
		fmt.Fprintf(w, "%s drains under its lease\n", due)
		s.stepLease()
		return s.runPlan(w, options)
	}
	return nil
}

func (s *script) runCanStart(w *bytes.Buffer) {
	for _, m := range s.roster() {
		if may, reason := roles.CanStart(*s.state, m.ID); may {
			fmt.Fprintf(w, "%s yes\n", m.ID)
		} else {
			fmt.Fprintf(w, "%s no: %s\n", m.ID, describe(reason))
		}
	}
}

func (s *script) runCA(w *bytes.Buffer, id roles.NodeID, options map[string]string) error {
	epoch, err := strconv.Atoi(options["epoch"])
	if err != nil {
		return err
	}
	if err := s.commitCA(id, epoch, options["hash"]); err != nil {
		fmt.Fprintf(w, "refused: %s\n", err)
		return nil
	}
	s.nodes[id].caHash = options["hash"]
	return nil
}

func (s *script) runSite(w *bytes.Buffer) {
	table := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	for _, m := range s.roster() {
		var marks string
		switch {
		case m.Removed:
			marks = "removed"
		case !s.nodes[m.ID].up:
			marks = "down"
		case s.nodes[m.ID].ready:
			marks = "Ready"
		default:
			marks = "up"
		}
		address := "-"
		if a, has := s.state.Addresses[m.ID]; has {
			address = a.String()
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", m.ID, orDash(s.state.Names[m.ID]),
			orDash(string(s.state.Roles[m.ID])), address, marks)
	}
	table.Flush()
	if e := s.state.Epoch; e != nil {
		fmt.Fprintf(w, "epoch %d: init %s, CA %s, formed %t\n", e.N, e.Init, orDash(e.CAHash), e.Formed)
	}
}

// describe returns a condition's code and text. Nodes appear as their IDs.
func describe(c condition.Condition) string {
	if c.IsZero() {
		return ""
	}
	return fmt.Sprintf("[%s] %s", c.Name(), c.Report(nil))
}

func orDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}
