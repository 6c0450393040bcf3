package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// revocationPlanTimeout limits how long a site that does not answer can delay the unpinning.
const revocationPlanTimeout = 45 * time.Second

// remoteRevocation is `muster --site NAME node revoke`. Neither the site's state nor an invalid overlay
// keeps it from unpinning a node.
type remoteRevocation struct {
	*Revocation
	config client.Config
	dir    *fleet.Directory
	site   api.Site // as it was pinned before
}

func revokeRemotely(shared *Revocation, names []string) (err error) {
	r := remoteRevocation{Revocation: shared}
	siteName, via := cmdutil.Target(r.command)
	if r.config, r.dir, err = fleetutil.OpenDirectory(); err != nil {
		return err
	}
	if r.site, err = r.config.PinnedSite(siteName); err != nil {
		return err
	}
	for _, name := range names {
		m, err := client.FindNode(r.site, name)
		if err != nil && !errors.Is(err, client.ErrUnknownNode) {
			return err
		}
		if id, isID := identity.Parse(name); isID {
			m.ID = id.String()
		}
		// Until the site says otherwise, only a pinned worker is known not to have been a master.
		r.Nodes = append(r.Nodes, revokedNode{ID: m.ID, Hostname: cmp.Or(m.Hostname, name), hasClusterKeys: m.Master || err != nil})
	}
	rest := client.Without(r.site, r.ids()...)
	if _, err := client.FindNode(rest, via); via != "" && err != nil {
		return cmdutil.UsageError(errors.New("--node must name a pinned node that is not being revoked"))
	}
	connection := r.config.RevocationConnection(rest, via)
	defer connection.Close()
	r.client = connection.Client()
	defer r.client.Close()
	if err := cmp.Or(r.planNodes(), r.command.Context().Err()); err != nil {
		return cmdutil.WrapInterrupted(err, "nothing was changed")
	}
	if err := fleet.RefuseUserKeys(r.dir.UserKeys(), r.ids()); err != nil {
		return err
	}
	r.addAdvice(rest)
	if proceed, err := r.ask(); !proceed {
		return err
	}
	return r.run()
}

func (r remoteRevocation) ids() (all []string) {
	for _, n := range r.Nodes {
		all = append(all, n.ID)
	}
	return all
}

// planNodes adds what the site knows about the nodes. It needs the site only for one that is not pinned.
func (r remoteRevocation) planNodes() error {
	ctx, cancel := context.WithTimeout(r.command.Context(), revocationPlanTimeout)
	defer cancel()
	live, err := api.Call(ctx, r.client, api.GetSite, nil)
	if err != nil {
		if i := slices.Index(r.ids(), ""); i >= 0 {
			return fmt.Errorf("%.64q is not pinned, so give its ID. The site cannot look it up: %w", r.Nodes[i].Hostname, err)
		}
		return nil
	}
	if me, err := api.Call(ctx, r.client, api.GetMe, nil); err == nil && me.Role != roles.LevelAdmin {
		return cmdutil.RefusedError(fmt.Errorf("only an admin can revoke a node, and %s has the role %s", me.Name, me.Role))
	}
	for i := range r.Nodes {
		if err := r.planNode(ctx, &r.Nodes[i], live); err != nil {
			return err
		}
	}
	return nil
}

// planNode never lets the site choose which pinned node is meant.
func (r remoteRevocation) planNode(ctx context.Context, n *revokedNode, live api.Site) error {
	isPinned := func(id string) bool { _, err := client.FindNode(r.site, id); return err == nil }
	isNamesake := func(m api.SiteMember) bool { return m.Hostname == n.Hostname && m.ID != n.ID }
	isGivenByID := slices.Contains(r.command.Flags().Args(), n.ID)
	plan, err := r.plan(ctx, cmp.Or(n.ID, n.Hostname))
	_, isFound := identity.Parse(plan.ID)
	switch {
	case n.ID == "" && isPinned(plan.ID), n.ID != "" && !isGivenByID && slices.ContainsFunc(live.Members, isNamesake):
		return cmdutil.UsageError(fmt.Errorf("the site and its pins disagree about which node is %.64q. Use its ID", n.Hostname))
	case isFound:
		if !isPinned(n.ID) {
			n.Hostname = fleet.Shorten(plan.Hostname)
		}
		*n = revokedNode{cmp.Or(n.ID, plan.ID), n.Hostname, plan.Volumes, plan.hasClusterKeys}
	case !isPinned(n.ID) && !slices.Contains(r.site.Revoked, n.ID):
		return cmp.Or(err, errors.New("the site has reported an invalid ID"))
	}
	if err != nil {
		cmdutil.Warnf(r.command, "the site cannot revoke %s yet: %v", n.Hostname, err)
	}
	return nil
}

