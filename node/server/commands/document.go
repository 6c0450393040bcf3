package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// The keys that commands edit.
const (
	keyUsers   = "p2p.users"
	keyRelease = "upgrade.release"
	keyValues  = "applications.values"
)

// documentEdit sets one key of the site's document, or removes it if value is nil. One without a Text needs no record,
// because no file can reverse it.
type documentEdit struct {
	roles.Edit
	value any
}

// editDocument extends txn to edit the site's document. The keys must take effect through the ledger, and txn must see to
// that. The revision then keeps its ID, so no node tries it again, and what it waits for or has failed at stays as it is.
func (c *Commands) editDocument(
	ctx context.Context, s *site.Snapshot, txn decisions.Txn, edits ...documentEdit,
) (decisions.Txn, error) {
	if s.View.IndexOf(roles.KeySettings) == 0 {
		return txn, errors.New("the site is still being created; try again shortly")
	}
	record, exists, err := roles.Read[roles.Configuration](s.View, roles.KeyConfiguration)
	if err != nil {
		return txn, err
	}
	current, err := c.documentText(s)
	if !exists {
		// A node whose token comes from the kernel command line has no file.
		record.Value.Slots, err = initialSlots(s, current)
		current = cmp.Or(current, emptyDocument)
	}
	if err != nil {
		return txn, err
	}
	text := []byte(current)
	for _, e := range edits {
		if text, err = config.SetKey(text, e.Key, e.value); err != nil {
			return txn, fmt.Errorf("edit %s: %w", e.Key, err)
		}
		isReplaced := func(old roles.Edit) bool { return old.Key == e.Key && old.User == e.User }
		record.Value.Edits = slices.DeleteFunc(slices.Clone(record.Value.Edits), isReplaced)
		if e.Text != "" {
			e.Author = authorOf(ctx)
			e.At = time.Now().UTC().Truncate(time.Second)
			record.Value.Edits = append(record.Value.Edits, e.Edit)
		}
	}
	if isLost := exists && config.IsWorkerPart(text); !isLost { // a master that can read the full text may yet return
		txn, err = member.AddConfiguration(s.View, txn, record.Value.DocumentSlot(), trial.Document{Text: text})
		if err != nil {
			return txn, err
		}
	}
	return withRecord(txn, roles.KeyConfiguration, record)
}

const emptyDocument = "#cloud-config\np2p:\n"

// documentText returns the text that was last applied or edited, even if it has halted, or else this node's file.
func (c *Commands) documentText(s *site.Snapshot) (string, error) {
	if len(s.Configuration.Slots) == 0 {
		_, here, err := c.ConfigReader.SiteConfig()
		return string(here), err
	}
	return c.sharedText(s, s.Configuration.DocumentSlot(), s.IsMaster())
}

// initialSlots returns the slots of a site whose only revision is this node's file, which has this text.
func initialSlots(s *site.Snapshot, text string) (map[string]roles.Revision, error) {
	digest, err := trial.PublicDigest([]byte(cmp.Or(text, emptyDocument)))
	return map[string]roles.Revision{roles.InitialSlot: {
		Number: 1, Digest: digest, Author: "installer", CreatedAt: time.Now().UTC().Truncate(time.Second),
		IsLateFile: hasLateFile(s) || text == "",
	}}, err
}

// hasLateFile reports whether the site's document is the file of a machine that joined late, which may be outdated.
func hasLateFile(s *site.Snapshot) bool {
	if c := s.Configuration; len(c.Slots) > 0 {
		return c.Slots[c.DocumentSlot()].IsLateFile
	}
	m, _ := s.State.Member(s.Self)
	return m.Admission.IsLate()
}

func authorOf(ctx context.Context) string { return cmp.Or(api.CallerOf(ctx).Name, "root") }

// withRecord extends txn to write a record, unless that has changed since it was read.
func withRecord[T any](txn decisions.Txn, key string, record roles.Record[T]) (decisions.Txn, error) {
	value, err := record.Encode()
	return txn.If(key, record.Index).Set(key, value), err
}

// withValue extends txn to replace the value of a record, unless that has changed since view.
func withValue[T any](view decisions.View, txn decisions.Txn, key string, value T) (decisions.Txn, error) {
	record, _, err := roles.Read[T](view, key)
	if err != nil {
		return txn, err
	}
	record.Value = value
	return withRecord(txn, key, record)
}

// maxAttempts limits the retries after a conflict. The coordinator writes the same records at each step of a rollout,
// which is just when users pause or undo it.
const maxAttempts = 5

// onMaster calls change with the current snapshot, and again after a conflict. action is as for requireMaster.
func (c *Commands) onMaster(ctx context.Context, action string, change func(*site.Snapshot) error) error {
	for attempt := 1; ; attempt++ {
		s, err := c.requireMaster(action)
		if err != nil {
			return err
		}
		if err := change(s); !errors.Is(err, ledger.ErrConflict) || attempt == maxAttempts {
			return err
		}
		if err := c.Ledger.Sync(ctx); err != nil { // this master may not have the conflicting entry yet
			return fmt.Errorf("%s: %w", action, err)
		}
	}
}
