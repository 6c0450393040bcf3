package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/roles"
)

const (
	// inspectionTTL is how long a connection relies on an inspection. The web UI and kubectl keep theirs for hours.
	inspectionTTL = 30 * time.Second
	// absentTimeout limits the wait for a master that no relay lists, and for relays that the connection does not use.
	// A site must be manageable without either.
	absentTimeout = 2 * time.Second
	// replicationGrace is how long a master with quorum may take to learn of a change of roles.
	replicationGrace = time.Second
)

var (
	// ErrConflict means that machines contradict a site's pins: they report another site ID or a generation that no
	// admin has confirmed, or they are cloned or revoked. Quorum settles none of that, because a thief can have it too.
	ErrConflict = errors.New("the site's identity is in doubt")
	// errRival is a conflict that only a machine with the token causes, while the pinned ones are as they should be.
	errRival = fmt.Errorf("%w", ErrConflict)
)

// Inspection compares the machines that respond for a site with its pins.
type Inspection struct {
	// Summary is from the best pinned node. Its IsMaster is from the pins, because any node can claim that.
	Summary api.Summary
	// PinChanges and HasNewToken are what a pinned master with quorum reports beyond the pins. They are no conflict.
	PinChanges  []string
	HasNewToken bool
	// NonMembers have the site's token, but are neither pinned nor members according to that node.
	NonMembers []Claim

	conflict error
	// isOutranked is set if another node has a better standing than the connected one.
	isOutranked bool
}

// Inspect calls an accepted site, if it responds within dialTimeout. [ErrConflict] takes precedence over other errors.
// The result may be partly set despite an error.
func (cfg Config) Inspect(
	ctx context.Context, site api.Site, presence Presence, dialTimeout time.Duration,
) (Inspection, error) {
	c := &Connection{config: cfg, site: site.Name}
	defer c.Close()
	dialCtx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	err := c.connect(dialCtx)
	if c.host == nil {
		return Inspection{}, err
	}
	if err == nil && (c.answer.at.IsZero() || c.answer.err != nil) {
		c.answer = c.ask(ctx, c.answer.node, nodeDialTimeout)
		err = c.answer.err
	}
	found := c.inspect(ctx, site, presence, nodeDialTimeout)
	return found, cmp.Or(found.conflict, err)
}

// inspect asks the other machines, and compares their answers and that of the connected node with the pins.
func (c *Connection) inspect(ctx context.Context, site api.Site, presence Presence, timeout time.Duration) Inspection {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	listed, _ := presence.Machines(site)
	unpinned := slices.DeleteFunc(slices.Clone(listed), func(m relay.Machine) bool { return isMember(site, m.ID.String()) })
	var claims []Claim
	var calls sync.WaitGroup
	calls.Go(func() { claims = c.config.claims(ctx, site, unpinned) })
	answers := c.askPinned(ctx, site, listed)
	if findSplit(site, answers) != nil && process.Sleep(ctx, replicationGrace) == nil {
		for i, a := range answers {
			if again := c.ask(ctx, a.node, answerTimeout); again.err == nil && again.file.ID != "" {
				answers[i] = again
			}
		}
		c.answer = answers[0]
	}
	own := c.answer
	denied := c.deniedNodes(ctx, site, presence, answers)
	calls.Wait()

	found := Inspection{Summary: own.summary, conflict: cmp.Or(
		findRevoked(site, answers, denied), c.config.findForeign(site, answers), findClone(site, answers, listed),
		findSplit(site, answers), c.config.findRival(site, claims),
	)}
	found.Summary.IsMaster = own.Master
	found.isOutranked = slices.ContainsFunc(answers, func(a answer) bool { return a.standing(site) > own.standing(site) })
	if own.file.ID != "" && own.standing(site) == standingWithQuorum {
		found.PinChanges = pinChanges(site, own.file)
		found.HasNewToken = hasNewToken(site, own.file)
	}
	if found.conflict == nil {
		found.NonMembers = slices.DeleteFunc(claims, func(c Claim) bool { return isMember(own.file, c.ID.String()) })
	}
	return found
}

// askPinned returns the answers of the connected node, of the other masters, and of the workers that a relay lists. A
// worker registers only while it sees no master, or believes that it is one.
func (c *Connection) askPinned(ctx context.Context, site api.Site, listed []relay.Machine) []answer {
	if c.current == "" {
		return nil
	}
	others := slices.DeleteFunc(nodesOf(site), func(n node) bool {
		isUnlistedWorker := !n.Master && listingOf(listed, n.id).ID == ""
		return n.id == c.current || isUnlistedWorker
	})
	answers := make([]answer, min(len(others), 2*maxParallelDials))
	var calls sync.WaitGroup
	for i, n := range others[:len(answers)] {
		calls.Go(func() {
			timeout := answerTimeout
			if listingOf(listed, n.id).ID == "" {
				timeout = absentTimeout
			}
			dialCtx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			if c.host.Connect(dialCtx, peer.AddrInfo{ID: n.id, Addrs: slices.Concat(n.addrs, n.calls)}) == nil {
				answers[i] = c.ask(ctx, n, answerTimeout)
			}
		})
	}
	calls.Wait()
	return append([]answer{c.answer}, slices.DeleteFunc(answers, func(a answer) bool { return a.id == "" })...)
}

