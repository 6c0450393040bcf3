package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// taintSyncInterval is the minimum time between two taint updates for the same node. It bounds the load that a worker
// can cause.
const taintSyncInterval = 5 * time.Second

// TaintSync changes the taints of Nodes whose configuration has changed. [admin.TaintRequest] limits what they may request.
type TaintSync struct {
	controller.Env

	Cluster interface {
		SyncTaints(ctx context.Context, name string, r admin.TaintRequest) (owned []flags.Taint, err error)
	}
	Secrets interface {
		Configuration(view decisions.View, slot string, isMaster bool) (trial.Document, error)
	}
	// WorkerTaints are the taints for workers in this node's local configuration. They apply until the site has a
	// site-wide configuration.
	WorkerTaints []flags.Taint

	syncedAt map[roles.NodeID]time.Time
}

// Reconcile implements [controller.Reconciler].
func (t *TaintSync) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if s.State.RoleGenerations[s.Self].IsPending() {
		return controller.Result{}, nil
	}
	if t.syncedAt == nil {
		t.syncedAt = map[roles.NodeID]time.Time{}
	}
	maps.DeleteFunc(t.syncedAt, func(_ roles.NodeID, at time.Time) bool { return time.Since(at) >= taintSyncInterval })
	siteTaints := sync.OnceValues(func() (admin.TaintRequest, error) { return t.siteTaints(s) })
	var all error
	for id := range roles.All[roles.Taints](s.View, roles.PrefixTaints) {
		if s.State.Roles[id] != roles.Worker {
			all = errors.Join(all, t.recordOwned(ctx, s, id, nil))
		}
	}
	for id, role := range s.State.Roles {
		f, alive := s.LiveFacts(id)
		if !alive || f.Kubernetes.TaintRequest == nil {
			continue
		}
		excluded := role == roles.None || roles.HasLeft(s.View, id)
		if _, recent := t.syncedAt[id]; recent || excluded || s.State.Names[id] == "" {
			continue
		}
		t.syncedAt[id] = time.Now()
		request, err := siteTaints()
		if err != nil {
			return controller.Result{}, err
		}
		request.Taints, request.Trusted = flags.ParseTaints(f.Kubernetes.TaintRequest.Taints), role.IsMaster()
		ofRow := flags.ParseTaints(strings.Join(s.State.Row(id).Taints, ","))
		request.Known, request.Required = slices.Concat(request.Known, ofRow), slices.Concat(request.Required, ofRow)
		all = errors.Join(all, t.sync(ctx, s, id, request))
	}
	return controller.Result{}, all
}

// sync changes the Node first, and then the ledger. In the other order, a worker could make the first step fail, and so
// come to own a taint that an admin sets later.
func (t *TaintSync) sync(ctx context.Context, s *site.Snapshot, id roles.NodeID, request admin.TaintRequest) error {
	record, _, err := roles.Read[roles.Taints](s.View, roles.TaintsKey(id))
	if err != nil {
		return err
	}
	request.Owned = flags.ParseTaints(record.Value.Owned)
	owned, err := t.Cluster.SyncTaints(ctx, s.State.Names[id], request)
	switch {
	case kubeapi.IsStatus(err, http.StatusNotFound):
		return nil
	case err != nil, request.Trusted, flags.FormatTaints(owned) == record.Value.Owned:
		return err
	}
	return t.recordOwned(ctx, s, id, owned)
}

// recordOwned commits the taints that Muster owns on a node, or deletes the record if there are none.
func (t *TaintSync) recordOwned(ctx context.Context, s *site.Snapshot, id roles.NodeID, owned []flags.Taint) error {
	key := roles.TaintsKey(id)
	value, err := roles.EncodeRecord(roles.Taints{Owned: flags.FormatTaints(owned)})
	if err != nil {
		return err
	}
	txn := site.IfUnchanged(s.View, key).Set(key, value)
	if len(owned) == 0 {
		txn = site.IfUnchanged(s.View, key).Delete(key)
	}
	if _, err := t.Ledger.Propose(ctx, txn); err != nil {
		return fmt.Errorf("record the taints of %s: %w", t.NodeName(id), err)
	}
	return nil
}

// siteTaints returns a request with the taints that the site's configuration gives workers. During a rollout a worker
// may have either revision, so only the taints in both are required.
func (t *TaintSync) siteTaints(s *site.Snapshot) (admin.TaintRequest, error) {
	c := s.Configuration
	if c.Target == "" {
		return admin.TaintRequest{Known: t.WorkerTaints, Required: t.WorkerTaints}, nil
	}
	var revisions [2][]flags.Taint
	for i, slot := range []string{c.Target, cmp.Or(c.LastGood, c.OtherSlot())} {
		doc, err := t.Secrets.Configuration(s.View, slot, false)
		if err != nil {
			return admin.TaintRequest{}, err
		}
		if doc.Text == nil {
			return admin.TaintRequest{}, errors.New("the site's configuration has not been encrypted for this node yet")
		}
		revisions[i] = config.WorkerTaintsIn(doc.Text)
	}
	known := slices.Concat(revisions[0], revisions[1])
	required := slices.DeleteFunc(revisions[0], func(taint flags.Taint) bool { return !slices.Contains(revisions[1], taint) })
	return admin.TaintRequest{Known: known, Required: required}, nil
}
