package coordinator

import (
	"context"
	"os"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// PoliciesOffFile, in a master's state directory, turns off the site's admission policies. It is a file because a
// policy that breaks K3s would also halt a rollout of the configuration.
const PoliciesOffFile = "no-admission-policies"

const (
	// maxPolicyInterval is the time between two checks of the policies in a site that does not change.
	maxPolicyInterval = time.Minute
	// maxPolicyAttempts is the number of failures after which a new cluster opens without the policies.
	maxPolicyAttempts = 5
)

// AdmissionPolicies maintains the admission policies that limit a compromised worker or a tenant. The node that
// initialises a cluster applies them first, and then the coordinator. A master with [PoliciesOffFile] removes them itself,
// so that it needs neither a quorum nor a K3s that stays up.
type AdmissionPolicies struct {
	controller.Env

	K3s     K3s
	Cluster interface {
		ApplyPolicies(ctx context.Context, masters []string, vpnPort int) (rejected condition.List, err error)
		RemovePolicies(ctx context.Context) error
	}
	// OffFile is the path of [PoliciesOffFile].
	OffFile string
	// VPNPort is this node's p2p.vpn.port. The ports that other nodes report are not reserved, because a worker could lie.
	VPNPort int

	checks   recheck
	wasOff   bool
	rejected condition.List
	failures int
	settled  atomic.Bool
}

// Reconcile implements [controller.Reconciler].
func (a *AdmissionPolicies) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if isOff := a.isOff(); isOff != a.wasOff {
		a.wasOff = isOff
		a.checks = recheck{}
		a.Changed()
	}
	if off := a.offConditions(s); len(off) > 0 {
		a.settle()
		return controller.Result{Conditions: off}, a.remove(ctx, s)
	}
	initialises := s.State.Epoch != nil && s.State.Epoch.Init == s.Self && s.State.CAHash() == ""
	if isResponsible := initialises || s.IsCoordinator(); !isResponsible || !a.K3s.State().Serving {
		a.checks = recheck{}
		a.rejected = nil
		a.failures = 0
		a.settled.Store(false)
		return controller.Result{}, nil
	}
	if !a.checks.isDue(s, maxPolicyInterval) {
		return controller.Result{Conditions: a.rejected}, nil
	}
	var masters []string
	for _, id := range s.State.Masters() {
		masters = append(masters, s.State.Names[id])
	}
	var err error
	if a.rejected, err = a.Cluster.ApplyPolicies(ctx, masters, a.VPNPort); err != nil {
		a.checks = recheck{}
		a.failures++
	}
	if err == nil || a.failures >= maxPolicyAttempts {
		a.settle()
	}
	return controller.Result{Conditions: a.rejected}, err
}

func (a *AdmissionPolicies) isOff() bool {
	_, err := os.Stat(a.OffFile)
	return err == nil
}

// offConditions returns a condition for each master that has turned the policies off, even if it is offline now.
func (a *AdmissionPolicies) offConditions(s *site.Snapshot) (all condition.List) {
	for _, id := range s.State.Masters() {
		f, _ := s.Facts(id)
		isOff := f.Kubernetes.PoliciesOff
		if id == s.Self {
			isOff = a.wasOff
		}
		if isOff {
			all = append(all, condition.AdmissionPoliciesOff.New("file", a.OffFile).About(string(id)))
		}
	}
	return all
}

// remove removes the policies if this master has turned them off. It tries even if K3s does not count as serving, as in
// a crash loop. It repeats, because the coordinator may apply them once more before it receives this node's facts.
func (a *AdmissionPolicies) remove(ctx context.Context, s *site.Snapshot) (err error) {
	if a.wasOff && a.checks.isDue(s, maxPolicyInterval) {
		err = a.Cluster.RemovePolicies(ctx)
	}
	if err != nil || !a.wasOff {
		a.checks = recheck{}
	}
	return err
}

func (a *AdmissionPolicies) settle() {
	if !a.settled.Swap(true) {
		a.Changed()
	}
}

// IsSettled reports whether the policies are in the cluster that this node initialises, or will not be soon.
func (a *AdmissionPolicies) IsSettled() bool { return a.settled.Load() }

// ReportFacts adds whether this node has turned the policies off. The fact must be right before the first run, or the
// coordinator would apply the policies whenever this agent restarts.
func (a *AdmissionPolicies) ReportFacts(f *site.Facts) { f.Kubernetes.PoliciesOff = a.isOff() }
