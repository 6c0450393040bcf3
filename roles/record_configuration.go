package roles

import (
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
	// Target is the slot that all nodes should apply. LastGood is the slot that all nodes applied successfully, or "".
	Target   string `json:"target"`
	LastGood string `json:"last_good,omitempty"`
	// Canary is the node that tries the target first, or "" for any.
	Canary NodeID `json:"canary,omitempty"`
	// Now lets the target, and the release that it names, reboot nodes outside the maintenance window. It is cleared
	// once the live nodes have finished.
	Now bool `json:"now,omitempty"`
}

// ConfigurationSlots are the names of the two slots.
var ConfigurationSlots = [2]string{"a", "b"}

// Revision is one configuration that a user applied to the site.
type Revision struct {
	// Number counts the site's revisions. Applying the same text again creates a new revision, which retries it.
	Number    uint64    `json:"number"`
	Digest    string    `json:"digest"` // SHA-256 of the text's worker part, in hexadecimal digits
	Author    string    `json:"author"`
	CreatedAt time.Time `json:"created_at"` // wall-clock time, for display only
	// IsLateFile marks a revision 1 that is the file of a machine that joined late, and so may not match the site.
	IsLateFile bool `json:"late_file,omitempty"`
	// HealthBefore is what the author saw of the site's health before this revision. Only `muster sites apply` sets and
	// interprets it, so that a later run can tell whether the site has become worse.
	HealthBefore string `json:"health_before,omitempty"`
}

// MaxHealthBeforeLength limits [Revision.HealthBefore], in bytes.
const MaxHealthBeforeLength = 512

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
		if len(revision.HealthBefore) > MaxHealthBeforeLength {
			return fmt.Errorf("the health record in slot %s is longer than %d bytes", slot, MaxHealthBeforeLength)
		}
	}
	wanted, before := c.new.TargetRevision(), c.old.TargetRevision()
	if _, has := c.new.Slots[c.new.LastGood]; wanted.Number == 0 || (c.new.LastGood != "" && !has) {
		return errors.New("cannot select an empty configuration slot")
	}
	if wanted.ID() != before.ID() && wanted.Number <= before.Number {
		return fmt.Errorf("configuration %d is out of sequence: the current one is %d", wanted.Number, before.Number)
	}
	return nil
}
