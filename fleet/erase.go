package fleet

import (
	"context"
	"fmt"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
)

// Erasure is what erasing the machines of one site involves.
type Erasure struct {
	// Nodes are the hostnames. The workers come first, because they are reached through the masters.
	Nodes []string
	// LastBackup is that of the application, or zero if the site reports none.
	LastBackup time.Time
}

// PlanErasure asks a site for its machines. It fails if they may be those of another site, and changes nothing.
func (d *Directory) PlanErasure(ctx context.Context, cfg client.Config, name string) (e Erasure, _ error) {
	connection := cfg.MasterConnection(name)
	defer connection.Close()
	master := connection.Client()
	defer master.Close()
	live, err := api.Call(ctx, master, api.GetSite, nil)
	if err == nil {
		err = connection.CheckConflict(ctx)
	}
	if err != nil {
		return e, fmt.Errorf("%w. Nothing was erased", err)
	}
	for _, s := range d.Sites() {
		if s.Name != name && s.ID == live.ID { // a copied site file must not erase a shop that is open
			return e, exit(api.ExitRefused, "the machines of "+name+" are those of "+s.Name+". Nothing was erased")
		}
	}
	summary, err := api.Call(ctx, master, api.GetSummary, nil)
	if err != nil {
		return e, fmt.Errorf("%w. Nothing was erased", err)
	}
	e.LastBackup = summary.Health.LastBackup
	for _, m := range live.Members {
		if m.Master {
			e.Nodes = append(e.Nodes, m.Hostname)
		} else {
			e.Nodes = slices.Insert(e.Nodes, 0, m.Hostname)
		}
	}
	return e, nil
}

// Describe says what is lost.
func (e Erasure) Describe() string {
	backup := "The site reports no backup of its application."
	if !e.LastBackup.IsZero() {
		age := duration.HumanDuration(max(0, time.Since(e.LastBackup)))
		backup = "The application's last backup is " + age + " old, and any newer data is lost."
	}
	return "It erases " + JoinNames(e.Nodes) + ", which cannot be undone. " + backup
}