// listingOf returns the machine with an ID, or zero.
func listingOf(listed []relay.Machine, id peer.ID) relay.Machine {
	if i := slices.IndexFunc(listed, func(m relay.Machine) bool { return m.ID == id }); i >= 0 {
		return listed[i]
	}
	return relay.Machine{}
}

// deniedNodes returns the nodes that have answered although a relay denies them, each with that relay's HOST:PORT. An
// old checkout still pins a revoked node, which may have given it a direct address.
func (c *Connection) deniedNodes(ctx context.Context, site api.Site, presence Presence, answers []answer) map[peer.ID]string {
	denied := map[peer.ID]string{}
	for _, spec := range usedRelays(site) {
		var unlisted []peer.ID
		for _, a := range answers {
			if m := listingOf(presence[spec].machines, a.id); m.ID == "" || m.Error != "" {
				unlisted = append(unlisted, a.id)
			}
		}
		if len(unlisted) == 0 || presence[spec].err != nil {
			continue
		}
		ids, _ := c.relays.client.Denied(ctx, spec, unlisted) // a site must be manageable without its relays
		for _, id := range ids {
			denied[id] = relayAddress(spec)
		}
	}
	return denied
}

// findRevoked looks for a revocation that either the pins or the site lack. A master or a relay that lies about one can
// block changes, but cannot direct them to another machine.
func findRevoked(site api.Site, answers []answer, denied map[peer.ID]string) error {
	for _, a := range answers {
		accuser := "relay " + denied[a.id]
		i := slices.IndexFunc(answers, func(b answer) bool {
			return b.standing(site) >= standingNoQuorum && slices.Contains(b.file.Revoked, a.ID)
		})
		if i >= 0 {
			accuser = answers[i].Hostname
		}
		if i >= 0 || denied[a.id] != "" {
			return refusedError("%w: %.64s says that %.64s is revoked, but that node is pinned and responds. Run "+
				"`git pull`, or find out which machine was stolen and revoke it. If a relay lies, drop it from p2p.relays",
				ErrConflict, accuser, a.Hostname)
		}
	}
	for _, id := range site.Revoked { // the site would encrypt new secrets to it. Other masters may only lag.
		if len(answers) > 0 && answers[0].standing(site) >= standingNoQuorum && isMember(answers[0].file, id) {
			return refusedError("%w: a revoked node is still a member. Repeat `muster --site %s node revoke %.64s`",
				ErrConflict, site.Name, id)
		}
	}
	return nil
}

// findSplit looks for two pinned masters that each go on without the other.
func findSplit(site api.Site, answers []answer) error {
	for _, a := range answers {
		for _, b := range answers {
			if a.excludes(site, b) {
				return refusedError("%w: %.64s says that %.64s is no longer a master, but that node responds and disagrees. "+
					"Find out which machine was stolen or replaced, and run `muster --site %s node revoke NODE`",
					ErrConflict, a.Hostname, b.Hostname, site.Name)
			}
		}
	}
	return nil
}

// excludes reports whether a is a master that denies the pinned master b what b claims: membership, or a part in the
// quorum. b needs no quorum for the former, because a thief can win the witness's vote while the real master is off.
//
// Two cases are harmless. A master with a worse standing than b may have missed that b joined. A node that knows of
// its own removal follows the same ledger as a.
func (a answer) excludes(site api.Site, b answer) bool {
	isCredible := isMaster(a.file, a.ID) && a.standing(site) >= max(standingNoQuorum, b.standing(site))
	claimsMembership := isMember(b.file, b.ID) || b.standing(site) >= standingNoQuorum
	deniesMembership := b.Master && claimsMembership && !isMember(a.file, b.ID)
	deniesQuorum := b.standing(site) == standingWithQuorum && !isMaster(a.file, b.ID)
	return isCredible && (deniesMembership || deniesQuorum)
}

func (cfg Config) findForeign(site api.Site, answers []answer) error {
	if i := slices.IndexFunc(answers, func(a answer) bool { return a.standing(site) == standingForeign }); i >= 0 {
		return cfg.foreignError(site, answers[i])
	}
	return nil
}

func (cfg Config) foreignError(site api.Site, a answer) error {
	return refusedError("%w: %s. If that is your work, run `%s`. If a machine was stolen, run "+
		"`muster --site %s node revoke NODE`", ErrConflict, describeForeign(site, a), cfg.ReplaceCommand(site.Name), site.Name)
}

func (cfg Config) findRival(site api.Site, claims []Claim) error {
	for _, claim := range claims {
		if a := claim.answer(); claim.IsFromMaster() && a.standing(site) == standingForeign {
			return refusedError("%w: %s, and has the token. If you reinstalled the site, run `%s`. "+
				"Otherwise revoke the stolen node, or rotate the token",
				errRival, describeForeign(site, a), cfg.ReplaceCommand(site.Name))
		}
	}
	return nil
}

