package checks

import (
	"context"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

const (
	// maxFailedUnits keeps a template unit with many instances from burying the node's other conditions.
	maxFailedUnits = 10
	unitsTimeout   = 10 * time.Second
)

// Units reports failed systemd units. They fail no check: only the image or the site knows which of them matter, and
// says so in the stage muster.check.
type Units struct{ warnings condition.List }

// Reconcile lists the failed units. It keeps the last result while systemd does not respond.
func (u *Units) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, unitsTimeout)
	defer cancel()
	if table, err := host.Systemctl(ctx, "list-units", "--state=failed", "--plain", "--full", "--no-legend"); err == nil {
		u.warnings = nil
		for row := range strings.Lines(table) {
			if columns := strings.Fields(row); len(columns) > 0 && len(u.warnings) < maxFailedUnits {
				u.warnings = append(u.warnings, condition.UnitFailed.New("unit", columns[0]))
			}
		}
	}
	return controller.Result{Conditions: u.warnings}, nil
}
