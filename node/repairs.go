package node

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/upgrade/datadisk"
)

// sparedFiles are the files in the state directory that neither the ledger nor a peer can replace.
var sparedFiles = []string{identity.File, network.IDFile, standaloneTokenFile, kubernetes.DataMarkerFile, datadisk.RecordFile}

// RestoreState replaces the damaged files of a state directory with their spares. Call it before [New].
func RestoreState(dir string) (err error) {
	for _, name := range sparedFiles {
		err = errors.Join(err, repair.SpareOf(filepath.Join(dir, name)).Restore(repair.Journal{Dir: dir}))
	}
	return err
}

// keepSpares replaces missing, damaged and outdated spares. Nothing else may write the files meanwhile.
func keepSpares(dir string) (err error) {
	for _, name := range sparedFiles {
		spare := repair.SpareOf(filepath.Join(dir, name))
		if content, readErr := os.ReadFile(spare.File); readErr == nil {
			err = errors.Join(err, spare.Keep(content))
		}
	}
	return err
}

// repairController reports the repairs in the journal, some of which precede the agent's start.
type repairController struct {
	controller.Env

	journal repair.Journal
	guard   trial.Guard
	events  *eventLog
}

func (a *Agent) repairController() *repairController {
	return &repairController{
		Env: a.env(), journal: repair.Journal{Dir: a.opts.StateDir}, events: a.events,
		guard: trial.Guard{Dir: a.opts.OEMDir, StateDir: a.opts.StateDir, Store: a.configStore, Load: configNode{a}.Load},
	}
}

// Reconcile implements [controller.Reconciler].
func (r *repairController) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	var all condition.List
	for _, record := range r.journal.Recent() {
		when := record.Time.UTC().Format(time.DateTime)
		cause := sanitize.Line(record.Cause)
		c := condition.StateRepaired.New("subject", record.Subject, "time", when, "cause", cause)
		all = append(all, c)
		message := "the node repaired " + record.Subject + " at " + when + " UTC"
		if !slices.ContainsFunc(r.events.list(), func(e api.Event) bool { return e.Message == message }) {
			r.Log.Warn("repaired damaged state", "reason", cause)
			r.Event("state-corrupt", message, cause, c)
		}
	}
	return controller.Result{Conditions: all}, r.guard.Keep(ctx)
}
