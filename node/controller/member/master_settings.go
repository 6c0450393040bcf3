package member

import (
	"cmp"
	"context"
	"errors"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// MasterSettings completes the configuration of a master whose file is only the worker part ([config.WorkerPart]),
// because it was a worker when it applied it. The missing keys come from the ledger and stay in memory, so a promotion
// needs neither a trial nor a restart of the agent. The next revision replaces the file with the full text.
type MasterSettings struct {
	Secrets *Secrets
	Loader  ConfigLoader

	revision string         // the ID of the revision that full was loaded from
	full     *config.Config // nil before the first success
}

// ConfigLoader loads this node's configuration as it would be with another text. *trial.Planner implements it.
type ConfigLoader interface {
	LoadWith(ctx context.Context, g trial.Document) (*config.Config, error)
}

// Complete returns the configuration from which this node starts K3s, given the one that its agent has loaded. If wait
// is set, K3s must not start. It is not safe for concurrent use.
func (m *MasterSettings) Complete(
	ctx context.Context, s *site.Snapshot, own *config.Config,
) (complete *config.Config, wait condition.Condition, err error) {
	slot := masterSettingsSlot(s.Configuration)
	revision := s.Configuration.Slots[slot]
	if !lacksMasterSettings(s, own) || revision.Number == 0 {
		return own, condition.Condition{}, nil
	}
	if m.revision == revision.ID() {
		return own.WithMasterSettings(m.full), condition.Condition{}, nil
	}
	doc, err := m.Secrets.Configuration(s.View, slot, true)
	switch {
	case err != nil:
		return nil, condition.Condition{}, err
	case doc.Text == nil:
		return nil, condition.TypeNodeStarting.Pending(
			"Waiting for another master to share the encrypted K3s server settings with this node."), nil
	case config.IsWorkerPart(doc.Text): // they are lost, see LostMasterSettingsWarning
		return own, condition.Condition{}, nil
	}
	full, err := m.Loader.LoadWith(ctx, doc)
	if err != nil {
		return nil, condition.MasterSettingsInvalid.New("revision", revision.Number, "error", err), ctx.Err()
	}
	m.revision, m.full = revision.ID(), full
	return own.WithMasterSettings(full), condition.Condition{}, nil
}

// masterSettingsSlot returns the configuration slot from which a promoted master takes its settings. They are applied
// without a trial, so it prefers the revision that the other masters have already run.
func masterSettingsSlot(c roles.Configuration) string { return cmp.Or(c.LastGood, c.Target) }

func lacksMasterSettings(s *site.Snapshot, own *config.Config) bool {
	return s.IsMaster() && own.K3s.FromSite
}

// LostMasterSettingsWarning returns a condition if this node is a master that runs without the masters' settings
// because no master can read them, as after a recovery on a worker.
func LostMasterSettingsWarning(s *site.Snapshot, own *config.Config) condition.Condition {
	if !lacksMasterSettings(s, own) || !AreMasterSettingsLost(s.View, masterSettingsSlot(s.Configuration)) {
		return condition.Condition{}
	}
	return condition.MasterSettingsLost.New()
}

// AreMasterSettingsLost reports whether a configuration slot has settings that none of the present masters can decrypt.
func AreMasterSettingsLost(view decisions.View, slot string) bool {
	secret, err := secrets.Read(view, roles.SecretMasterConfiguration+slot)
	return err == nil && secret.Exists() && !mastersCanRead(view, secret)
}

// UnreadableMasterSettings returns the entry for a recovery plan's losses if a node cannot read the masters' settings.
func UnreadableMasterSettings(view decisions.View, node peer.ID) []string {
	record, _, _ := roles.Read[roles.Configuration](view, roles.KeyConfiguration) // without one there are no settings
	if !secrets.IsUnreadable(view, roles.SecretMasterConfiguration+masterSettingsSlot(record.Value), node) {
		return nil
	}
	return []string{"applications.values, k3s.env and most of k3s.args in the site's configuration, which only the " +
		"lost masters can decrypt. K3s starts without them, and the application is not updated. Afterwards, run " +
		"`muster config apply` with your copy of the site's file"}
}

// mastersCanRead reports whether a secret exists and is sealed to at least one of the present masters.
func mastersCanRead(view decisions.View, secret secrets.Secret) bool {
	masters := ledger.Masters(view)
	return len(secret.Missing(masters)) < len(masters)
}

// Configuration returns the text in a configuration slot: the full text for a master, and the worker part otherwise. It
// returns the zero value while this node cannot decrypt that text. If no master can decrypt the full text, a master
// gets the worker part too.
func (k *Secrets) Configuration(view decisions.View, slot string, master bool) (trial.Document, error) {
	name := roles.SecretConfiguration + slot
	if master {
		full, err := secrets.Read(view, roles.SecretMasterConfiguration+slot)
		if err != nil {
			return trial.Document{}, err
		}
		if mastersCanRead(view, full) {
			name = roles.SecretMasterConfiguration + slot
		}
	}
	packed, err := k.Open(view, name)
	if err != nil || packed == "" {
		return trial.Document{}, err
	}
	return trial.Unpack([]byte(packed))
}

// AddConfiguration extends txn to store a text in a slot. Every member can read its worker part. If the text has more
// than that, it is also sealed in full to the masters.
func AddConfiguration(view decisions.View, txn decisions.Txn, slot string, full trial.Document) (decisions.Txn, error) {
	part, removed, err := full.WorkerPart()
	if err != nil {
		return txn, err
	}
	packedPart, partErr := part.Pack()
	packedFull, fullErr := full.Pack()
	if err := cmp.Or(fullErr, partErr); err != nil {
		return txn, err
	}
	if txn, err = AddSecret(view, txn, roles.SecretConfiguration+slot, packedPart, TokenRecipients(view)); err != nil {
		return txn, err
	}
	name := roles.SecretMasterConfiguration + slot
	if removed {
		return AddSecret(view, txn, name, packedFull, ledger.Masters(view))
	}
	for _, e := range view.List(roles.SecretKey(name)) {
		txn = txn.Delete(e.Key)
	}
	return txn, nil
}

// sealMasterConfigurations encrypts the full texts and the values for the masters that cannot read them yet. Every master that can
// read a text does this, not only the coordinator: after a recovery on a worker, the coordinator cannot read them, but
// a lost master that can may return and be promoted again.
func (k *Secrets) sealMasterConfigurations(ctx context.Context, s *site.Snapshot) error {
	if !s.IsMaster() && !s.IsCoordinator() {
		return nil
	}
	var all error
	names := usedValues(s)
	for _, slot := range roles.ConfigurationSlots {
		names = append(names, roles.SecretMasterConfiguration+slot)
	}
	for _, name := range names {
		secret, err := secrets.Read(s.View, name)
		if readable := len(secret.Missing([]peer.ID{k.Identity.ID()})) == 0; readable {
			err = k.ensureSealed(ctx, s.View, name, ledger.Masters(s.View))
		}
		all = errors.Join(all, err)
	}
	return all
}