// addAdvice adds what only the laptop knows to the plan. rest is the site file without the nodes.
func (r remoteRevocation) addAdvice(rest api.Site) {
	if r.dir.HasBase() {
		r.fleetSite = rest.Name
	}
	var err error
	if r.Secrets, err = r.dir.Secrets(rest); err != nil {
		cmdutil.Warnf(r.command, "the list of secrets is incomplete: %v", err)
	}
	if !slices.ContainsFunc(rest.Members, func(m api.SiteMember) bool { return m.Master }) {
		r.confirm.RequireWord(rest.Name)
		r.Rebuild = fmt.Sprintf("No pinned master is left, so the cluster must be rebuilt. %s If the site does have "+
			"another master, run `%s` instead, and repeat this command.", r.howToRebuild(), r.config.ReplaceCommand(rest.Name))
	}
	for _, name := range r.dir.LocalWitnesses(rest) {
		r.Notes = append(r.Notes, fmt.Sprintf("The local witness %s is not told. Run `muster relay sync %[1]s` on its LAN.", name))
	}
}

// run withdraws this laptop's trust, then that of the relays, and then that of the site.
func (r remoteRevocation) run() error {
	c, name := r.command, r.site.Name
	rest, err := r.config.Unpin(name, r.ids()...)
	if err != nil {
		return err
	}
	fmt.Fprintf(c.ErrOrStderr(), "Unpinned in %s.\n", client.SiteFile(name))
	var tokenErr, siteErr error
	if len(rest.Revoked) > len(r.site.Revoked) {
		tokenErr = fleet.DiscardToken(r.config, name)
	}
	relayErr := r.deny()
	if len(rest.Members) > 0 {
		siteErr = r.revokeAtSite()
	}
	if siteErr != nil {
		siteErr = r.explainSiteError(siteErr)
	}
	if r.Token != "" {
		tokenErr = r.recordToken()
		if !fleetutil.SendSites(c, r.config, name) {
			relayErr = cmp.Or(relayErr, errRelaysBehind)
		}
	}
	if r.fleetSite != "" {
		r.Notes = append(r.Notes, fmt.Sprintf("Commit and push %s. Unless you rebuild, install a spare from "+
			"`muster fleet cloud-config %s --admit 7d`.", r.config.SitesDir(), name))
	}
	if err = errors.Join(tokenErr, relayErr, siteErr); err != nil {
		err = cmdutil.TimeoutError(fmt.Errorf("%w\nTo finish, repeat `muster --site %s node revoke %s`",
			err, name, strings.Join(r.ids(), " ")))
	}
	return r.report(err)
}

// explainSiteError suggests a recovery, unless the site has named volumes whose loss is not confirmed. Its Kubernetes
// then has a quorum.
func (r remoteRevocation) explainSiteError(err error) error {
	err = fmt.Errorf("the nodes are unpinned, but the site has not revoked them all: %w", err)
	volumes := r.volumes()
	if api.CheckVolumeLoss(volumes, r.loseVolumes) != nil && !slices.Contains(volumes, api.UnknownVolumes) {
		return err
	}
	return fmt.Errorf("%w\nIf it has just lost a master, allow a minute for the failover. Only if its quorum is permanently "+
		"lost, run `muster --site %s --node NAME site recover`, repeat the revocation, and then run `%s`",
		err, r.site.Name, r.config.ReplaceCommand(r.site.Name))
}

var errRelaysBehind = errors.New("not every relay has confirmed the revocation")

// deny denies the nodes at the relays and the witness.
func (r remoteRevocation) deny() error {
	var keys []api.User
	for _, n := range r.Nodes {
		keys = append(keys, api.User{ID: n.ID, Name: n.Hostname})
	}
	if err := r.dir.Deny(keys); err != nil {
		return fmt.Errorf("update %s: %w", fleet.DenyFile, err)
	}
	if !fleetutil.SendDenials(r.command, r.dir) {
		return errRelaysBehind
	}
	return nil
}

func (r remoteRevocation) recordToken() error {
	own, err := token.Parse(r.Token)
	if err != nil {
		return err
	}
	if err := r.config.RecordKey(r.site.Name, own.SiteKey()); err != nil || r.fleetSite == "" {
		return err
	}
	r.Token = ""
	desired, err := r.dir.Stored(r.site)
	if err != nil {
		return fmt.Errorf("record the new token: %w", err)
	}
	return r.dir.RecordToken(desired[0], own)
}
