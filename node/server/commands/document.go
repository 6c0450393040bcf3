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

// document returns the keys of the site's document. Its text was valid for an earlier version or a single machine, so
// errors in it are ignored. The result is empty, and not nil, if the text cannot be read.
func (c *Commands) document(s *site.Snapshot) (text string, parsed *config.Config, err error) {
	text, err = c.documentText(s)
	parsed, _, _ = config.ParseNode("the site's configuration", []byte(text))
	return text, cmp.Or(parsed, new(config.Config)), err
}

// override is an entry of the site's document that a command sets.
type override struct {
	roles.Override
	// isInFile reports whether a document has the same value, so that there is nothing to override.
	isInFile func(*config.Config) bool
}

// withOverrides extends txn to record entries beside the site's document. txn must set their values. The revision
// stays as it is, so no node tries it again.
func (c *Commands) withOverrides(ctx context.Context, s *site.Snapshot, txn decisions.Txn, all ...override) (decisions.Txn, error) {
	if s.View.IndexOf(roles.KeySettings) == 0 {
		return txn, errors.New("the site is still being created; try again shortly")
	}
	record, exists, err := roles.Read[roles.Configuration](s.View, roles.KeyConfiguration)
	if err != nil {
		return txn, err
	}
	// A node whose token comes from the kernel command line has no file, and a new master may not have the text yet.
	text, file, _ := c.document(s)
	if !exists { // the next file must be compared with this one, whichever master gets it
		if record.Value.Slots, err = initialSlots(s, text); err != nil {
			return txn, err
		}
		initial := trial.Document{Text: []byte(cmp.Or(text, emptyDocument))}
		if txn, err = member.AddConfiguration(s.View, txn, roles.InitialSlot, initial); err != nil {
			return txn, err
		}
	}
	for _, o := range all {
		record.Value.Overrides = slices.DeleteFunc(slices.Clone(record.Value.Overrides), o.IsSameEntry)
		if !o.isInFile(file) {
			record.Value.Overrides = append(record.Value.Overrides, o.Override)
		}
	}
	signOverrides(ctx, record.Value.Overrides)
	return withRecord(txn, roles.KeyConfiguration, record)
}

// signOverrides gives the new overrides their author and time.
func signOverrides(ctx context.Context, all []roles.Override) {
	for i := range all {
		if o := &all[i]; o.Author == "" {
			o.Author = authorOf(ctx)
			o.At = time.Now().UTC().Truncate(time.Second)
		}
	}
}

const emptyDocument = "#cloud-config\np2p:\n"

// documentText returns the text that was last applied, even if it has halted, or else this node's file.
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
		Number: 1, Digest: digest, Author: "setup", CreatedAt: time.Now().UTC().Truncate(time.Second),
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
