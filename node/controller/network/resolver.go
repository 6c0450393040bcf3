package network

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/site"
)

const (
	// resolverLooks and resolverAgain are between two questions: to a resolver that is as it was, and to one that is lost.
	// A question costs less than 1 kB.
	resolverLooks = 10 * time.Minute
	resolverAgain = time.Minute
	resolverTime  = 10 * time.Second
)

// Resolver finds out whether this machine's resolver answers, as it did before the image that runs.
type Resolver struct {
	// Path is of the file that is there if the resolver answered last. An image on trial does not remove it.
	Path string
	// Answers puts a question to the machine's resolver.
	Answers func(context.Context) bool
	Changed func()

	asked time.Time

	mu       sync.Mutex
	answered bool // when it was last asked
	lost     bool // it did once, and does not
}

// Tell puts into this node's facts whether its resolver answered when it was last asked.
func (r *Resolver) Tell(f *site.Facts) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f.ResolverUp = r.answered
}

// Run asks the resolver from time to time.
func (r *Resolver) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	own, _ := s.Facts(s.Self)
	err := r.look(ctx, own.Slot != "" && own.Verdict != api.VerdictGood)
	return api.OptionalMessage(r.Lost(s)), err
}

// look asks the resolver when it is time to.
func (r *Resolver) look(ctx context.Context, onTrial bool) error {
	r.mu.Lock()
	was, lost := r.answered, r.lost
	r.mu.Unlock()
	if pause := time.Since(r.asked); !r.asked.IsZero() && pause < resolverLooks && (!lost || pause < resolverAgain) {
		return nil
	}
	r.asked = time.Now()
	_, err := os.Stat(r.Path)
	answers, noted := r.Answers(ctx), err == nil
	r.mu.Lock()
	r.answered, r.lost = answers, !answers && (lost || was || noted)
	r.mu.Unlock()
	if answers != was {
		r.Changed()
	}
	switch {
	case answers && !noted:
		err = durable.WriteFile(r.Path, nil, 0o600)
	case !answers && noted && !onTrial:
		err = os.Remove(r.Path)
	default:
		return nil
	}
	if err != nil {
		return fmt.Errorf("note whether names resolve: %w", err)
	}
	return nil
}

// Lost says that this machine has lost its resolver while other machines on its LAN have theirs. Where nobody's
// answers, the LAN has no Internet, and nobody is ill. What machines behind another router have says nothing of that.
func (r *Resolver) Lost(s *site.Snapshot) string {
	own, _ := s.Facts(s.Self)
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.lost {
		return ""
	}
	var masters, workers []site.Facts
	for _, id := range s.Others {
		f, alive := s.LiveFacts(site.NodeID(id))
		switch {
		case !alive || !shareLAN(own, f):
		case s.State.Roles[site.NodeID(id)].IsMaster():
			masters = append(masters, f)
		default:
			workers = append(workers, f)
		}
	}
	hostname, resolves := resolvingPeer(masters, workers)
	if !resolves {
		return ""
	}
	return fmt.Sprintf("names do not resolve on this machine, as they did before, and do on %s: "+
		"look at /etc/resolv.conf and at the name servers in it", hostname)
}

// resolvingPeer reports whether names resolve on a LAN with these other nodes, and names one of them. The result can
// roll back an image or a configuration, and any token holder can run a worker. So workers count only on a LAN without
// another master, and only if all of them agree.
func resolvingPeer(masters, workers []site.Facts) (hostname string, resolves bool) {
	for _, f := range masters {
		if f.ResolverUp {
			return f.Hostname, true
		}
	}
	disputed := slices.ContainsFunc(workers, func(f site.Facts) bool { return !f.ResolverUp })
	if len(masters) > 0 || len(workers) == 0 || disputed {
		return "", false
	}
	return workers[0].Hostname, true
}

func shareLAN(a, b site.Facts) bool {
	return slices.ContainsFunc(a.LANs, func(lan netip.Prefix) bool {
		return lan.Contains(a.VPN.Underlay) && lan.Contains(b.VPN.Underlay)
	})
}

// AskResolver asks this machine's resolver for a name that nobody has asked for before, and that does not exist. The
// machine's own cache would answer for others: systemd-resolved's does so for two hours after the Internet is gone, but
// not on a machine that has just restarted into another image.
func AskResolver(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, resolverTime)
	defer cancel()
	_, err := net.DefaultResolver.LookupNS(ctx, strings.ToLower(rand.Text())+".root-servers.net.")
	var no *net.DNSError
	return err == nil || errors.As(err, &no) && no.IsNotFound
}
