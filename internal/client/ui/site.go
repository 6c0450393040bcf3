package ui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles/rollout"
)

// seen is a site as the machine sees it that answers for it.
type seen struct {
	Status    api.Status
	Machines  []machine
	Rollout   api.Rollout
	Given     api.Configuration // the site's
	Operators []api.Operator
	Me        api.Me // who asks with this page
	// Waiting is what `muster why` says there.
	Waiting []string

	names *regexp.Regexp // of the machines, for links
}

// look asks for all that the pages have in common.
func (s *Server) look(ctx context.Context) (now seen, err error) {
	member, err := s.machine(ctx, "")
	if err != nil {
		return now, err
	}
	defer member.Close()
	return lookAt(ctx, member)
}

// confirmed returns the state on which a change may be based. What the page shows may come from a worker, which could
// map a name to another node, or a version to its own image.
func (s *Server) confirmed(ctx context.Context, shown seen) (seen, error) {
	site, err := s.machine(ctx, "")
	if err != nil {
		return seen{}, err
	}
	defer site.Close()
	if site.Masters == nil { // the user chose the node
		return shown, nil
	}
	return lookAt(ctx, site.Masters)
}

func lookAt(ctx context.Context, member *api.Client) (now seen, err error) {
	if now.Status, err = api.Ask(ctx, member, api.GetStatus, nil); err != nil {
		return now, err
	}
	var rows []api.Node
	var asking errgroup.Group
	asking.Go(func() (err error) { rows, err = api.Ask(ctx, member, api.GetNodes, nil); return err })
	asking.Go(func() (err error) { now.Me, err = api.Ask(ctx, member, api.GetMe, nil); return err })
	asking.Go(func() error {
		// A machine without a site has none of them, and says so in its status.
		now.Operators, _ = api.Ask(ctx, member, api.GetOperators, nil)
		now.Rollout, _ = api.Ask(ctx, member, api.GetRollout, nil)
		now.Given, _ = api.Ask(ctx, member, api.GetConfig, nil)
		return nil
	})
	if err := asking.Wait(); err != nil {
		return now, err
	}
	now.Machines = machinesOf(rows)
	now.names, now.Waiting = namesOf(now.Machines), named(now.Status)
	return now, nil
}

// May tells whether the site lets the person at the page call a route. What they may not do is not offered.
func (s seen) May(method, path string) bool {
	need, open := api.Needs(method, path)
	return open && s.Me.Role.Includes(need)
}

// named are the sentences of a machine about itself, for people who sit elsewhere.
func named(s api.Status) []string {
	name := strings.NewReplacer("this node", s.Hostname, "this machine", s.Hostname)
	var all []string
	for _, sentence := range s.WaitingFor {
		all = append(all, name.Replace(sentence))
	}
	return all
}

// reach returns how one machine itself is asked. There may be no way to it but that it answers for the site.
func (s *Server) reach(ctx context.Context, id string) (*api.Client, error) {
	client, err := s.machine(ctx, id)
	if err == nil {
		return client, nil
	}
	member, other := s.machine(ctx, "")
	if other != nil {
		return nil, err
	}
	if status, other := api.Ask(ctx, member, api.GetStatus, nil); other != nil || status.ID != id {
		member.Close()
		return nil, err
	}
	return member, nil
}

// told is what a machine says of itself.
type told struct {
	Status  api.Status
	Waiting []string
	Events  []api.Event // the latest first
}

// maxEvents is how many lines a page shows of what happened.
const maxEvents = 100

// itself is the question that only a machine itself can answer.
func (s *Server) itself(id string) *question[told] {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.machines[id]
	if q == nil {
		q = &question[told]{ask: func(ctx context.Context) (told, error) { return s.hear(ctx, id) }}
		s.machines[id] = q
	}
	return q
}

// hear asks a machine itself.
func (s *Server) hear(ctx context.Context, id string) (said told, err error) {
	client, err := s.reach(ctx, id)
	if err != nil {
		return said, err
	}
	defer client.Close()
	if said.Status, err = api.Ask(ctx, client, api.GetStatus, nil); err != nil {
		return said, err
	}
	said.Waiting = named(said.Status)
	said.Events, err = api.Ask(ctx, client, api.GetEvents, nil)
	said.Events = latest(said.Events)
	return said, err
}

// lookBack asks who asked the machine for what that answers for the site.
func (s *Server) lookBack(ctx context.Context) ([]api.AuditEntry, error) {
	member, err := s.machine(ctx, "")
	if err != nil {
		return nil, err
	}
	defer member.Close()
	all, err := api.Ask(ctx, member, api.GetAudit, nil)
	return latest(all), err
}

// latest turns a log round, and cuts it off.
func latest[E any](log []E) []E {
	slices.Reverse(log)
	return log[:min(len(log), maxEvents)]
}

// machine is a row of `muster nodes`.
type machine struct {
	api.Node
	// Gone is for how long nobody has seen it, 0 while it is seen.
	Gone time.Duration
	// Never says that it was not seen since the agent started that was asked.
	Never bool
}

// aMoment is how far two machines' times may lie apart that were looked at together.
const aMoment = time.Second

