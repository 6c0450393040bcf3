package rollout

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// AddonCheck is the assessment of K3s's own add-ons, such as CoreDNS and Traefik. An upgraded master upgrades them for
// the whole site, so no node's boot assessment covers them. The check is due after the last master, and the workers and
// the application wait for it.
type AddonCheck struct {
	Pending bool `json:"pending,omitempty"`
	// Excused names the add-ons' objects that were not ready before the upgrade either.
	Excused []string `json:"excused,omitempty"`
}

// Decisions about the add-ons, by the coordinator.
type (
	// BeginAddonCheck accompanies the first lease of an upgrade, see [Input.NeedsAddonCheck].
	BeginAddonCheck struct{ Excused []string }
	// EndAddonCheck halts the rollout unless Problem is zero. A rollout that is resumed does not repeat the check.
	EndAddonCheck struct{ Problem condition.Condition }
)

// NeedsAddonCheck reports whether the decisions begin an upgrade that will reach a master.
func (s Input) NeedsAddonCheck(decisions []Decision) bool {
	if s.WithoutKubernetes || s.State.Undo || s.State.Addons.Pending {
		return false
	}
	grantsUpgrade := slices.ContainsFunc(decisions, func(d Decision) bool {
		grant, ok := d.(GrantLease)
		return ok && grant.Subject.Kind == KindUpgrade
	})
	s.State = Apply(s.State, decisions...)
	return grantsUpgrade && slices.ContainsFunc(s.masters(), s.isUpgrading)
}

// AwaitsAddons reports whether the verdict on the add-ons is due.
func (s Input) AwaitsAddons() bool {
	return s.State.Addons.Pending && !slices.ContainsFunc(s.masters(), s.isUpgrading)
}

func (d BeginAddonCheck) apply(s *State) { s.Addons = AddonCheck{Pending: true, Excused: d.Excused} }

func (d EndAddonCheck) apply(s *State) {
	s.Addons = AddonCheck{}
	if !d.Problem.IsZero() {
		Halt{Reason: bounded(d.Problem, MaxReasonLength).List()}.apply(s)
	}
}

// Describe implements [Decision].
func (BeginAddonCheck) Describe(func(string) string) string {
	return "K3s's add-ons will be checked after the masters' upgrade"
}

// Describe implements [Decision].
func (d EndAddonCheck) Describe(name func(string) string) string {
	if d.Problem.IsZero() {
		return "K3s's add-ons passed their health check"
	}
	return Halt{Reason: d.Problem.List()}.Describe(name)
}
