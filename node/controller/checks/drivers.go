package checks

import (
	"context"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// DriverHost is the machine that [Drivers] checks. [Linux] implements it.
type DriverHost interface {
	// DriverlessControllers is [host.DriverlessControllers].
	DriverlessControllers() (found []host.PCIController, known bool)
}

// Drivers reports network and storage controllers without a driver.
type Drivers struct {
	Host DriverHost

	warnings condition.List
}

// Reconcile lists the controllers. It keeps the last result while udev is busy.
func (d *Drivers) Reconcile(context.Context, *site.Snapshot) (controller.Result, error) {
	if found, known := d.Host.DriverlessControllers(); known {
		d.warnings = nil
		for _, c := range found {
			d.warnings = append(d.warnings, condition.DriverMissing.New("kind", c.Kind, "id", c.ID, "address", c.Address))
		}
	}
	return controller.Result{Conditions: d.warnings}, nil
}

// DriverlessControllers implements [DriverHost].
func (Linux) DriverlessControllers() ([]host.PCIController, bool) {
	return host.DriverlessControllers("/")
}
