package roles

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"time"
)

// KeyConfiguration is the key of the site's Configuration.
const KeyConfiguration = "configuration"

// Configuration describes the two revisions of the site configuration that the ledger holds, analogous to A/B images.
// Their contents are secrets ([SecretConfiguration], [SecretMasterConfiguration]).
type Configuration struct {
	Slots map[string]Revision `json:"slots"` // keyed by [ConfigurationSlots]
	// Target is the slot that all nodes should apply, or "" while they keep the files that they were installed with.
	// LastGood is the slot that all nodes applied successfully, or "".
	Target   string `json:"target"`
	LastGood string `json:"last_good,omitempty"`
	// Overrides are the entries in which the site differs from its document, oldest first.
	Overrides []Override `json:"overrides,omitempty"`
	// Canary is the node that tries the target first, or "" for any.
	Canary NodeID `json:"canary,omitempty"`
}

// ConfigurationSlots are the names of the two slots.
var ConfigurationSlots = [2]string{"a", "b"}

// InitialSlot receives revision 1: the cloud-config that the site was installed with.
const InitialSlot = "b"

// DocumentSlot returns the slot of the site's document, which is its desired state.
func (c Configuration) DocumentSlot() string { return cmp.Or(c.Target, InitialSlot) }

// The keys of the document that an [Override] can replace.
const (
	OverrideRelease = "upgrade.release"
	OverrideValues  = "applications.values"
	OverrideUser    = "p2p.users"
)

// Override marks an entry of the site's document that a command, such as `muster rollout start`, has given another
// value. The value itself is in the [Settings] or the [User] record. It stays until the entry changes in the document.
type Override struct {
	Key string `json:"key"`
	// User is the entry of p2p.users, if that is the key.
	User NodeID `json:"user,omitempty"`
	// IsRemoval marks a user whom the document lists, but who is a [FormerUser]. No document reverts that.
	IsRemoval bool `json:"removal,omitempty"`
	// Text describes the value, and Advice is a sentence that says how to record it in the file. Neither has secrets.
	Text   string    `json:"text"`
	Advice string    `json:"advice"`
	Author string    `json:"author"`
	At     time.Time `json:"at"` // wall-clock time, for display only
}

// IsSameEntry reports whether two overrides replace the same entry.
func (o Override) IsSameEntry(other Override) bool { return o.Key == other.Key && o.User == other.User }

// String returns a form like "upgrade.release: v9 (anna, 2026-12-24 12:00 UTC)".
func (o Override) String() string {
	return fmt.Sprintf("%s: %s (%s, %s)", o.Key, o.Text, o.Author, o.At.Format("2006-01-02 15:04 MST"))
}

// Revision is one configuration that a user applied to the site.
type Revision struct {
	// Number counts the site's revisions. Applying the same text again creates a new revision, which retries it.
	Number    uint64    `json:"number"`
	Digest    string    `json:"digest"` // SHA-256 of the text's worker part, in hexadecimal digits
	Author    string    `json:"author"`
	CreatedAt time.Time `json:"created_at"` // wall-clock time, for display only
	// IsLateFile marks a revision 1 that is the file of a machine that joined late, and so may not match the site.
	IsLateFile bool `json:"late_file,omitempty"`
}

// ID returns an identifier that is unique within the site, or "" for the zero Revision.
func (r Revision) ID() string {
	if r.Number == 0 {
		return ""
	}
	return fmt.Sprintf("%d-%.12s", r.Number, r.Digest)
}

// TargetRevision returns the revision that all nodes should apply, or the zero value if there is none.
func (c Configuration) TargetRevision() Revision { return c.Slots[c.Target] }

// OtherSlot returns the slot that does not hold the target.
func (c Configuration) OtherSlot() string {
	if c.Target == ConfigurationSlots[0] {
		return ConfigurationSlots[1]
	}
	return ConfigurationSlots[0]
}

// maxAuthorLength limits a revision's Author, in bytes.
const maxAuthorLength = 128

func checkConfiguration(c change[Configuration]) error {
	for slot, revision := range c.new.Slots {
		if slot != ConfigurationSlots[0] && slot != ConfigurationSlots[1] {
			return fmt.Errorf("invalid configuration slot %.16q", slot)
		}
		digest, err := hex.DecodeString(revision.Digest)
		validDigest := err == nil && len(digest) == 32
		if !validDigest || revision.Number == 0 || len(revision.Author) > maxAuthorLength {
			return fmt.Errorf("the configuration in slot %s lacks a number, digest or name", slot)
		}
	}
	wanted, before := c.new.Slots[c.new.DocumentSlot()], c.old.Slots[c.old.DocumentSlot()]
	if _, has := c.new.Slots[c.new.LastGood]; wanted.Number == 0 || (c.new.LastGood != "" && !has) {
		return errors.New("cannot select an empty configuration slot")
	}
	if wanted.ID() != before.ID() && wanted.Number <= before.Number {
		return fmt.Errorf("configuration %d is out of sequence: the current one is %d", wanted.Number, before.Number)
	}
	return nil
}