func describeForeign(site api.Site, a answer) string {
	if a.ledger().ID != site.ID {
		return fmt.Sprintf("%.64s reports another site ID", a.Hostname)
	}
	return fmt.Sprintf("%.64s reports a recovery that no admin has confirmed (generation %s)",
		a.Hostname, generations.Format(a.ledger().Generation))
}

// findClone looks for two machines with the identity of a pinned node.
func findClone(site api.Site, answers []answer, listed []relay.Machine) error {
	seesAllNodes := slices.ContainsFunc(answers, func(a answer) bool {
		return a.standing(site) == standingWithQuorum && a.summary.Ready >= a.summary.Nodes
	})
	for _, m := range listed {
		if isMember(site, m.ID.String()) && m.Duplicate.IsValid() {
			return duplicateError(site, m, m.Duplicate.String())
		}
		// A relay sees only the copy of a worker. It is cut off somewhere else, while a master sees all nodes.
		isCutOffWorker := slices.ContainsFunc(answers, func(a answer) bool {
			return a.id == m.ID && !a.Master && a.isCutOff()
		})
		isAtSite := slices.ContainsFunc(listed, func(other relay.Machine) bool {
			return other.Source == m.Source && isMaster(site, other.ID.String())
		})
		if seesAllNodes && isCutOffWorker && !isAtSite {
			return duplicateError(site, m, "the site")
		}
	}
	return nil
}

func (a answer) isCutOff() bool { return a.err == nil && !a.summary.Quorum }

func duplicateError(site api.Site, m relay.Machine, otherPlace string) error {
	name := cmp.Or(memberOf(site, m.ID.String()).Hostname, m.ID.String())
	return refusedError("%w: two machines have the identity of %.64s, at %s and at %s. A disk or VM was cloned. "+
		"Reset the copy, or if it is not yours, revoke the node", ErrConflict, name, m.Source, otherPlace)
}

// beforeChange refuses a request during a conflict, unless it withdraws a key, which needs no secret.
func (c *Connection) beforeChange(ctx context.Context, name string, route api.Route) error {
	if name == api.RemoveUser.Route || name == api.Revoke.Route {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.clear(ctx)
	mayCarrySecret := route.Level == roles.LevelAdmin && name != api.ShutDown.Route
	replacesToken := slices.Contains([]string{api.RotateToken.Route, api.RotateTokenOnce.Route, api.GetToken.Route}, name)
	switch {
	case errors.Is(err, errRival) && replacesToken:
		return nil
	case errors.Is(err, errUnpinned) && !mayCarrySecret:
		return nil
	}
	return err
}

// CheckConflict returns the error with which the connection would refuse a change, such as [ErrConflict].
func (c *Connection) CheckConflict(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.clear(ctx)
}

// clear returns nil if the connected node may get secrets. It requires c.mu.
func (c *Connection) clear(ctx context.Context) error {
	site, err := c.siteFile()
	if err != nil {
		return err
	}
	if !isMember(site, c.current.String()) && c.current != c.reported { // another command has unpinned it
		c.disconnect()
	}
	if err := c.ensureConnected(ctx); err != nil {
		return err
	}
	if !isMember(site, c.current.String()) && c.current == c.reported {
		return c.config.unpinnedError(c.site)
	}
	if c.answer.ledger().ID == "" || time.Since(c.answer.at) >= inspectionTTL {
		c.answer = c.ask(ctx, c.answer.node, masterDialTimeout)
	}
	if err := c.config.checkSpeaksFor(site, c.answer); err != nil && c.mastersOnly {
		c.disconnect()
		return err
	}
	if time.Since(c.inspectedAt) >= inspectionTTL {
		presence, err := c.presence(ctx, site)
		if err != nil {
			return err
		}
		c.inspection = c.inspect(ctx, site, presence, masterDialTimeout)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		c.inspectedAt = time.Now()
	}
	// A stolen master could claim quorum to be chosen, and then withdraw that claim to avoid a conflict.
	if c.inspection.isOutranked && c.mastersOnly {
		c.disconnect()
		return cmp.Or(c.inspection.conflict, fmt.Errorf("%w: the quorum has moved to another master. Try again", api.ErrNoAgent))
	}
	c.hasCleared = c.hasCleared || c.inspection.conflict == nil
	return c.inspection.conflict
}

// disconnect makes the next request choose a node again. It also ends the idle streams that a client would reuse.
func (c *Connection) disconnect() {
	if c.host != nil && c.current != "" {
		c.host.Disconnect(c.current)
	}
	c.current = ""
}

func (c *Connection) presence(ctx context.Context, site api.Site) (Presence, error) {
	filter := relay.Filter{Tags: tagsOf(site)[:1]} // a change of every site would otherwise list the fleet for each
	for _, n := range nodesOf(site) {
		if len(filter.IDs) < relay.MaxCallers {
			filter.IDs = append(filter.IDs, n.id)
		}
	}
	timeout := absentTimeout
	if c.relays.hasAccepted() {
		timeout = nodeDialTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return c.config.presence(ctx, filter, site)
}
