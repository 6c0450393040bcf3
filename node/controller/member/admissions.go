package member

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/roles"
)

const (
	// pendingReportDelay is how long a machine must be pending before it is reported. Until then, a master may still be
	// verifying its link.
	pendingReportDelay = 15 * time.Second
	// maxPendingReports limits the machines that get a condition each. `muster nodes` lists all.
	maxPendingReports = 3
	// pendingEventInterval is the least time between two events about pending machines, which any token holder can
	// cause.
	pendingEventInterval = time.Hour
)

// Admissions reports pending machines and unused approvals, and announces the machines that join after the site's first
// hour.
type Admissions struct {
	controller.Env

	Machines interface{ PendingMachines() []p2p.PendingMachine }

	// known holds the members at the last run. Every node tracks them, so that a new coordinator misses no admission.
	known       map[roles.NodeID]bool
	announcedAt time.Time // of the last event about pending machines
	hadPending  bool
}

// Reconcile implements [controller.Reconciler].
func (a *Admissions) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	if !s.IsFounded() {
		return controller.Result{}, nil
	}
	a.announceMembers(s)
	var all condition.List
	pending := a.Machines.PendingMachines()
	for _, m := range pending {
		if time.Since(m.FirstSeen) >= pendingReportDelay && len(all) < maxPendingReports {
			all = append(all, PendingCondition(m))
		}
	}
	mayAnnounce := s.IsCoordinator() && time.Since(a.announcedAt) >= pendingEventInterval
	if len(all) > 0 && !a.hadPending && mayAnnounce {
		a.announcedAt = time.Now()
		a.Event("site", "a machine is waiting to join the site", all[0].Report(a.Names()).Text(), all[0])
	}
	a.hadPending = len(all) > 0
	if lan, open, _ := roles.Read[roles.Approval](s.View, roles.KeyLANApproval); open { // checked when it was proposed
		all = append(all, condition.LANApprovalUnused.New("count", lan.Value.Machines, "admin", lan.Value.By))
	}
	if s.IsMaster() || len(pending) > 0 {
		return controller.Result{Conditions: all, Next: pollInterval}, nil
	}
	return controller.Result{Conditions: all}, nil
}

// admissionReasons describes why a late machine was admitted.
var admissionReasons = map[roles.Admission]string{
	roles.AdmittedByToken:       "p2p.join is open",
	roles.AdmittedOnLAN:         "it is on a master's LAN",
	roles.AdmittedByID:          "an admin approved its ID",
	roles.AdmittedByLANApproval: "an admin approved a machine on the LAN in advance",
}

func (a *Admissions) announceMembers(s *site.Snapshot) {
	isFirstRun := a.known == nil
	if isFirstRun {
		a.known = map[roles.NodeID]bool{}
	}
	for _, m := range s.State.Members {
		name := s.State.Names[m.ID]
		if name == "" { // the coordinator assigns it just after the admission
			continue
		}
		if isNew := !isFirstRun && !a.known[m.ID]; isNew && m.Admission.IsLate() && s.IsCoordinator() {
			a.Event("enrolled", fmt.Sprintf("admitted %s (ID %s, serial number %s)", name, m.ID, orUnknown(m.Serial)),
				admissionReasons[m.Admission])
		}
		a.known[m.ID] = true
	}
}

// PendingCondition describes a pending machine to the site's admins.
func PendingCondition(m p2p.PendingMachine) condition.Condition {
	source := "a relay"
	if m.Source.IsValid() {
		source = m.Source.String()
	}
	if m.TokenReplaced {
		return condition.MachineHasReplacedToken.New("id", m.ID, "source", source)
	}
	return condition.MachinePending.New(
		"id", m.ID, "source", source, "serial", orUnknown(m.Serial), "macs", orUnknown(strings.Join(m.MACs, ", ")))
}

func orUnknown(text string) string { return cmp.Or(text, "unknown") }
