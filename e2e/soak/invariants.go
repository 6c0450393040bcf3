package soak

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
)

// invariantError is a violation, which waiting cannot resolve.
type invariantError struct{ message string }

func (b *invariantError) Error() string { return b.message }

func newInvariantError(format string, args ...any) error {
	return &invariantError{fmt.Sprintf(format, args...)}
}

// history accumulates everything observed about the site.
type history struct {
	site      string
	owner     map[string]string // address -> identity
	address   map[string]string // identity -> address
	name      map[string]string
	machine   map[string]string // identity -> lab machine
	decisions int
	records   map[string][]string // each DNS record's last acknowledged value, and those attempted since
}

func newHistory() history {
	return history{
		owner: map[string]string{}, address: map[string]string{}, name: map[string]string{},
		machine: map[string]string{}, records: map[string][]string{},
	}
}

// machineHadName reports whether name is the last name of an identity on the same machine as id, including id itself.
func (h *history) machineHadName(id, name string) bool {
	for other, machine := range h.machine {
		if machine == h.machine[id] && h.name[other] == name {
			return true
		}
	}
	return h.name[id] == name
}

type decision struct {
	Key   string          `json:"key"`
	Value json.RawMessage `json:"value"`
}

func (s *soak) runJSON(ctx context.Context, node string, v any, args ...string) error {
	out, err := s.Exec(ctx, node, append([]string{"muster"}, args...)...)
	if err != nil {
		return fmt.Errorf("%s: muster %s: %w", node, strings.Join(args, " "), err)
	}
	return json.Unmarshal([]byte(out), v)
}

// check returns nil if the site has settled, an *invariantError for a violation, and another error if it has not
// settled yet.
func (s *soak) check(ctx context.Context) error {
	names, err := s.Nodes()
	if err != nil {
		return err
	}
	all := map[string]api.Status{}
	var masterNodes []string // nodes that can commit decisions
	var first api.Status
	for i, node := range names {
		var st api.Status
		if err := s.runJSON(ctx, node, &st, "status", "-o", "json"); err != nil {
			return err
		}
		if st.Site != "" && s.history.site != "" && st.Site != s.history.site {
			return newInvariantError("%s belongs to site %s, but the other nodes to %s", node, st.Site, s.history.site)
		}
		if st.Site == "" || !st.Quorum || st.Phase != "running" || st.Coordinator == "" {
			return fmt.Errorf("%s: %+v", node, st)
		}
		if i == 0 {
			first = st
		}
		if st.Coordinator != first.Coordinator {
			return fmt.Errorf("%s and %s report different coordinators", names[0], node)
		}
		all[node] = st
		s.identities.Store(node, st.ID)
		s.history.machine[st.ID] = node
		if st.Role.IsMaster() {
			masterNodes = append(masterNodes, node)
		}
	}
	s.history.site = first.Site
	for _, node := range names {
		rows, err := s.ListNodes(ctx, node)
		if err != nil {
			return err
		}
		running := map[string]bool{}
		for _, row := range rows {
			running[row.ID] = row.Ready && row.Path != "none"
		}
		for other, st := range all {
			if !running[st.ID] {
				return fmt.Errorf("%s does not see %s running, or has no path to it", node, other)
			}
		}
	}
	for _, st := range all {
		if isMaster := st.Role.IsMaster(); isMaster != slices.Contains(first.Voters, st.ID) {
			return fmt.Errorf("voters and masters differ: %s has role %s", st.ID, st.Role)
		}
	}
	if err := s.checkDecisions(ctx, names); err != nil {
		return err
	}
	if err := s.checkKubernetes(ctx); err != nil {
		return err
	}
	return s.commitDecision(ctx, masterNodes)
}

// checkKubernetes checks that every node is Ready and that the API server accepts a write.
func (s *soak) checkKubernetes(ctx context.Context) error {
	members, err := s.Status(ctx)
	if err != nil {
		return err
	}
	nodes, err := s.kubectl(ctx, "get", "nodes", "--no-headers")
	if err != nil {
		return err
	}
	for _, m := range members {
		if ready, err := regexp.MatchString(
			`(?m)^`+regexp.QuoteMeta(m.Hostname)+` +Ready `, nodes,
		); err != nil || !ready {
			return fmt.Errorf("%s is not Ready in Kubernetes: %q", m.Name, nodes)
		}
	}
	_, err = s.kubectl(ctx, "annotate", "node", members[0].Hostname, fmt.Sprintf("soak=%d", s.history.decisions),
		"--overwrite")
	return err
}

