package checks

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

const (
	// requestsPerProbe is how many requests a port must answer. They reach different replicas.
	requestsPerProbe = 6
	// maxProbedEndpoints limits the pods that are asked directly after a failure.
	maxProbedEndpoints = 8
)

// Requester sends an application's requests the way that its clients do. Checks and trials use the same one.
type Requester struct {
	Cluster interface {
		Endpoints(context.Context, netprobe.Backend) ([]k3s.Endpoint, error)
	}
}

// Send returns a response for each port.
func (r Requester) Send(ctx context.Context, s *site.Snapshot, ports []netprobe.Port) []health.Response {
	return inParallel(ports, func(p netprobe.Port) health.Response { return r.send(ctx, s, p) })
}

func inParallel[In, Out any](all []In, do func(In) Out) []Out {
	results := make([]Out, len(all))
	var running sync.WaitGroup
	for i, one := range all {
		running.Go(func() { results[i] = do(one) })
	}
	running.Wait()
	return results
}

func (r Requester) send(ctx context.Context, s *site.Snapshot, p netprobe.Port) (response health.Response) {
	// Charts declare unused ports, and a NetworkPolicy may close any. So an internal one fails only by its response.
	mustAnswer := p.IsDeclared || p.IsPublished()
	address := addressOf(s, p)
	switch {
	case p.IsDeclared && (p.Invalid != "" || !address.IsValid()):
		reason := cmp.Or(p.Invalid, "its status has only host names, or loopback or link-local addresses")
		return health.Response{Problem: condition.ProbeRefused.New("object", p.Name, "reason", reason)}
	case !address.IsValid(), !mustAnswer && p.Scheme == "":
		return response
	}
	certificate, err := netprobe.Host.Probe(ctx, address, p)
	end := time.Now().Add(netprobe.Timeout / 2) // a slow server gets fewer requests
	for sent := 1; mustAnswer && sent < requestsPerProbe; sent++ {
		if err == nil && time.Now().Before(end) {
			certificate, err = netprobe.Host.Probe(ctx, address, p)
		}
	}
	switch {
	case err == nil:
		if certificate != nil && netprobe.ExpiresSoon(certificate) {
			response.Warning = condition.ServiceCertificateExpiring.New("service", p, "time", certificate.NotAfter.Format(time.RFC3339))
		}
	case errors.Is(err, netprobe.ErrCertificate):
		response.Problem = condition.ServiceCertificateInvalid.New("service", p, "error", err)
	case !mustAnswer && !errors.Is(err, netprobe.ErrStatus):
	case address == s.State.Policy.VIP && pingVIP(ctx, address) != nil:
		// No application causes that, and the virtual IP has its own check. The nodes serve the same ports.
		withoutVIP := *s
		withoutVIP.State.Policy.VIP = netip.Addr{}
		return r.send(ctx, &withoutVIP, p)
	default:
		return r.diagnose(ctx, p, err)
	}
	return response
}

// addressOf returns where a client sends a port's requests, or the zero address if that is unknown or not allowed.
func addressOf(s *site.Snapshot, p netprobe.Port) netip.Addr {
	if !p.IsPublished() {
		return p.ClusterIP
	}
	isOnMasters := len(p.Addresses) == 0
	var ofNode netip.Addr
	for _, address := range p.Addresses {
		switch id := nodeWith(s, address); {
		case !address.IsGlobalUnicast(): // whoever may write a status must not reach this node's own services
		case id == "":
			return address // a load balancer's own
		case s.IsOnline(id) || !ofNode.IsValid():
			ofNode = address
			fallthrough
		default:
			isOnMasters = isOnMasters || s.State.Roles[id].IsMaster()
		}
	}
	if isOnMasters && reachesVIP(s) {
		return s.State.Policy.VIP
	}
	if len(p.Addresses) == 0 && (p.IsNodePort || p.IsDeclared) {
		return s.EtcdHost(s.Self) // the Node's address
	}
	return ofNode
}

// nodeWith returns the member that has an address, or "".
func nodeWith(s *site.Snapshot, address netip.Addr) roles.NodeID {
	for id, meshAddress := range s.State.Addresses {
		if f, _ := s.Facts(id); address == meshAddress || slices.Contains(f.LANAddresses(), address) {
			return id
		}
	}
	return ""
}

// diagnose sends a request that has failed to each pod behind the port.
func (r Requester) diagnose(ctx context.Context, p netprobe.Port, failure error) (response health.Response) {
	pods, err := r.Cluster.Endpoints(ctx, p.Backend)
	if err != nil || p.Backend.Service == "" {
		return health.Response{Problem: condition.ServiceFailing.New("service", p, "error", failure)}
	}
	pods = pods[:min(len(pods), maxProbedEndpoints)]
	errs := inParallel(pods, func(pod k3s.Endpoint) error {
		direct := netprobe.Port{Number: pod.Address.Port(), Host: p.Host, Path: p.Path, IsDeclared: p.IsDeclared}
		if p.Scheme != "" {
			direct.Scheme = cmp.Or(p.Backend.Scheme, "http")
		}
		_, err := netprobe.Host.Probe(ctx, pod.Address.Addr(), direct)
		return err
	})
	var failing []string
	// A NetworkPolicy may keep this node from pods that work, so a pod's own error response is the better evidence.
	isResponse := func(err error) bool { return errors.Is(err, netprobe.ErrStatus) }
	hasResponse := slices.ContainsFunc(errs, isResponse)
	for i, pod := range pods {
		if hasResponse && !isResponse(errs[i]) {
			errs[i] = nil
		}
		if errs[i] != nil {
			failing = append(failing, pod.Pod)
			response.FailingOn = append(response.FailingOn, pod.Node)
		}
	}
	switch {
	case len(pods) == 0:
		response.Problem = condition.ServiceWithoutPods.New("service", p, "namespace", p.Backend.Namespace, "name", p.Backend.Service)
	case len(failing) > 0:
		response.Problem = condition.PodsFailRequests.New("service", p, "failing", len(failing), "total", len(pods),
			"namespace", p.Backend.Namespace, "pod", failing[0], "error", cmp.Or(errs...))
	case errors.Is(failure, netprobe.ErrStatus): // from an Ingress controller, or from pods that fail only some requests
		response.Problem = condition.ServiceFailing.New("service", p, "error", failure)
	default:
		response.Problem = condition.ServiceNotForwarded.New("service", p, "error", failure)
	}
	return response
}
