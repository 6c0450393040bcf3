package site

import (
	"log/slog"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// LogDecisions records each committed decision in the log and as an event of the given kind.
func LogDecisions(
	log *slog.Logger, event func(kind, desc, reason string, conditions ...condition.Condition), kind string,
	descriptions ...string,
) {
	for _, desc := range descriptions {
		log.Info("decided", "decision", desc)
		event(kind, desc, "")
	}
}

// Transaction converts the planner's decisions into one atomic transaction, which commits only if the records that they
// depend on are unchanged since view.
func Transaction(view decisions.View, plan []roles.Decision) (decisions.Txn, error) {
	records, err := roles.BuildMutations(view, plan)
	if err != nil {
		return decisions.Txn{}, err
	}
	var txn decisions.Txn
	for _, r := range records {
		txn = txn.If(r.Key, r.Index)
		if r.Value == nil {
			txn = txn.Delete(r.Key)
		} else {
			txn = txn.Set(r.Key, r.Value)
		}
	}
	if slices.ContainsFunc(plan, func(d roles.Decision) bool {
		_, opens := d.(roles.OpenReplacement)
		return opens
	}) {
		txn = txn.If(roles.KeyRollout, view.IndexOf(roles.KeyRollout)) // no replacement may start while a master restarts
	}
	return txn, nil
}
