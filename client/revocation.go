package client

import (
	"slices"

	"github.com/muster-edge/muster/api"
)

// Without returns a copy of a site file in which the nodes with these IDs are revoked.
func Without(site api.Site, ids ...string) api.Site {
	site.Revoked = slices.Compact(slices.Sorted(slices.Values(slices.Concat(site.Revoked, ids))))
	site.Members = slices.DeleteFunc(slices.Clone(site.Members), func(m api.SiteMember) bool {
		return slices.Contains(site.Revoked, m.ID)
	})
	return site
}

// Unpin revokes nodes in a site file, and returns it. No command dials or pins them afterwards.
func (cfg Config) Unpin(name string, ids ...string) (api.Site, error) {
	site, err := cfg.PinnedSite(name)
	if err != nil {
		return site, err
	}
	for _, other := range cfg.sitesMentioning(ids) {
		if other.ID != site.ID && slices.ContainsFunc(ids, func(id string) bool { return isMember(other, id) }) {
			return site, refusedError("that is a node of site %s. Nothing was changed", other.Name)
		}
	}
	site = Without(site, ids...)
	return site, cfg.SaveSite(site)
}

// RevocationConnection returns a connection to a node of site, or to a master if node is "". Pass the result of
// [Without], so that it never dials a stolen machine. It ignores conflicts, so send it no secret.
func (cfg Config) RevocationConnection(site api.Site, node string) *Connection {
	return &Connection{config: cfg, site: site.Name, node: node, mastersOnly: node == "", candidate: &site}
}
