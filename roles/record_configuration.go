package roles

import (
	"encoding/hex"
	"errors"
	"fmt"
	"time"
)

// KeyConfiguration is which configuration the machines of the site are to have.
const KeyConfiguration = "configuration"

// Configuration names the two revisions of the site's configuration that the ledger holds, as a machine's disk holds two
// images. Their texts are secrets ([SecretConfiguration], [SecretMasterConfiguration]).
type Configuration struct {
	Slots map[string]Revision `json:"slots"` // by the letters of [ConfigurationSlots]
	// Target is the slot whose revision every machine takes. Proved is the one that all have taken and stayed with, "" before
	// there is one.
	Target   string `json:"target"`
	LastGood string `json:"last_good,omitempty"`
	// InitialDigest is the digest of the worker part of what the machines had before the first revision. A machine with another
	// file had its reasons, and keeps it.
	InitialDigest string `json:"initial_digest,omitempty"`
	// Canary is the machine that tries the target before all others, "" for any.
	Canary NodeID `json:"canary,omitempty"`
}

// ConfigurationSlots are the names of the two slots.
var ConfigurationSlots = [2]string{"a", "b"}

// Revision is a configuration that a person gave the site.
type Revision struct {
	// Number counts the site's revisions. A text that is given again is another revision: somebody wants it tried again.
	Number    uint64    `json:"number"`
	Digest    string    `json:"digest"` // SHA-256 of the text's worker part, in hexadecimal digits
	Author    string    `json:"author"`
	CreatedAt time.Time `json:"created_at"` // on the wall, for people
}

// ID names a revision among all of its site.
func (r Revision) ID() string {
	if r.Number == 0 {
		return ""
	}
	return fmt.Sprintf("%d-%.12s", r.Number, r.Digest)
}

// TargetRevision is the revision that every machine takes, the zero value before anybody gave one.
func (c Configuration) TargetRevision() Revision { return c.Slots[c.Target] }

// OtherSlot is the slot that does not hold the target.
func (c Configuration) OtherSlot() string {
	if c.Target == ConfigurationSlots[0] {
		return ConfigurationSlots[1]
	}
	return ConfigurationSlots[0]
}

// maxAuthorLength bounds the name of who gave a revision, in bytes.
const maxAuthorLength = 128

func checkConfiguration(c change[Configuration]) error {
	for slot, revision := range c.new.Slots {
		if slot != ConfigurationSlots[0] && slot != ConfigurationSlots[1] {
			return fmt.Errorf("%.16q is no slot for a configuration", slot)
		}
		digest, err := hex.DecodeString(revision.Digest)
		validDigest := err == nil && len(digest) == 32
		if !validDigest || revision.Number == 0 || len(revision.Author) > maxAuthorLength {
			return fmt.Errorf("the configuration in slot %s has no number, no digest or no name", slot)
		}
	}
	wanted, before := c.new.TargetRevision(), c.old.TargetRevision()
	if _, has := c.new.Slots[c.new.LastGood]; wanted.Number == 0 || (c.new.LastGood != "" && !has) {
		return errors.New("a slot without a configuration cannot count")
	}
	if wanted.ID() != before.ID() && wanted.Number <= before.Number {
		return fmt.Errorf("configuration %d does not follow configuration %d", wanted.Number, before.Number)
	}
	return nil
}
