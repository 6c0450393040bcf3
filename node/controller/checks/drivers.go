package checks

import (
	"context"
	"time"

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

// Info implements [controller.Controller].
func (*Drivers) Info() controller.Info {
	return controller.Info{
		Name: "drivers", Scope: controller.Machine, Period: time.Minute, MinInterval: controller.ProbeInterval,
		Description: "Reports network and storage controllers that have no driver.",
	}
}

// Reconcile lists the controllers. It keeps the last result while udev is busy.
func (d *Drivers) Reconcile(context.Context, *site.Snapshot) (condition.List, error) {
	found, known := d.Host.DriverlessControllers()
	if !known {
		return d.warnings, nil
	}
	var warnings condition.List
	for _, c := range found {
		warnings = append(warnings, condition.DriverMissing.New("kind", c.Kind, "id", c.ID, "address", c.Address))
	}
	d.warnings = warnings
	return warnings, nil
}

// DriverlessControllers implements [DriverHost].
func (Linux) DriverlessControllers() ([]host.PCIController, bool) {
	return host.DriverlessControllers("/")
}