// machinesOf tells who is seen. All times are by the clock of the machine that was asked, for which whoever lives was
// seen just now.
func machinesOf(rows []api.Node) []machine {
	var now time.Time
	for _, row := range rows {
		if row.LastSeen.After(now) {
			now = row.LastSeen
		}
	}
	all := make([]machine, len(rows))
	for i, row := range rows {
		all[i] = machine{Node: row, Never: row.LastSeen.IsZero()}
		if gone := now.Sub(row.LastSeen); gone > aMoment && !all[i].Never {
			all[i].Gone = gone
		}
	}
	return all
}

// Name is how people call it.
func (m machine) Name() string { return cmp.Or(m.Hostname, m.ID) }

// Away tells whether it is not seen.
func (m machine) Away() bool { return m.Never || m.Gone > 0 }

// State is where it stands, in a word or two.
func (m machine) State() state {
	switch {
	case m.Never:
		return state{"not seen yet", bad}
	case m.Gone > 0:
		return state{"not seen for " + about(m.Gone), bad}
	case m.Ready:
		return state{"ready", good}
	case m.Phase == api.PhaseBlocked:
		return state{string(m.Phase), bad}
	}
	return state{cmp.Or(string(m.Phase), "unknown"), busy}
}

// Why is what it says about its state. About one that is not seen, there is no more to say than that.
func (m machine) Why() string {
	if m.Away() {
		return ""
	}
	return m.Reason
}

// Seen is when.
func (m machine) Seen() string {
	switch {
	case m.Never:
		return "not yet"
	case m.Gone > 0:
		return about(m.Gone) + " ago"
	}
	return "now"
}

// Way is how packets reach it from the machine that was asked.
func (m machine) Way() string {
	return map[api.Path]string{
		api.PathSelf: "this page asks it", api.PathDirect: "direct path", api.PathRelay: "relayed",
		api.PathLAN: "on the LAN", api.PathNone: "no path",
	}[m.Path]
}

// about rounds as people do.
func about(d time.Duration) string {
	count, unit := int(d.Seconds()), "s"
	switch {
	case d >= 48*time.Hour:
		count, unit = int(d.Hours())/24, "days"
	case d >= 2*time.Hour:
		count, unit = int(d.Hours()), "h"
	case d >= 2*time.Minute:
		count, unit = int(d.Minutes()), "min"
	}
	return fmt.Sprintf("%d\u00a0%s", count, unit)
}

// state is a word with a colour. The word alone says all.
type state struct {
	Word string
	Tone tone
}

type tone string

// The tones, as page.css has them.
const (
	good tone = "good"
	busy tone = "busy"
	bad  tone = "bad"
)

// Verdict is how the site does, in a sentence.
func (s seen) Verdict() state {
	var away, ill []string
	for _, m := range s.Machines {
		switch {
		case m.Away():
			away = append(away, m.Name())
		case !m.Ready:
			ill = append(ill, m.Name())
		}
	}
	switch {
	case s.Status.Site != "" && !s.Status.Quorum:
		return state{"Nothing can be decided", bad}
	case len(s.Status.Conflicts) > 0:
		return state{"There is another site with the same token", bad}
	case s.Rollout.State == rollout.PhaseHalted:
		return state{"The rollout has halted", bad}
	case s.Given.State == api.ConfigurationHalted:
		return state{"A machine did not stay with the new configuration", bad}
	case len(away) > 0:
		return state{count(away, "is", "are") + " not seen", bad}
	case len(ill) > 0:
		return state{count(ill, "is", "are") + " not ready", busy}
	case s.Status.Site == "":
		return state{"There is no site yet", busy}
	case len(s.Waiting) > 0:
		return state{"Nothing is wrong, and something is under way", good}
	}
	return state{"Nothing is wrong", good}
}

// count names one machine and counts several.
func count(names []string, one, several string) string {
	if len(names) == 1 {
		return names[0] + " " + one
	}
	return fmt.Sprintf("%d machines %s", len(names), several)
}

// Ill are the machines that are not ready, or not seen.
func (s seen) Ill() []machine {
	return slices.DeleteFunc(slices.Clone(s.Machines), func(m machine) bool { return m.Ready && !m.Away() })
}

// Ready counts the machines that are.
func (s seen) Ready() int { return len(s.Machines) - len(s.Ill()) }

// Versions lists what the machines run, each once.
func (s seen) Versions(of func(machine) string) string {
	var all []string
	for _, m := range s.Machines {
		if version := of(m); version != "" && !slices.Contains(all, version) {
			all = append(all, version)
		}
	}
	slices.Sort(all)
	return strings.Join(all, ", ")
}

// Images are those that the machines run.
func (s seen) Images() string { return s.Versions(func(m machine) string { return m.ImageVersion }) }

// Kubernetes are the versions of K3s that they run.
func (s seen) Kubernetes() string { return s.Versions(func(m machine) string { return m.K3sVersion }) }

// errUnknown is for links that are older than the site.
var errUnknown = errors.New("there is no such machine: it may have another name now, or be no member any more")

// find returns a machine by name or ID.
func (s seen) find(name string) (machine, error) {
	i := slices.IndexFunc(s.Machines, func(m machine) bool { return name != "" && (m.Hostname == name || m.ID == name) })
	if i < 0 {
		return machine{}, errUnknown
	}
	return s.Machines[i], nil
}
