package settings

import (
	"context"
	"net"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/vip"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// APIProber checks that the Kubernetes API answers with a valid certificate; *admin.Cluster implements it.
type APIProber interface {
	ProbeAPI(ctx context.Context, hostPort string) error
}

// AwaitsVIP reports whether the site has changed its virtual IP, and the Kubernetes API has yet to answer there.
func AwaitsVIP(s *site.Snapshot) bool {
	policy := s.State.Policy
	isDeferred := len(s.Settings.PendingPolicy) > 0 // the policy may still have the previous address
	servesAPI := policy.Kubernetes && policy.VIP.IsValid()
	return s.Settings.VIPUnverified && !isDeferred && servesAPI
}

// verifyVIP completes a change of the virtual IP. The holder probes it, because other masters may be on another LAN.
func (c *Controller) verifyVIP(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !AwaitsVIP(s) || !s.IsMaster() {
		return controller.Result{}, nil
	}
	result := controller.Result{Next: 2 * time.Second}
	if vip.Holder(s) != s.Self || !vip.Problem(s).IsZero() {
		return result, nil
	}
	for _, m := range s.Rollout(time.Now()).Machines {
		if m.Alive && m.Master && m.Request.Kind == rollout.KindK3sRestart {
			return result, nil // the address could move to this master, which may have the old certificate
		}
	}
	if err := c.Cluster.ProbeAPI(ctx, net.JoinHostPort(s.State.Policy.VIP.String(), upstream.APIPort)); err != nil {
		result.Conditions = condition.VIPNotVerified.New("error", err).List()
		return result, nil
	}
	record, _, err := roles.Read[roles.Settings](s.View, roles.KeySettings)
	if err != nil {
		return result, err
	}
	record.Value.VIPUnverified = false
	_, err = site.Commit(ctx, c.Ledger, roles.KeySettings, record, decisions.Txn{})
	return result, err
}