// checkDecisions compares every node's replica with the first node's, and that one with the history.
func (s *soak) checkDecisions(ctx context.Context, names []string) error {
	var reference string
	for i, node := range names {
		var rows []decision
		if err := s.runJSON(ctx, node, &rows, "site", "ledger", "-o", "json"); err != nil {
			return err
		}
		var text strings.Builder
		for _, row := range rows {
			fmt.Fprintf(&text, "%s=%s\n", row.Key, row.Value)
		}
		if i == 0 {
			reference = text.String()
			if err := s.checkInvariants(rows); err != nil {
				return err
			}
		} else if text.String() != reference {
			return fmt.Errorf("the ledgers of %s and %s differ", node, names[0])
		}
	}
	return nil
}

func (s *soak) checkInvariants(rows []decision) error {
	count := 0
	holder := map[string]string{}
	values, open := map[string]string{}, ""
	for _, row := range rows {
		kind, id, _ := strings.Cut(row.Key, "/")
		switch kind {
		case "dns":
			values[id] = string(row.Value)
		case "replacement", "request":
			open = row.Key
		}
		var value struct{ Addr, Name, Role string }
		if kind != "address" && kind != "name" && kind != "role" {
			continue
		}
		if err := json.Unmarshal(row.Value, &value); err != nil {
			return newInvariantError("invalid record %s: %s", row.Key, row.Value)
		}
		switch kind {
		case "address":
			if previous := s.history.address[id]; previous != "" && previous != value.Addr {
				return newInvariantError("the address of %s changed from %s to %s", id, previous, value.Addr)
			}
			if owner := s.history.owner[value.Addr]; owner != "" && owner != id {
				return newInvariantError("address %s of %s was reassigned to %s", value.Addr, owner, id)
			}
			s.history.address[id], s.history.owner[value.Addr] = value.Addr, id
		case "name":
			if other := holder[value.Name]; other != "" {
				return newInvariantError("%s and %s are both named %s", other, id, value.Name)
			}
			// A reinstalled machine may take over the name that it had before.
			if previous := s.history.name[id]; previous != "" && !s.history.machineHadName(id, value.Name) {
				return newInvariantError("the name of %s changed from %s to %s", id, previous, value.Name)
			}
			holder[value.Name], s.history.name[id] = id, value.Name
		case "role":
			if strings.HasPrefix(value.Role, "master") {
				count++
			}
		}
	}
	switch {
	case count > s.masters():
		return newInvariantError("%d masters, want %d", count, s.masters())
	case count < s.masters():
		return fmt.Errorf("%d masters, want %d", count, s.masters())
	case open != "":
		return fmt.Errorf("%s is still in progress", open)
	case len(s.history.address) == 0:
		return fmt.Errorf("no addresses are allocated")
	}
	for record, candidates := range s.history.records {
		if !slices.ContainsFunc(candidates, func(value string) bool {
			return strings.Contains(values[record], `"`+value+`"`)
		}) {
			return fmt.Errorf("a committed write was lost: %s is %q, want one of %v", record, values[record], candidates)
		}
	}
	return nil
}

// commitDecision commits one decision, through a different master on each call.
func (s *soak) commitDecision(ctx context.Context, masterNodes []string) error {
	if len(masterNodes) == 0 {
		return fmt.Errorf("there is no master")
	}
	record := fmt.Sprintf("soak%d", s.history.decisions%20)
	s.history.decisions++
	node := masterNodes[s.history.decisions%len(masterNodes)]
	value := fmt.Sprintf("192.0.2.%d", s.history.decisions%250+1)
	if _, err := s.Exec(ctx, node, "muster", "site", "dns", "set", record, value); err != nil {
		if candidates := s.history.records[record]; len(candidates) > 0 {
			s.history.records[record] = append(candidates, value) // it may have been committed anyway
		}
		return fmt.Errorf("%s: write to the ledger: %w", node, err)
	}
	s.history.records[record] = []string{value}
	return nil
}
