package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

var errUnpinned = errors.New("the node has joined since your last login, so it gets no secrets from this computer")

func (cfg Config) unpinnedError(site string) error {
	return refusedError("%w. Run `%s` to confirm it", errUnpinned, cfg.AcceptCommand(site))
}

// checkName disconnects from a node that was selected by a name that it no longer has. Another may have it now.
func (c *Connection) checkName(ctx context.Context) error {
	if c.node == c.answer.ID {
		return nil
	}
	name := memberOf(c.ask(ctx, c.answer.node, answerTimeout).file, c.answer.ID).Hostname
	if name == "" || name == c.node {
		return nil
	}
	c.disconnect()
	return api.UsageError(fmt.Errorf("%w %.64q; it is now named %.64s", ErrUnknownNode, c.node, name))
}

// connectReported connects to the member that a pinned master knows as c.node: one that has joined, or has taken that
// name, since the last login. It pins nothing. It returns notFound if no master knows better than the pins.
func (c *Connection) connectReported(ctx context.Context, site api.Site, notFound error) error {
	master := c.config.MasterConnection(c.site)
	defer master.Close()
	if err := master.CheckConflict(ctx); errors.Is(err, ErrConflict) {
		return err
	} else if err != nil {
		return notFound
	}
	member, err := FindNode(Without(master.answer.file, site.Revoked...), c.node)
	if pinned, _ := FindNode(site, c.node); err != nil || pinned.ID == member.ID {
		return notFound
	}
	isOutdated := func(m api.SiteMember) bool { return m.ID == member.ID || m.Hostname == member.Hostname }
	site.Members = append(slices.DeleteFunc(site.Members, isOutdated), member)
	if err := c.connectTo(ctx, site); err != nil {
		return err
	}
	c.reported = c.current
	// The user's key may open other sites, to whose nodes a compromised master could direct a reset.
	if c.ask(ctx, c.answer.node, masterDialTimeout).ledger().ID != site.ID {
		c.disconnect()
		return fmt.Errorf("%w on %.64s: it does not confirm that it is a member of this site", api.ErrNoAgent, c.node)
	}
	return nil
}

// UnpinnedWarning returns a warning if a pinned master has reported masters that are not pinned, or "". This computer
// would lose the site with its pinned masters. A fleet's commands report that themselves.
func (p *ClientPool) UnpinnedWarning() string {
	site, err := p.config.Site(p.site)
	if err != nil || p.config.IsFleet() {
		return ""
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	entry, isConnected := p.entries[""]
	if !isConnected {
		return ""
	}
	names := slices.Concat(entry.connection.unpinnedMasters(site), entry.connection.masterConn.unpinnedMasters(site))
	if len(names) == 0 {
		return ""
	}
	slices.Sort(names)
	return fmt.Sprintf("this computer does not use the masters that have joined since your last login (%.200s). "+
		"Run `%s` to confirm them.", roles.JoinNames(slices.Compact(names)), p.config.AcceptCommand(p.site))
}

// unpinnedMasters returns the names of the masters that the last answer of a pinned master has, and site lacks.
func (c *Connection) unpinnedMasters(site api.Site) (names []string) {
	if !c.mu.TryLock() { // an abandoned request may still be dialling
		return nil
	}
	defer c.mu.Unlock()
	for _, m := range Without(c.answer.file, site.Revoked...).Members {
		if m.Master && !isMember(site, m.ID) && c.answer.standing(site) >= standingNoQuorum {
			names = append(names, m.Hostname)
		}
	}
	return names
}
