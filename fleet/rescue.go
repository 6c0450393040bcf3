package fleet

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/sanitize"
)

// maxRescues limits the machines in rescue mode that are called for one site.
const maxRescues = 16

// RescueRow is a node in rescue mode.
type RescueRow struct {
	ID       string `json:"id"`
	Hostname string `json:"hostname"`
	api.Rescue
	// Source is the address from which the machine connects, according to the relay.
	Source netip.Addr `json:"source,omitzero"`
}

// withRescues adds the machines in rescue mode to a row. A relay's word is not enough, so each one must respond.
func (t *Table) withRescues(ctx context.Context, row Row, site api.Site, listed []client.Rescue) Row {
	found := make([]RescueRow, min(len(listed), maxRescues))
	var calls sync.WaitGroup
	for i := range found {
		calls.Go(func() {
			r := listed[i]
			if status, err := t.config.RescueStatus(ctx, site, r); err == nil {
				status.State = api.RescueState(fmt.Sprintf("%.32s", sanitize.Line(string(status.State))))
				status.Reason = fmt.Sprintf("%.400s", sanitize.Line(status.Reason))
				found[i] = RescueRow{ID: r.Member.ID, Hostname: r.Member.Hostname, Rescue: status, Source: r.Source}
			}
		})
	}
	calls.Wait()
	row.Rescues = slices.DeleteFunc(found, func(r RescueRow) bool { return r.ID == "" })
	if len(row.Rescues) == 0 || row.State == StateConflict {
		return row
	}
	var reasons []string
	for _, r := range row.Rescues {
		reasons = append(reasons, r.Hostname+": "+r.Reason, rescueRemedy(site, r))
	}
	if row.State != StateOffline { // a compromised worker must not hide the site's own problem
		reasons = append(reasons, row.Reason)
	}
	row.State = StateRescue
	row.Reason = strings.TrimSpace(strings.Join(reasons, " "))
	return row
}

// rescueRemedy is written by the laptop, because a stolen disk must not choose the commands that an admin pastes.
func rescueRemedy(site api.Site, r RescueRow) string {
	login := condition.OnNode.Run("muster ssh --rescue")
	remedy := condition.Advise("Log in with %s.", login)
	hasOtherMaster := slices.ContainsFunc(site.Members, func(m api.SiteMember) bool { return m.Master && m.ID != r.ID })
	if r.State == api.RescueAgentDown && hasOtherMaster {
		remedy = condition.Advise("Log in with %s. If other nodes have its data, %s erases it and adds it again.",
			login, condition.OnNode.Run("muster os reset"))
	}
	return condition.Reader{Site: site.Name}.Remedy(remedy, r.Hostname).Text
}
